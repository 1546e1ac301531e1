"""Streams the records of a JSON file: an array, one value per line, or an array inside an object such as `{"data": [...]}`."""

from __future__ import annotations

import json
import re
from collections import Counter
from collections.abc import Iterator
from typing import Any, NoReturn, TextIO

from jobserver.job_process.tabular.errors import UnreadableFile, quoted
from jobserver.job_process.tabular.numbers import Number

_BLOCK = 2**20
_LONGEST_RECORD = 2**26
_SPACE = re.compile(r"(?:[\s\ufeff\x1a\x1e]+|//[^\n]*\n|```\w*\s|```\Z)*")
"""White space, and also comments and the code fence of text that was copied from a web page."""


class _DuplicateKey(Exception):
    pass


def _object(pairs: list[tuple[str, Any]]) -> dict[str, Any]:
    members = dict(pairs)
    if len(members) < len(pairs):
        raise _DuplicateKey(Counter(key for key, _ in pairs).most_common(1)[0][0])
    return members


DECODER = json.JSONDecoder(
    parse_int=Number, parse_float=Number, parse_constant=Number, object_pairs_hook=_object, strict=False
)


class _Scanner:
    """Reads JSON values and punctuation from the start of a file, with only one value in memory."""

    def __init__(self, text: TextIO) -> None:
        text.seek(0)
        self._text, self._buffer, self._at = text, "", 0
        self.line = 1

    def peek(self) -> str:
        """The next character that is not white space; empty at the end of the file."""
        while True:
            space = _SPACE.match(self._buffer, self._at)
            self._advance(space.end() if space else self._at)
            if self._buffer[self._at : self._at + 1] not in ("", "/") or not self._read_more():
                return self._buffer[self._at : self._at + 1]

    def take(self, character: str) -> bool:
        """Consumes the character if it comes next."""
        found = self.peek() == character
        self._at += found
        return found

    def value(self) -> Any:
        """The next value. Raises UnreadableFile."""
        self.peek()
        while True:
            try:
                value, end = DECODER.raw_decode(self._buffer, self._at)
                if (
                    end + 2 < len(self._buffer) or not self._read_more()
                ):  # a number may continue in the next block
                    self._advance(end)
                    return value
            except json.JSONDecodeError as error:
                is_cut = error.pos > len(self._buffer) - 10 or error.msg.startswith("Unterminated")
                if not (is_cut and self._read_more()):
                    self._advance(error.pos)
                    self.fail(error.msg.removesuffix(" at").removesuffix(" starting"))
            except _DuplicateKey as error:
                raise UnreadableFile(
                    f"The record on line {self.line} has the key {quoted(error.args[0])} twice."
                ) from None
            except RecursionError:
                self.fail("the value is nested too deeply")

    def items(self, closing: str) -> Iterator[None]:
        """Stops before each item of an array or object whose opening bracket was consumed."""
        while not self.take(closing):
            yield
            if not self.take(",") and self.peek() != closing:
                self.fail(f"expected ',' or '{closing}'")

    def key(self) -> str:
        """The key of the next member, with its colon consumed."""
        key = self.value()
        if type(key) is not str or not self.take(":"):
            self.fail("expected a key and ':'")
        return key

    def fail(self, reason: str) -> NoReturn:
        """Raises UnreadableFile for the current position."""
        rest = self._buffer[self._at : self._at + 30].strip()
        place = f"before {quoted(rest)}" if rest else "at the end of the file"
        raise UnreadableFile(f"Line {self.line} is not valid JSON: {reason} {place}.")

    def _advance(self, to: int) -> None:
        self.line += self._buffer.count("\n", self._at, to)
        self._at = to

    def _read_more(self) -> bool:
        pending = len(self._buffer) - self._at
        if pending > _LONGEST_RECORD:
            raise UnreadableFile(
                f"The record on line {self.line} has more than {_LONGEST_RECORD:,} characters."
            )
        block = self._text.read(max(_BLOCK, pending))
        if block:
            self._buffer, self._at = self._buffer[self._at :] + block, 0
        return bool(block)


def read_records(
    text: TextIO, key: str | None, notes: list[str], *, lines: bool
) -> Iterator[tuple[int, Any]]:
    """Each record with its line number. `key`: the member that holds them. `lines`: a single object is one record."""
    if not lines or key is not None:
        key = _key_of_records(_Scanner(text), key, notes)
    scanner = _Scanner(text)
    if key is not None:
        yield from _member(scanner, key)
        return
    while scanner.peek():
        if not lines and scanner.take("["):
            yield from _elements(scanner)
        else:
            line, record = scanner.line, scanner.value()
            holds_records = isinstance(record, list) and all(isinstance(each, dict) for each in record)
            yield from ((line, each) for each in (record if holds_records else [record]))
        scanner.take(",")


def _elements(scanner: _Scanner) -> Iterator[tuple[int, Any]]:
    for _ in scanner.items("]"):
        yield scanner.line, scanner.value()


def _member(scanner: _Scanner, key: str) -> Iterator[tuple[int, Any]]:
    scanner.take("{")
    for _ in scanner.items("}"):
        found = scanner.key()
        if scanner.take("["):
            yield from (element for element in _elements(scanner) if found == key)
        else:
            scanner.value()


def _key_of_records(scanner: _Scanner, wanted: str | None, notes: list[str]) -> str | None:
    """The member that holds the records, if the file is a single object with an array of objects."""
    holds_records: dict[str, bool] = {}
    for _ in scanner.items("}") if scanner.take("{") else ():
        key = scanner.key()
        if scanner.take("["):
            holds_records[key] = dict in {type(element) for _, element in _elements(scanner)}
        else:
            scanner.value()
            holds_records[key] = False
    keys = [] if scanner.peek() else [key for key, holds in holds_records.items() if holds]
    choices = ", ".join(map(quoted, keys))
    if wanted is not None and wanted not in keys:
        raise UnreadableFile(
            f"The file has no array of records under the key {quoted(wanted)}; it has {choices or 'none'}."
        )
    if wanted is None and len(keys) > 1:
        raise UnreadableFile(
            f"The file has several arrays of records. Set the option 'sheet' to one of {choices}."
        )
    chosen = wanted or next(iter(keys), None)
    if chosen is not None and (others := [quoted(key) for key in holds_records if key != chosen]):
        notes.append(f"Loaded the records under {quoted(chosen)}, but not {', '.join(others[:10])}.")
    return chosen

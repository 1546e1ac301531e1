"""The messages with which `jobserver sql` describes a statement that has succeeded without a result. Pure."""

from __future__ import annotations

import re
from collections.abc import Mapping
from itertools import islice

from jobserver.model.sql.tokenizer import joined, tokens

_NAME = r"(?P<name>(?:`(?:[^`]|``)*`|\w+)(?:\.(?:`(?:[^`]|``)*`|\w+))*)(?![\w.`])(?!(?<=identifier) ?\()"
_KIND = (
    r"(?P<kind>(?:global )?(?:temp(?:orary)? )?(?:table|view|function|schema|database|namespace|variable))"
)
_MESSAGES = {
    rf"insert into (?:table )?+{_NAME}": "Inserted {rows} into {name}.",
    rf"insert overwrite (?!local |directory )(?:table )?+{_NAME}": "Overwrote rows in {name}.",
    rf"create (?:external )?{_KIND} if not exists {_NAME}": "Created {kind} {name}, unless it existed.",
    rf"create or replace {_KIND} {_NAME}": "Created or replaced {kind} {name}.",
    rf"create (?:external )?{_KIND} (?!if not ){_NAME}": "Created {kind} {name}.",
    rf"drop {_KIND} if exists {_NAME}": "Dropped {kind} {name}, if it existed.",
    rf"drop {_KIND} (?!if exists ){_NAME}": "Dropped {kind} {name}.",
    rf"alter {_KIND} {_NAME}": "Altered {kind} {name}.",
    rf"truncate table {_NAME}": "Truncated table {name}.",
    rf"delete from {_NAME}": "Deleted {matching} from {name}.",
    rf"update {_NAME}": "Updated {matching} in {name}.",
    rf"merge into {_NAME}": "Merged {rows} into {name}.",
    rf"use (?:(?:schema|database|namespace) )?+{_NAME}": "Using {name}.",
}
_TEMPORARY = re.compile(r"(set|reset|use|declare|create (or replace )?temp(orary)?)\b", re.IGNORECASE)
_HEAD = 24
"""The number of tokens that are examined."""


def summary(sql: str, counts: Mapping[str, int] | None = None) -> str:
    """Returns a sentence that says what the statement did. `counts` are its affected rows."""
    head = joined(islice(tokens(sql), _HEAD))
    rows, matching = (_rows(counts["total"]),) * 2 if counts else ("the rows", "the matching rows")
    for pattern, message in _MESSAGES.items():
        if found := re.match(pattern, head, re.IGNORECASE):
            kind = found.groupdict().get("kind", "").lower()
            sentence = message.format(name=found["name"], kind=kind, rows=rows, matching=matching)
            return _with_details(sentence, counts or {})
    return _with_details("The statement succeeded.", counts or {})


def _with_details(sentence: str, counts: Mapping[str, int]) -> str:
    """Adds the counts that the sentence's verb and number do not imply."""
    kinds = [kind for kind in ("inserted", "updated", "deleted") if counts.get(kind)]
    if kinds in ([], [sentence.partition(" ")[0].lower()]):
        return sentence
    return f"{sentence[:-1]} ({', '.join(f'{_rows(counts[kind])} {kind}' for kind in kinds)})."


def _rows(count: int) -> str:
    return f"{count:,} row{'' if count == 1 else 's'}"


def is_temporary(sql: str) -> bool:
    """Whether a statement that is not a query has an effect only within its session."""
    return _TEMPORARY.match(joined(islice(tokens(sql), _HEAD))) is not None

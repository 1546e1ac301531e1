"""The types of context settings. Each has one parser, a description for messages and a JSON schema. Pure."""

from __future__ import annotations

import math
import re
import shlex
from collections.abc import Callable, Sequence
from dataclasses import dataclass
from typing import Any

from jobserver.model.contexts.context_factories import FACTORIES, FACTORY, Factory
from jobserver.model.contexts.keys import as_text
from jobserver.model.errors import ContextInitFailed
from jobserver.model.units import seconds_of, size_of, size_text

CLUSTER_TAG, SERVER_TAG, DRIVER_TAG = "jobserver-cluster-", "jobserver-server-", "jobserver-driver-"
"""Prefixes of the YARN tags by which servers recognize the applications of their drivers."""
JVM_SIZE = re.compile(r"[0-9]+[kmgt]")
SPARK_SIZE = re.compile(r"[1-9][0-9]{0,9}([kmgtp]b?|b)?", re.IGNORECASE)
"""The size formats that need no conversion, in any release: `JVM_SIZE` for the driver's JVM, and `SPARK_SIZE` for Spark."""
_HEAP_OPTION = re.compile(r"(?:-Xmx|-mx|-XX:MaxHeapSize=)(.*)")
_BOOLEANS = {"true": True, "yes": True, "on": True, "false": False, "no": False, "off": False}


class Unsupported(ValueError):
    """A well-formed value that cannot work. The message gives the reason, but not the value, which may contain a secret."""


@dataclass(frozen=True, slots=True)
class Type:
    """The type of a setting. `form` describes the valid format, and `parse` raises ValueError or KeyError for other input.

    `json` lists the allowed JSON types. `parse` receives text, or the unconverted value if `json` includes `array`.
    """

    form: str
    parse: Callable[[Any], Any]
    json: tuple[str, ...] = ("string",)

    def read(self, value: Any) -> Any:
        return self.parse(value if "array" in self.json else as_text(value))


def count(most: int, least: int = 1) -> Type:
    """An integer from `least` to `most`."""

    def parse(text: str) -> int:
        if not text.strip().isdecimal() or not least <= int(text) <= most:
            raise ValueError(text)
        return int(text)

    return Type(f"a whole number from {least} to {most}", parse, ("integer", "string"))


def size_or_zero(least: int = 0) -> Type:
    """A number of bytes, where 0 turns a feature off."""

    def parse(text: str) -> int:
        if text != "0" and size_of(text) < least:
            raise ValueError(text)
        return size_of(text)

    bound = f"at least {size_text(least)}" if least else "such as 64m or 1GiB"
    return Type(f"0, or a size with its unit, {bound}", parse, ("integer", "string"))


def choice(words: Sequence[str]) -> Type:
    return Type(f"one of {', '.join(words)}", {word: word for word in words}.__getitem__)


def only(word: str, reason: str) -> Type:
    """The type of a Spark setting whose only supported value is `word`. If `word` is empty, the setting is unsupported."""

    def parse(text: str) -> str:
        if text.strip().lower() != word:
            raise Unsupported(reason)
        return word

    return Type(word or "not supported", parse)


def memory(unchanged: re.Pattern[str]) -> Type:
    """The type of a memory size setting. Values are converted to the JVM's format, such as `512m`.

    A value that matches `unchanged` is not converted. Launch specs are compared as text, so a new spelling would not match.
    """

    def parse(text: str) -> str:
        if (size := size_of(text, unit="m")) < 2**10:
            raise ValueError(text)
        if unchanged.fullmatch(text):
            return text
        short = text.strip().lower().removesuffix("b").removesuffix("i")
        return short if JVM_SIZE.fullmatch(short) else f"{size >> 10}k" if size % 2**20 else f"{size >> 20}m"

    return Type("a size like 512m or 2GiB", parse, ("integer", "string"))


def _timeout(text: str) -> float:
    if text.lower() in ("off", "false"):  # YAML reads `off` as false
        return math.inf
    if not 1 <= (seconds := seconds_of(text)) <= 365 * 86_400:
        raise ValueError(text)
    return seconds


def _period(text: str) -> float:
    return 0.0 if (seconds := _timeout(text)) == math.inf else seconds


def _items(value: Any) -> tuple[str, ...]:
    items = value if isinstance(value, list | tuple) else as_text(value or "").split(",")
    return tuple(item.strip() for item in items if isinstance(item, str) and item.strip())


def _factory(name: str) -> Factory:
    if name not in FACTORIES:
        raise ContextInitFailed(
            f"unknown context factory {name[:200]!r}; expected one of {', '.join(FACTORIES)}. "
            f"If {FACTORY} is omitted, each job gets its own Spark session"
        )
    return FACTORIES[name]


def heap_in(java_options: str) -> str | None:
    """The heap size that these JVM options set, if any. Raises Unsupported."""
    try:
        sizes = [found[1] for found in map(_HEAP_OPTION.fullmatch, shlex.split(java_options)) if found]
        return f"{size_of(sizes[-1], unit='b') >> 10}k" if sizes else None
    except ValueError:
        raise Unsupported("it has an unclosed quote, a final backslash or an invalid heap size") from None


def _java_options(text: str) -> str:
    heap_in(text)
    return text


def is_reserved(tag: str) -> bool:
    """Whether only servers may set this YARN tag."""
    return tag.lower().startswith((CLUSTER_TAG, SERVER_TAG, DRIVER_TAG))


def _tags(text: str) -> str:
    if reserved := next(filter(is_reserved, _items(text)), None):
        raise Unsupported(f"it contains {reserved[:100]!r}, but the server sets such tags itself; remove it")
    return text


TEXT = Type("text", str)
LIST = Type("a list, or comma-separated text", _items, ("array", "string"))
BOOLEAN = Type("true or false", lambda text: _BOOLEANS[text.strip().lower()], ("boolean", "string"))
TIMEOUT = Type("off, or a duration from 1s to 365d, like 90s or 2h", _timeout, ("boolean", "string"))
PERIOD = Type("off, or a duration from 1s to 365d, like 90s or 2h", _period, ("boolean", "string"))
FACTORY_NAME = Type("a class name", _factory)
JAVA_OPTIONS = Type("JVM options", _java_options)
YARN_TAGS = Type("comma-separated text", _tags)

"""What an SQL statement changes, as far as its words tell. That decides whether it may run twice. Pure.

In doubt a statement is a write.
"""

from __future__ import annotations

import re
from collections.abc import Iterator
from enum import StrEnum
from itertools import islice


class Effect(StrEnum):
    """What a statement changes."""

    QUERY = "query"  # nothing: it may run again
    STATE = "state"  # its session only: it must run again in every new driver
    WRITE = "write"  # what outlives the driver: it must never run again


_TOKEN = re.compile(
    r"""--(?:\\\n|[^\r\n])*+|/\*|[rR]'[^']*+'?|[rR]"[^"]*+"?|'(?:[^'\\]|\\.)*+'?|"(?:[^"\\]|\\.)*+"?|`[^`]*+`?|\w+""",
    re.DOTALL,
)
_BRACKET = re.compile(r"/\*(?!\+)|\*/")
_QUERIES = frozenset({"select", "values", "table", "show", "desc", "describe", "explain", "list"})
_WRITING = frozenset({"insert", "update", "delete", "merge"})
_STATE = re.compile(
    r"(set|reset|use|declare|add|cache|uncache|clear cache|(create( or replace)?|drop) temp(orary)?)\b"
)


def effect_of(sql: str) -> Effect:
    """What the statement changes. DROP VIEW and its like are writes: only Spark knows whether the view is a temporary one."""
    words = _words(sql)
    head = list(islice(words, 4))
    first = head[0] if head else ""
    if first in ("with", "from"):
        return Effect.QUERY if _WRITING.isdisjoint([*head, *words]) else Effect.WRITE
    shows_settings = first == "set" and "=" not in sql and len(sql.split(maxsplit=2)) <= 2
    if first in _QUERIES or shows_settings:
        return Effect.QUERY
    return Effect.STATE if _STATE.match(" ".join(head)) else Effect.WRITE


def without_comments(sql: str) -> str:
    """The statement with a blank in the place of each comment or hint."""
    parts, start, at = [], 0, 0
    while found := _TOKEN.search(sql, at):
        at = _end_of_comment(sql, found.end()) if found[0] == "/*" else found.end()
        if found[0].startswith(("--", "/*")):
            parts.append(sql[start : found.start()])
            start = at
    return " ".join([*parts, sql[start:]]).strip()


def _words(sql: str) -> Iterator[str]:
    """The words in lower case, without comments. What is quoted is one word, with its quotes."""
    at = 0
    while found := _TOKEN.search(sql, at):
        at = found.end()
        if found[0] == "/*":
            at = _end_of_comment(sql, at)
        elif not found[0].startswith("--"):
            yield found[0].lower()


def _end_of_comment(sql: str, at: int) -> int:
    depth = 1
    for bracket in _BRACKET.finditer(sql, at):
        depth += 1 if bracket[0] == "/*" else -1
        if depth == 0:
            return bracket.end()
    return len(sql)

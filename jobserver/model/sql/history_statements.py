"""Parses OPTIMIZE, DESCRIBE DETAIL and the statements that show, restore and erase a table's history. Pure.

Spark has no grammar for them.
"""

from __future__ import annotations

import re
from dataclasses import dataclass, replace
from enum import Enum
from itertools import chain, islice

from jobserver.model.sql.derived_statements import Reader
from jobserver.model.sql.tokenizer import words

# Spark keeps `DESCRIBE history`, `DESCRIBE detail.events` and the like, where the second word names a table or a schema.
_HEAD = re.compile(
    r"(undrop|restore|vacuum|optimize|show tables dropped)( |$)"
    r"|desc(ribe)? (history|detail) (?!as json|partition \()[\w`]"
)


class Verb(Enum):
    """The kinds of statements, with their syntax."""

    DESCRIBE = "DESCRIBE HISTORY name [LIMIT n]"
    DETAIL = "DESCRIBE DETAIL name"
    SHOW = "SHOW TABLES DROPPED [IN schema] [LIMIT n]"
    RESTORE = "RESTORE [TABLE] name [TO] {VERSION AS OF number | TIMESTAMP AS OF time}"
    UNDROP = "UNDROP TABLE name"
    VACUUM = "VACUUM name [RETAIN n HOURS] [DRY RUN]"
    OPTIMIZE = "OPTIMIZE name [WHERE condition]"


@dataclass(frozen=True, slots=True)
class HistoryStatement:
    """`name` has the parts of the table's or the schema's name in lower case. `number` is the version to restore, or the limit.

    `condition` and `time` are SQL expressions.
    """

    verb: Verb
    name: tuple[str, ...]
    number: int | None = None
    condition: str | None = None
    time: str | None = None
    retained_hours: float = 0.0
    is_dry_run: bool = False


def is_about_history(sql: str) -> bool:
    """Whether `parse` is responsible for the statement. Reads only its first words."""
    return _HEAD.match(" ".join(islice(words(sql), 4))) is not None


def parse(sql: str) -> HistoryStatement:
    """Parses a statement for which `is_about_history` is true. Raises StatementRefused."""
    first, second = islice(chain(words(sql), [""]), 2)
    describes = Verb.DETAIL if second == "detail" else Verb.DESCRIBE
    verb = describes if first.startswith("desc") else Verb[first.upper()]
    text = Reader(sql, verb.value)
    text.expect(first)
    if verb is Verb.SHOW:
        text.expect("tables", "dropped")
    else:
        text.accept(second if verb is describes else "table")
    has_name = verb is not Verb.SHOW or text.accept("in") or text.accept("from")
    statement = HistoryStatement(verb, tuple(map(str.lower, text.dotted())) if has_name else ())
    if verb is Verb.RESTORE:
        text.accept("to")
        if text.accept("timestamp", "as", "of"):
            return replace(statement, time=text.rest())
        text.expect("version", "as", "of")
    if verb is Verb.RESTORE or (verb in (Verb.DESCRIBE, Verb.SHOW) and text.accept("limit")):
        statement = replace(statement, number=int(text.take(r"('?)[0-9]{1,18}\1").strip("'")))
    if verb is Verb.VACUUM:
        statement = replace(statement, retained_hours=_hours(text), is_dry_run=text.accept("dry", "run"))
    if verb is Verb.OPTIMIZE and text.accept("where"):
        return replace(statement, condition=text.rest())
    text.expect_end()
    return statement


def _hours(text: Reader) -> float:
    if not text.accept("retain"):
        return 0.0
    whole = text.take("[0-9]+")
    fraction = text.take("[0-9]+") if text.accept(".") else ""
    text.take("hours?")
    return float(f"{whole}.{fraction}")

"""Recognizes statements of other databases, for which Spark would report only a syntax error. Pure."""

from __future__ import annotations

import re
from itertools import islice

from jobserver.model.sql.tokenizer import words

NO_TRANSACTIONS = (
    "Transactions of several statements are not supported. Each statement commits atomically on its own, "
    "and RESTORE undoes a change."
)
NO_CLONES = "CLONE is not supported. Copy the rows with CREATE TABLE name AS SELECT * FROM source [VERSION AS OF number]."

_NAME = r"(\w+|`[^`]*`)"
_TRANSACTION = re.compile(
    r"(\w+ : )?begin atomic |begin( work)?( ;)* $|((begin|start) transaction|commit|rollback) (?!:)"
)
_CLONE = re.compile(
    rf"(create|(create or )?replace) table (if not exists )?{_NAME}( \. {_NAME})* (?P<kind>(shallow |deep )?clone) "
)


def is_transaction(sql: str) -> bool:
    """False for a script in BEGIN and END, which Spark runs without a transaction."""
    return _TRANSACTION.match(_head(sql)) is not None


def clone_in(sql: str) -> str | None:
    """The keywords of a statement that clones a table, in lower case."""
    found = _CLONE.match(_head(sql))
    return found["kind"] if found else None


def _head(sql: str) -> str:
    return " ".join(islice(words(sql), 16)) + " "

"""Finds the candidate names of SQL text: the words that may name a table. Pure."""

from __future__ import annotations

from jobserver.model.access.table_names import Tables, covers
from jobserver.model.sql_text import is_string, unquoted, words


def words_in(sql: str) -> set[str]:
    """Returns every word that could be a table name, in lower case. Includes string literals, for IDENTIFIER('name')."""
    found = set(words(sql))
    return set(map(unquoted, found)).union(*(words_in(unquoted(word)) for word in found if is_string(word)))


def names_in(sql: str, tables: Tables | None) -> list[str]:
    """The words that may name a DataFrame. A restricted query must not cause the restore of one that is not granted."""
    return [word for word in words_in(sql) if covers(tables, word)]

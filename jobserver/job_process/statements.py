"""Extracts possible table names and the paths of added files from SQL text. Pure."""

from __future__ import annotations

import re

_WORDS = re.compile(r"`([^`]+)`|(\w+)")
_STATEMENT = re.compile(
    # atomic group: without it, a text with many comments could take for ever
    r"(?>\s|--[^\n]*\n|/\*.*?\*/)*+add\s+(file|archive|jar)s?\s+(.+)",
    re.IGNORECASE | re.DOTALL,
)
_ADDING = re.compile(r"\b(?:add|jars?|files?|archives?)\b", re.IGNORECASE)
_PATHS = re.compile(r"""'([^']+)'|"([^"]+)"|([^\s;'"]+)""")


def words_in(sql: str) -> set[str]:
    """All words of an SQL text that could be a table's name, in lower case, because Spark ignores the case of names."""
    return {(quoted or plain).lower() for quoted, plain in _WORDS.findall(sql)}


def may_add_files(sql: str) -> bool:
    """Whether the text may hold an ADD JAR or the like, which leaves a trace in its session that cannot be found."""
    return _ADDING.search(sql) is not None


def paths_in(sql: str) -> dict[str, str]:
    """The paths that an ADD FILE, ADD ARCHIVE or ADD JAR adds, by name; empty for any other statement."""
    found = _STATEMENT.match(sql)
    if found is None:
        return {}
    named = archive_name if found[1].lower() == "archive" else file_name
    paths = [next(filter(None, path)) for path in _PATHS.findall(found[2])]
    return {named(path): path for path in paths}


def file_name(path: str) -> str:
    """The name that Spark gives its copy of a file or jar."""
    return path.partition("#")[0].rstrip("/").rpartition("/")[2]


def archive_name(path: str) -> str:
    """The name that Spark gives the folder of an archive: the part behind a `#`, if there is one."""
    return path.partition("#")[2] or file_name(path)

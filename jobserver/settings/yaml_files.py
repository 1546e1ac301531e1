"""Loads YAML without surprising conversions: keys stay the strings that were typed, and duplicate keys are rejected.

Plain YAML would read the user name `no` as False, `0123` as 83 and the time zone `+10:00` as 600.
"""

from __future__ import annotations

import re
from collections.abc import Hashable
from typing import Any

import yaml

_TAG = "tag:yaml.org,2002:"
_TEXT, _MERGE, _NULL, _TIME, _BOOL = (
    f"{_TAG}{name}" for name in ("str", "merge", "null", "timestamp", "bool")
)
_FOR_SPARK = ("spark_conf", "defaults", "predefined")
"""The keys that contain Spark settings. Spark treats the values of those settings as strings."""
_FOR_JOBS = "job_defaults"
"""The key that contains job configuration. Under this key, `no` stays a string, as it does in a configuration sent to the API."""
_DIGITS = re.compile(r"[+-]?[0-9.:]+")


class SettingsLoader(yaml.SafeLoader):
    """Rejects duplicate keys, because the second value would silently win."""

    def construct_mapping(self, node: yaml.MappingNode, deep: bool = False) -> dict[Hashable, Any]:
        seen: set[str] = set()
        for key, value in node.value:
            if not isinstance(key, yaml.ScalarNode) or key.tag == _MERGE:
                continue
            if key.value in seen:
                raise yaml.constructor.ConstructorError(
                    None, None, f"duplicate key '{key.value}'", key.start_mark
                )
            seen.add(key.value)
            key.tag = _TEXT
            if key.value in (*_FOR_SPARK, _FOR_JOBS):
                _keep_texts(value, words=key.value == _FOR_JOBS)
        return super().construct_mapping(node, deep)


def _keep_texts(node: yaml.Node, *, words: bool) -> None:
    """Marks values that YAML would alter, such as `010`, `1.10`, `+10:00` and dates, as strings.

    If `words` is true, also marks `yes`, `no`, `on` and `off` as strings.
    """
    if isinstance(node, yaml.MappingNode):
        for _, value in node.value:
            _keep_texts(value, words=words)
    elif isinstance(node, yaml.SequenceNode):
        for value in node.value:
            _keep_texts(value, words=words)
    elif words and node.tag == _BOOL:
        node.tag = _BOOL if node.value.lower() in ("true", "false") else _TEXT
    elif node.tag == _TIME or (
        isinstance(node, yaml.ScalarNode)
        and _DIGITS.fullmatch(node.value)
        and str(yaml.safe_load(node.value)) != node.value
    ):
        node.tag = _TEXT


class TextLoader(SettingsLoader):
    """A `SettingsLoader` for files in which every value is a string or null."""

    def resolve(self, kind: Any, value: Any, implicit: Any) -> str:
        tag = super().resolve(kind, value, implicit)
        return _TEXT if kind is yaml.ScalarNode and tag not in (_NULL, _MERGE) else str(tag)


def fault_in(error: yaml.YAMLError) -> str:
    """Returns the error and its position, without the excerpt that PyYAML adds."""
    if isinstance(error, yaml.MarkedYAMLError) and error.problem_mark is not None:
        mark = error.problem_mark
        before, found, _ = (mark.buffer or "").partition("\xa0")
        hint = (
            f"; line {before.count(chr(10)) + 1} contains a no-break space; replace it with a regular space"
            if found
            else ""
        )
        return f"{error.problem} (line {mark.line + 1}, column {mark.column + 1}){hint}"
    return " ".join(str(error).split())

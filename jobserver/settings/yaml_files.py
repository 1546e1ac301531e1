"""Reads YAML as its authors mean it: keys are the texts that were typed, and none stands there twice.

Plain YAML takes the user `no` for False, `0123` for 83 and the time zone `+10:00` for 600.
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
"""Keys whose mappings hold settings for Spark, which are texts there."""
_FOR_JOBS = "job_defaults"
"""The key whose mapping is for jobs. There `no` is a word, as in what is posted."""
_DIGITS = re.compile(r"[+-]?[0-9.:]+")


class SettingsLoader(yaml.SafeLoader):
    """Refuses a key that is written twice: the second value would win without a word."""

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
    """Values that would come out otherwise than they were typed stay texts: `010`, `1.10`, `+10:00`, dates.

    With `words`, so do `yes`, `no`, `on` and `off`.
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
    """The same for files in which every value is a text, or nothing."""

    def resolve(self, kind: type[yaml.Node], value: Any, implicit: Any) -> str:
        """The type of a value."""
        tag = super().resolve(kind, value, implicit)  # type: ignore[no-untyped-call]
        return _TEXT if kind is yaml.ScalarNode and tag not in (_NULL, _MERGE) else str(tag)


def fault_in(error: yaml.YAMLError) -> str:
    """What is wrong and where, without the excerpt that yaml adds."""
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

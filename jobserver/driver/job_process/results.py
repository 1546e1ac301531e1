"""Turns a job's result into JSON text. Pure.

numbers, texts, booleans, None    as they are; NaN and infinities become null, as JSON has neither
list, tuple, Row                  array; so are sets, views and iterators
dict and other maps               object; None and booleans as keys are written as by `json`, all others but texts by str()
numpy scalars and arrays          number, array
pandas frames and series          array of objects, array
bytes                             text in base64
a DataFrame, RDD or Column        refused: it is a plan, not a value (but see `frames.py`: a DataFrame can be the whole result)
anything else                     its str()
"""

from __future__ import annotations

import base64
import json
import math
from collections.abc import Iterator, Mapping, MappingView, Set
from functools import partial
from itertools import islice
from typing import Any

MAX_DEPTH = 200
MAX_BYTES = 128 * 1024 * 1024
"""Most bytes of a result in JSON. A job with more should write a file and return its name."""
MAX_ITEMS = 10_000_000
"""Most values that are taken from an iterator: it may have no end."""

_LAZY = frozenset(
    {"DataFrame", "RDD", "PipelinedRDD", "Column", "GroupedData", "SparkSession", "SparkContext"}
)

_Taken = dict[int, tuple[Iterator[Any], list[Any]]]
"""The iterators of a result with their items, by id: an iterator can be read only once, but a result may need two passes."""


class UnusableResult(Exception):
    """What the job returned cannot be a result. The text says why, and what to do."""


class ResultTooLarge(UnusableResult):
    """The result's JSON is over the limit."""


class ResultTooDeep(UnusableResult):
    """The result contains itself, or is nested too deeply."""


def to_json(value: Any, limit: int = MAX_BYTES) -> str:
    """The JSON text of a result. `limit`: in bytes. Raises UnusableResult."""
    text = _dumped(value)
    if len(text) > limit:
        raise ResultTooLarge(
            f"the result has {len(text)} bytes of JSON, the limit is {limit}: write it to a file and return its name"
        )
    return text


def _dumped(value: Any) -> str:
    """Write most values in one pass of C code; those that it refuses are converted step by step."""
    taken: _Taken = {}
    try:
        return json.dumps(
            value, allow_nan=False, separators=(",", ":"), default=partial(_plain_leaf, taken=taken)
        )
    except UnusableResult:
        raise
    except (ValueError, TypeError, RecursionError):
        # NaN, a cycle, an unusual key, or too many levels: the careful way finds out which
        return _dumped_carefully(value, taken)


def _dumped_carefully(value: Any, taken: _Taken) -> str:
    try:
        return json.dumps(_plain(value, 0, (), taken), allow_nan=False, separators=(",", ":"))
    except ValueError as error:  # an integer with more digits than Python converts to text
        raise UnusableResult(f"the result cannot be written as JSON: {error}") from error


def _plain(value: Any, depth: int, parents: tuple[int, ...], taken: _Taken) -> Any:
    if isinstance(value, float):
        return float(value) if math.isfinite(value) else None
    if value is None or isinstance(value, (bool, int, str)):
        return value
    if isinstance(value, (list, tuple, dict)):
        if id(value) in parents:
            raise ResultTooDeep("the result contains itself")
        if depth >= MAX_DEPTH:
            raise ResultTooDeep(f"the result is nested deeper than {MAX_DEPTH} levels")
        return _plain_container(value, depth + 1, (*parents, id(value)), taken)
    return _plain(_plain_leaf(value, taken), depth + 1, parents, taken)


def _plain_container(value: Any, depth: int, parents: tuple[int, ...], taken: _Taken) -> Any:
    if isinstance(value, dict):
        return {key_text(key): _plain(item, depth, parents, taken) for key, item in value.items()}
    return [_plain(item, depth, parents, taken) for item in value]


def key_text(key: Any) -> str:
    """The key of a map as that of a JSON object."""
    if isinstance(key, str):
        return key
    if key is None or isinstance(key, bool):
        return json.dumps(key)
    return _text(key)


def _plain_leaf(value: Any, taken: _Taken) -> Any:
    """The JSON value for a value of a type that JSON does not have."""
    kind = type(value)
    if isinstance(value, (bytes, bytearray, memoryview)):
        return base64.b64encode(value).decode("ascii")
    if kind.__module__.startswith("pyspark.") and kind.__name__ in _LAZY:
        raise UnusableResult(
            f"a job cannot return a {kind.__name__}: return its rows, for example with collect()"
        )
    if kind.__module__.partition(".")[0] == "numpy" and hasattr(value, "tolist"):
        listed = value.tolist()  # a number for a scalar, nested lists for an array
        return listed if not isinstance(listed, float) or math.isfinite(listed) else None
    if kind.__module__.partition(".")[0] == "pandas" and hasattr(value, "isna"):
        return value.to_dict("records") if kind.__name__ == "DataFrame" else value.tolist()
    if isinstance(value, Mapping):
        return dict(value)
    if isinstance(value, Iterator):
        if id(value) not in taken:
            taken[id(value)] = (value, _items(value))
        return taken[id(value)][1]
    if isinstance(value, (Set, MappingView)):
        return _items(iter(value))  # type: ignore[arg-type]  # all views can be iterated
    return _text(value)


def _items(values: Iterator[Any]) -> list[Any]:
    try:
        items = list(islice(values, MAX_ITEMS + 1))
    except (ValueError, TypeError, RecursionError) as error:  # these would pass for errors of the encoder
        raise UnusableResult(f"an iterator in the result raised {error!r}") from error
    if len(items) > MAX_ITEMS:
        raise ResultTooLarge(
            f"the result has an iterator with more than {MAX_ITEMS} values: return a list, or write them to a file"
        )
    return items


def _text(value: Any) -> str:
    try:
        return str(value)
    except Exception as error:
        # str() of an unknown class may raise anything; that is this job's error, not the driver's
        raise UnusableResult(f"str() of a {type(value).__name__} in the result failed: {error!r}") from error

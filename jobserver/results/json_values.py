"""Converts a job's result to JSON. Pure.

numbers, strings, booleans, None  unchanged; NaN and infinities become null, because JSON has neither
list, tuple, Row                  array; likewise sets, views, ranges, deques and iterators
dict and other mappings           object; see `key_text`. Two keys that become the same string are rejected
NumPy scalars and arrays          number, array
pandas DataFrame and Series       array of objects, array; NA and NaT become null
bytes                             Base64 string
geometry, geography               object with `srid`, and `wkb` in Base64
Spark's matrices                  object with the fields that Spark stores; likewise user-defined types without a str()
DataFrame, RDD, Column            rejected: a query plan, not data (but a DataFrame can be the entire result; see `frames.py`)
anything else                     its str()
"""

from __future__ import annotations

import base64
import json
import math
import re
from array import array
from collections import Counter, deque
from collections.abc import Iterator, Mapping, MappingView, Set
from functools import partial
from itertools import accumulate, islice
from typing import Any

MAX_DEPTH = 200
MAX_ENCODER_DEPTH = 1000
"""Before Python 3.12, the C encoder failed at about this depth, as the parsers of clients do. Newer ones go much deeper."""
MAX_BYTES = 128 * 1024 * 1024
"""The maximum size of a JSON result. A job with a larger result should write a file and return its name."""
MAX_ITEMS = 10_000_000
"""The maximum number of items read from an iterator, which may be infinite."""

_LAZY = frozenset(
    {"DataFrame", "RDD", "PipelinedRDD", "Column", "GroupedData", "SparkSession", "SparkContext"}
)

_SCALARS = frozenset({str, int, float, bool, type(None)})
_CONVERTED_KEY = re.compile(r'"(-?[0-9][0-9.e+-]*+|true|false|null)":')
"""Matches the JSON keys that the `json` module writes for dict keys that are numbers, booleans or None."""
_STEPS = bytes.maketrans(b"[{]}", b"\x01\x01\xff\xff")
_NOT_STRUCTURE = bytes(set(range(256)) - set(b'[]{}"'))

_Taken = dict[int, tuple[Iterator[Any], list[Any]]]
"""The items that were read from each iterator in a result, keyed by the iterator's `id()`.

The items are cached because an iterator can be read only once, whereas encoding may need two passes.
"""


class UnusableResult(Exception):
    """The job's return value cannot be converted to a result. The message explains why and how to fix it."""


class ResultTooLarge(UnusableResult):
    """The result's JSON is over the limit."""


class ResultTooDeep(UnusableResult):
    """The result contains itself, or is nested too deeply."""


def to_json(value: Any, limit: int = MAX_BYTES) -> str:
    """Converts a result to JSON text of at most `limit` bytes. Raises UnusableResult."""
    text = _within(limit, _dumped(value))
    if len(text) > 2 * MAX_ENCODER_DEPTH and _depth_of(text) > MAX_ENCODER_DEPTH:
        raise ResultTooDeep(f"the result is nested deeper than {MAX_DEPTH} levels")
    # Reject duplicate keys. The C encoder writes them for {1: …, "1": …}, and clients would keep only one value.
    keys = _CONVERTED_KEY.findall(text) if "{" in text else []
    if len(set(keys)) < len(keys):
        json.loads(text, object_pairs_hook=lambda pairs: _check_keys([key for key, _ in pairs]))
    return text


def rows_to_json(rows: list[Any], limit: int) -> str:
    """A faster `to_json` for DataFrame rows. It skips the duplicate key check, because the keys of a map all have one type."""
    return _within(limit, _dumped(rows))


def _depth_of(text: str) -> int:
    """The deepest nesting in ASCII JSON, without a Python step for each character."""
    unescaped = text.encode().replace(b"\\\\", b"").replace(b'\\"', b"")
    structure = unescaped.translate(_STEPS, _NOT_STRUCTURE).replace(b'""', b"")
    return max(accumulate(array("b", re.sub(rb'"[^"]*"', b"", structure))), default=0)


def _check_keys(keys: list[str]) -> None:
    if len(set(keys)) < len(keys):
        ((key, _),) = Counter(keys).most_common(1)
        raise UnusableResult(
            f"several keys in the result become {key[:100]!r} in JSON: use distinct keys, or return a list of pairs"
        )


def _within(limit: int, text: str) -> str:
    if len(text) > limit:
        raise ResultTooLarge(
            f"the result has {len(text)} bytes of JSON, but the limit is {limit}: write it to a file and "
            "return its name"
        )
    return text


def _dumped(value: Any) -> str:
    """Serializes with the fast C encoder, and falls back to converting in Python if the encoder rejects the value."""
    taken: _Taken = {}
    try:
        return json.dumps(
            value, allow_nan=False, separators=(",", ":"), default=partial(_plain_leaf, taken=taken)
        )
    except UnusableResult:
        raise
    except (ValueError, TypeError, RecursionError):
        # The cause is NaN, a cycle, an unusual key or deep nesting. The slow path handles each of them.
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
        plain = {key_text(key): _plain(item, depth, parents, taken) for key, item in value.items()}
        if len(plain) < len(value):
            _check_keys([key_text(key) for key in value])
        return plain
    return [_plain(item, depth, parents, taken) for item in value]


def key_text(key: Any) -> str:
    """Converts a dict key to a string, because JSON allows only string keys. A complex key becomes JSON text.

    A Row or named tuple is written as a JSON object, as in JDBC. A number, or a plain tuple of numbers and strings, uses str().
    """
    if isinstance(key, str):
        return key
    if key is None or isinstance(key, bool):
        return json.dumps(key)
    is_number = isinstance(key, (int, float)) or type(key).__module__ == "numpy"
    if is_number or (type(key) is tuple and _SCALARS.issuperset(map(type, key))):
        return _text(key)
    names = getattr(key, "__fields__", None) or getattr(key, "_fields", None)
    is_record = isinstance(key, tuple) and names and len(set(names)) == len(key)
    plain = _plain(dict(zip(names or (), key, strict=True)) if is_record else key, 0, (), {})
    if plain is None:  # pandas NA or NaT
        return _text(key)
    return plain if isinstance(plain, str) else json.dumps(plain, ensure_ascii=False, separators=(",", ":"))


def _plain_leaf(value: Any, taken: _Taken) -> Any:
    kind = type(value)
    if isinstance(value, (bytes, bytearray, memoryview)):
        return base64.b64encode(value).decode("ascii")
    if kind.__module__ in ("datetime", "decimal"):  # by far the most frequent
        return str(value)
    if kind.__module__.startswith("pyspark.") or hasattr(kind, "__UDT__"):
        return _plain_of_spark(value, taken)
    if kind.__module__.partition(".")[0] == "numpy" and hasattr(value, "tolist"):
        listed = value.tolist()  # a number for a scalar, nested lists for an array
        return listed if not isinstance(listed, float) or math.isfinite(listed) else None
    if kind.__module__.partition(".")[0] == "pandas":
        return _plain_of_pandas(value, taken)
    return _plain_other(value, taken)


def _plain_of_spark(value: Any, taken: _Taken) -> Any:
    kind = type(value)
    if kind.__name__ in _LAZY:
        raise UnusableResult(
            f"a job cannot return a {kind.__name__}: return its rows, for example with collect()"
        )
    if kind.__name__ in ("Geometry", "Geography"):
        return {"srid": value.getSrid(), "wkb": value.getBytes()}
    if kind.__name__ == "ResultIterable":  # the values of groupByKey
        return list(value)
    # Use the stored fields of a matrix, because its str() is rounded and truncated. The str() of a vector is complete.
    if hasattr(kind, "__UDT__") and (kind.__name__.endswith("Matrix") or not _has_text(kind)):
        stored, names = kind.__UDT__.serialize(value), getattr(kind.__UDT__.sqlType(), "names", None)
        return dict(zip(names, stored, strict=True)) if names and not isinstance(stored, dict) else stored
    return _plain_other(value, taken)


def _has_text(kind: type) -> bool:
    return any("__str__" in vars(one) or "__repr__" in vars(one) for one in kind.__mro__[:-1])


def _plain_of_pandas(value: Any, taken: _Taken) -> Any:
    name = type(value).__name__
    if name == "DataFrame":
        _check_keys([key_text(column) for column in value.columns])
        return value.to_dict("records")
    if name in ("NAType", "NaTType"):
        return None
    return value.tolist() if hasattr(value, "isna") else _plain_other(value, taken)


def _plain_other(value: Any, taken: _Taken) -> Any:
    if isinstance(value, Mapping):
        return dict(value)
    if isinstance(value, Iterator):
        if id(value) not in taken:
            taken[id(value)] = (value, _items(value, taken))
        return taken[id(value)][1]
    if isinstance(value, (Set, MappingView, range, deque, array)):
        return _items(iter(value), taken)  # type: ignore[arg-type]  # all views can be iterated
    return _text(value)


def _items(values: Iterator[Any], taken: _Taken) -> list[Any]:
    """Reads an iterator into a list. Converts each item immediately, because advancing a `groupby` invalidates earlier items."""
    try:
        items = [
            item if type(item) in _SCALARS else _plain(item, 0, (), taken)
            for item in islice(values, MAX_ITEMS + 1)
        ]
    # Wrap these errors, because the caller would otherwise mistake them for errors of the JSON encoder.
    except (ValueError, TypeError, RecursionError) as error:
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
        # str() of an unknown class may raise anything. Report it as an error of the job, not of the driver.
        raise UnusableResult(f"str() of a {type(value).__name__} in the result failed: {error!r}") from error

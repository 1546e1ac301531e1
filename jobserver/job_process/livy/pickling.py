"""Pickles the values of a session so that the session's next process can restore them.

Differences from cloudpickle: functions use the session's namespace as their globals, closures stay shared, and open files are
rejected. Stored pickles refer to this module's public functions, so their names and parameters must not change.
"""

from __future__ import annotations

import dataclasses
import functools
import importlib.util
import io
import marshal
import sys
import types
from collections.abc import Callable
from typing import Any

from pyspark.cloudpickle import CloudPickler

from jobserver.job_process.livy.saved import Unsavable

Reducer = Callable[[Any], Any]
"""Returns a `__reduce__` result for a value, or None to leave the value to the next reducer."""

_OF_FUNCTIONS = (
    *("__name__", "__qualname__", "__module__", "__doc__"),
    *("__defaults__", "__kwdefaults__", "__annotations__", "__dict__"),
)
_CACHED = type(functools.cache(len))
_MARKS = {
    id(getattr(dataclasses, name)): name
    for name in ("MISSING", "_HAS_DEFAULT_FACTORY", "_FIELD", "_FIELD_CLASSVAR", "_FIELD_INITVAR")
}
"""Maps the `id()` of each sentinel in `dataclasses` to its name. Sentinels are compared with `is`, so must not be copied."""
_OF_MODULES = {
    "_Environ": ("os", "environ"),
    "Random": ("random", "_inst"),
    "RandomState": ("numpy.random.mtrand", "_rand"),
    "RcParams": ("matplotlib", "rcParams"),
}
"""Global singletons that are pickled by reference, as class name -> (module, attribute).

A copy would be wrong: a restored `random.shuffle` would have its own generator, which `random.seed` would not affect.
"""
_STEADY = 2
"""The newest version of the `marshal` format that always produces the same bytes for the same code object."""


def keep_stored_names(module_name: str, *functions: Callable[..., Any]) -> None:
    """Makes pickles refer to `functions` by their module name in release 0.1.0, because every release can import that name."""
    stored = f"jobserver.driver.job_process.cells.{module_name.rpartition('.')[2]}"
    sys.modules[stored] = sys.modules[module_name]
    for one in functions:
        one.__module__ = stored


def namespace() -> dict[str, Any]:
    """The session's global variables."""
    return vars(sys.modules["__main__"])


class Pickler(CloudPickler):  # type: ignore[misc]
    """Pickles the values of a session's variables. `of_spark` is the function that makes Spark's objects picklable."""

    def __init__(self, file: Any, of_spark: Reducer) -> None:
        super().__init__(file, protocol=5)
        self._of_spark = of_spark

    def reducer_override(self, value: Any) -> Any:
        """The `pickle.Pickler` hook that customizes how a value is pickled. Raises Unsavable if the value cannot be saved."""
        return _reduced(value) or self._of_spark(value) or super().reducer_override(value)


def _reduced(value: Any) -> Any:
    kind = type(value)
    if kind is types.FunctionType and value.__globals__ is namespace():
        state = {name: getattr(value, name) for name in _OF_FUNCTIONS}
        return function, (value.__code__, value.__closure__), state, None, None, set_attributes
    if kind is types.CellType:
        return _of_cell(value)
    if kind is types.CodeType:
        return code, bytecode_of(value)
    if kind is _CACHED and value.__module__ == "__main__":
        return cached, (value.__wrapped__, value.cache_parameters())
    if id(value) in _MARKS:
        return getattr, (dataclasses, _MARKS[id(value)])
    return _of_file(value) if issubclass(kind, io.IOBase) else _of_module(value)


def bytecode_of(body: types.CodeType) -> tuple[bytes, bytes]:
    """The arguments from which `code` recreates `body`."""
    try:
        return importlib.util.MAGIC_NUMBER, marshal.dumps(body, _STEADY)
    except ValueError:  # since Python 3.14, a constant can be a slice, which needs a later format
        return importlib.util.MAGIC_NUMBER, marshal.dumps(body)


def _of_module(value: Any) -> Any:
    place = _OF_MODULES.get(type(value).__name__)
    if place is not None and getattr(sys.modules.get(place[0]), place[1], None) is value:
        return getattr, (sys.modules[place[0]], place[1])
    return None


def _of_cell(value: types.CellType) -> Any:
    try:
        return cell, (), {"cell_contents": value.cell_contents}, None, None, set_attributes
    except ValueError:  # the cell is empty
        return cell, ()


def _of_file(file: Any) -> Any:
    for name in ("stdin", "stdout", "stderr"):
        if file is getattr(sys, name):
            return getattr, (sys, name)
    if file.closed:
        return closed_file, (getattr(file, "name", None),)
    if not isinstance(file, (io.StringIO, io.BytesIO)):
        raise Unsavable("it holds an open file")
    return None


def function(body: types.CodeType, closure: tuple[types.CellType, ...] | None) -> Any:
    """Recreates a function with the session's namespace as its globals."""
    return types.FunctionType(body, namespace(), closure=closure)


def cell() -> types.CellType:
    return types.CellType()


def code(python: bytes, data: bytes) -> Any:
    """Loads bytecode. Raises Unsavable for the bytecode of another Python version, which could crash this interpreter."""
    if python != importlib.util.MAGIC_NUMBER:
        raise Unsavable("it was compiled by another version of Python")
    return marshal.loads(data)


def cached(plain: Callable[..., Any], parameters: dict[str, Any]) -> Any:
    return functools.lru_cache(**parameters)(plain)


def closed_file(name: Any) -> io.StringIO:
    """Creates a stand-in for a closed file, such as the one that `with open(…) as file` leaves behind."""
    file = io.StringIO()
    file.name = name
    file.close()
    return file


def set_attributes(target: Any, values: dict[str, Any]) -> None:
    """Sets the attributes of `target`. Unpickling does this after it creates `target`, so the values can refer to `target`."""
    for name, value in values.items():
        setattr(target, name, value)


keep_stored_names(__name__, namespace, function, cell, code, cached, closed_file, set_attributes)

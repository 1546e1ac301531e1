"""Transfers objects from a job to the driver, and from the driver to jobs in other processes.

DataFrames and RDDs stay in the JVM and are passed by key. Other values are pickled to a file, which each process reads once. A
pickle refers to classes by their original names, so later versions of the code can read it. If the reading job's code lacks a
class, the class is imported from the code of the job that wrote the value.
"""

from __future__ import annotations

import contextlib
import importlib
import importlib.util
import io
import json
import mmap
import opcode
import operator
import os
import pickle
import pkgutil
import re
import struct
import sys
import types
import uuid
from collections.abc import Callable, Mapping, Sequence
from pathlib import Path
from typing import IO, Any

import cloudpickle
from pyspark import RDD, Broadcast
from pyspark.sql import DataFrame

from jobserver.job_process.channel import Message
from jobserver.job_process.livy import pickling
from jobserver.job_process.livy.saved import Unsavable
from jobserver.pyspark_compat import handles
from jobserver.pyspark_compat.spark_objects import SparkObjects

_LENGTH = struct.Struct(">I")
_ROOT = re.compile(r"(c[0-9a-f]{12})\.(.+)")
_ROOTS = re.compile(rb"c[0-9a-f]{12}(?![0-9a-f])")
_PARTS = ""
"""The key of a field in a value file's JSON header. The field lists the lengths of the pickle and its out-of-band buffers."""
OUT_OF_BAND_SIZE = 1024 * 1024
"""An array of at least this many bytes is stored after the pickle, not in it, so that readers on a host share its memory."""
_ALIGNED = 64
_FEW_VALUES = 16
"""A running job evicts outdated values when its cache reaches 2 * n + this many entries. The last eviction left n entries."""
_PREVIOUS_PACKAGE = "jobserver.driver.job_process."
"""The name of this package in version 0.1.0. Old pickles may contain this name, for example for a `Killed` exception."""
_FIRST_INSTRUCTIONS = {
    opcode.opmap[name]
    for name in ("RESUME", "MAKE_CELL", "COPY_FREE_VARS", "RETURN_GENERATOR", "EXTENDED_ARG")
}
"""All bytecode of this Python version begins with one of these."""
_OTHER_PYTHON = (
    "the value contains a function from another Python version. Store the value again, "
    "or run the context with the Python version that stored it"
)

Source = list[str]
"""An upload: its digest, its type, and for a single .py file the name of its module."""
Find = Callable[[str, Source], Path]
"""A function that returns the folder with an upload's code. It raises an error if the upload is no longer stored."""


def write(value: Any, code: Mapping[str, Source], path: Path) -> None:
    """Writes a value to a new file: the header's length, the JSON header, the pickle, and the raw bytes of large arrays.

    `code` maps folder names to the uploads that this process uses. The first entry is the job's own code.
    """
    large: list[Any] = []

    def is_small(buffer: pickle.PickleBuffer) -> bool:
        raw = buffer.raw()
        if raw.nbytes >= OUT_OF_BAND_SIZE:
            large.append(raw)
        return raw.nbytes < OUT_OF_BAND_SIZE

    pickled = io.BytesIO()
    _Pickler(pickled, protocol=5, buffer_callback=is_small).dump(value)
    data = pickled.getvalue()
    found = {root.decode() for root in _ROOTS.findall(data)}
    header: dict[str, Any] = {
        root: source for at, (root, source) in enumerate(code.items()) if at == 0 or root in found
    }
    if large:
        header[_PARTS] = [len(data), *(raw.nbytes for raw in large)]
    text = json.dumps(header, separators=(",", ":")).encode()
    with path.open("xb") as file:
        file.write(_LENGTH.pack(len(text)) + text + data)
        for raw in large:
            file.seek(-file.tell() % _ALIGNED, os.SEEK_CUR)
            file.write(raw)


def read(path: Path, find: Find) -> Any:
    """Reads a value from a file. Large arrays are memory-mapped copy-on-write, so readers share them."""
    with path.open("rb") as file:
        header = json.loads(file.read(*_LENGTH.unpack(file.read(_LENGTH.size))))
        parts = header.pop(_PARTS, None)
        if parts is None:
            return _Unpickler(file, header, find).load()
        at = file.tell()
        memory = memoryview(mmap.mmap(file.fileno(), 0, access=mmap.ACCESS_COPY))
    buffers = []
    for length in parts:
        buffers.append(memory[at : at + length])
        at += length
        at += -at % _ALIGNED
    return _Unpickler(io.BytesIO(buffers[0]), header, find, buffers[1:]).load()


class _CodeLoader:
    """Is unpickled as `pickling.code`. A job's process cannot import the name under which pickle would store that function."""

    def __reduce__(self) -> tuple[Any, ...]:
        return pkgutil.resolve_name, (f"{pickling.__name__}:code",)


def _reduce_code(body: types.CodeType) -> tuple[Any, ...]:
    return operator.call, (_CodeLoader(), *pickling.bytecode_of(body))


class _Pickler(cloudpickle.Pickler):  # type: ignore[misc]  # cloudpickle has no type annotations
    """Stores bytecode with its Python version, so that another version refuses it, also in release 0.5.0."""

    dispatch_table = cloudpickle.Pickler.dispatch_table.new_child({types.CodeType: _reduce_code})


class CompatibleUnpickler(pickle.Unpickler):
    """An unpickler that also accepts the names that this package's modules had in version 0.1.0."""

    def find_class(self, module_name: str, global_name: str) -> Any:
        if module_name.startswith(_PREVIOUS_PACKAGE) and module_name not in sys.modules:
            module_name = f"{__package__}.{module_name.removeprefix(_PREVIOUS_PACKAGE)}"
        return super().find_class(module_name, global_name)


class _Unpickler(CompatibleUnpickler):
    """Looks for a class in the current job's code, then in the code of the job that wrote the value. Accepts old module names."""

    def __init__(
        self, data: IO[bytes], code: Mapping[str, Source], find: Find, buffers: Sequence[Any] = ()
    ) -> None:
        super().__init__(data, buffers=buffers)
        self._code = code
        self._find = find

    def load(self) -> Any:
        try:
            return super().load()
        except Unsavable as error:
            raise pickle.UnpicklingError(_OTHER_PYTHON) from error

    def find_class(self, module_name: str, global_name: str) -> Any:
        if (module_name, global_name) == ("cloudpickle.cloudpickle", "_builtin_type"):
            return lambda name: _checked_code if name == "CodeType" else getattr(types, name)
        found = _ROOT.fullmatch(module_name)
        name = found[2] if found else module_name
        try:
            return super().find_class(name, global_name)
        except (ImportError, AttributeError):
            for root in [found[1]] if found else self._code:
                module = self._of_writer(root, name)
                if module is not None:
                    return super().find_class(module.__name__, global_name)
            raise

    def _of_writer(self, root: str, name: str) -> types.ModuleType | None:
        known = sys.modules.get(f"{root}.{name}")
        # Ignore the module if it is only an alias of the current job's own module (see `sparkjobserver/old_names.py`).
        if known is not None and known.__name__ != name:
            return known
        if root not in self._code:
            return None
        folder = self._find(root, self._code[root])
        if str(folder) not in sys.path:
            # The folder holds the code of the job that wrote the value. Put it last, so that the current job's modules win.
            sys.path.append(str(folder))
            importlib.invalidate_caches()
        if name not in sys.modules:
            with contextlib.suppress(ImportError):  # a package of the current job may hide this module
                return importlib.import_module(name)
        return _imported(root, folder, name)


def _checked_code(*fields: Any) -> types.CodeType:
    """Refuses bytecode that would crash this Python. Up to 0.5.0, values did not name the version, so this is only a guess."""
    if fields[6][0] not in _FIRST_INSTRUCTIONS:
        raise pickle.UnpicklingError(_OTHER_PYTHON)
    return types.CodeType(*fields)


def _imported(root: str, folder: Path, name: str) -> types.ModuleType | None:
    """Imports a module from another job's upload as `<root>.<name>`, so that it cannot clash with this job's modules."""
    place = folder.joinpath(*name.split("."))
    file = next((path for path in (place.with_suffix(".py"), place / "__init__.py") if path.is_file()), None)
    if file is None:
        return None
    own = f"{root}.{name}"
    spec = importlib.util.spec_from_file_location(own, file)
    if spec is None or spec.loader is None:
        return None
    module = sys.modules[own] = importlib.util.module_from_spec(spec)
    try:
        spec.loader.exec_module(module)
    except BaseException:
        del sys.modules[own]
        raise
    return module


class ValueExchange:
    """Exchanges values with the driver. Pickle files go in `folder`. The callback `find` gets uploaded code from the driver."""

    def __init__(self, spark: SparkObjects, folder: Path, find: Callable[[Source], Path]) -> None:
        self._spark = spark
        self._folder = folder
        self._find_folder = find
        self.code: dict[str, Source] = {}
        """The uploads that this process uses, by folder name. The first entry is the job's own code."""
        self._read: dict[str, tuple[str, Any]] = {}
        self._drop_at = _FEW_VALUES

    def give(self, value: Any) -> Message:
        """Exports a value, and returns the reference to send to the driver."""
        key = uuid.uuid4().hex
        if isinstance(value, DataFrame):
            self._spark.place.give(key, handles.java_frame(value))
            return {"kind": "dataframe", "key": key}
        if isinstance(value, RDD):
            self._spark.place.give(key, handles.java_rdd(value))
            return {"kind": "rdd", "key": key}
        shared = isinstance(value, Broadcast)
        write(value.value if shared else value, self.code, self._folder / key)
        return {"kind": "broadcast" if shared else "value", "key": key}

    def take(self, told: Message | None, made: Any = None) -> Any:
        """Returns the value that the driver's message `told` refers to. A job that just built the value passes it as `made`."""
        if told is None:
            return None
        kind, key = told["kind"], told["key"]
        if kind == "dataframe":
            session = self._spark.session
            return DataFrame(self._spark.place.frame(key, handles.java_session(session)), session)
        if kind == "rdd":
            return RDD(self._spark.place.shared(key), self._spark.context)
        known = self._read.get(told["name"])
        if known is not None and known[0] == key:
            return known[1]
        value = read(self._folder / key, self._found) if made is None else made
        if kind == "broadcast" and made is None:
            value = self._spark.context.broadcast(value)
        if told["name"]:
            self._read[told["name"]] = key, value
            if len(self._read) >= self._drop_at:
                self.drop_old()
        else:  # a value without a name is a job's saved progress, which is not cached because the job may modify it
            (self._folder / key).unlink()
        return value

    def drop_old(self) -> None:
        """Evicts cached values whose files were deleted because the named object was replaced or removed."""
        self._read = {
            name: (key, value) for name, (key, value) in self._read.items() if (self._folder / key).exists()
        }
        self._drop_at = 2 * len(self._read) + _FEW_VALUES

    def count(self, key: str) -> int:
        """Counts the elements of an exported RDD. The driver cannot do this itself, because the RDD may need the job's code."""
        return int(RDD(self._spark.place.shared(key), self._spark.context).count())

    def _found(self, root: str, source: Source) -> Path:
        folder = self._find_folder(source)
        self.code.setdefault(root, source)
        return folder

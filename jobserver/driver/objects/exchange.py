"""The driver's side of the exchange of objects with job processes.

DataFrames and RDDs change hands in the JVM, by a key. All other values are files with a pickle, which the driver copies and never
opens: it does not have the code for it.
"""

from __future__ import annotations

import uuid
from collections.abc import Callable
from dataclasses import dataclass
from pathlib import Path
from typing import IO, Any

from pyspark.sql import DataFrame

from checkpoint.manifest import Kind
from jobserver.driver.spark.root import Spark
from jobserver.job_process.channel import Message
from jobserver.pyspark_compat import handles


@dataclass(frozen=True, slots=True)
class JavaRdd:
    """An RDD in the JVM. `count`: lets the job that made it count the elements of the RDD with this key."""

    java: Any
    count: Callable[[str], int] | None = None


@dataclass(frozen=True, slots=True)
class ValueFile:
    """A pickled value. `kind` is VALUE or BROADCAST."""

    kind: Kind
    path: Path


SESSION = "session"
"""The key of the session that all jobs of a context share."""


class Exchange:
    """Hands objects to jobs and takes theirs. `places`: returns the JVM's JobPlaces object; `folder`: for the files."""

    def __init__(self, spark: Spark, places: Callable[[], Any], folder: Path) -> None:
        self._spark = spark
        self._places = places
        self._folder = folder
        self._shared: set[str] = set()

    def take(self, told: Message, count: Callable[[str], int]) -> Any:
        """What a job has given: a DataFrame of the driver, a JavaRdd, or a ValueFile."""
        kind = Kind(told["kind"])
        if kind in (Kind.VALUE, Kind.BROADCAST):
            return ValueFile(kind, self._folder / told["key"])
        java = self._places().taken(told["key"])
        return JavaRdd(java, count) if kind is Kind.RDD else DataFrame(java, self._spark.root)

    def hand(self, value: Any, key: str = "", name: str = "") -> Message:
        """What to tell a job, so that it gets the value. `key`: of this version of a named object, for `free`."""
        if isinstance(value, ValueFile):
            return {"kind": value.kind.value, "key": value.path.name, "name": name}
        return {
            "kind": (Kind.RDD if isinstance(value, JavaRdd) else Kind.DATAFRAME).value,
            "key": self.share(value, key or uuid.uuid4().hex),
        }

    def share(self, value: Any, key: str) -> str:
        """Let jobs have a DataFrame or RDD by the key, until `free`. Returns the key."""
        if key not in self._shared:
            self._places().share(key, value.java if isinstance(value, JavaRdd) else handles.java_frame(value))
            self._shared.add(key)
        return key

    def share_session(self, java_session: Any) -> None:
        """Let jobs work in this session, by the key `SESSION`."""
        if SESSION not in self._shared:
            self._places().share(SESSION, java_session)
            self._shared.add(SESSION)

    def free(self, key: str) -> None:
        """No job will ask for the key any more."""
        if key in self._shared:
            self._shared.discard(key)
            self._places().taken(key)

    def file(self, kind: Kind, data: bytes) -> ValueFile:
        """Make a file for a pickled value, to hand it to jobs."""
        return self.filled(kind, lambda file: file.write(data))

    def filled(self, kind: Kind, fill: Callable[[IO[bytes]], object]) -> ValueFile:
        """The same for a value of any size, which `fill` writes. Raises what that raises."""
        self._folder.mkdir(parents=True, exist_ok=True)
        path = self._folder / uuid.uuid4().hex
        try:
            with path.open("w+b") as file:
                fill(file)
        except Exception:  # whatever failed, no half file stays
            path.unlink(missing_ok=True)
            raise
        return ValueFile(kind, path)

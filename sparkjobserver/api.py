"""The interface between a Python job and the server, with the names of Spark Job Server's Python API.

A job is a function ``f(spark, env, config)``, or a class with `validate` and `run_job`, which may inherit from `SparkJob`.
This module holds only interfaces and plain values, and imports no Spark; the driver does the work.
"""

from __future__ import annotations

from abc import ABC, abstractmethod
from collections.abc import Callable, Iterable, Mapping
from typing import TYPE_CHECKING, Any

if TYPE_CHECKING:
    from pyspark.sql import SparkSession


class ValidationProblem:
    """One reason why `validate` refuses a configuration."""

    def __init__(self, problem: str) -> None:
        self.problem = problem

    def __repr__(self) -> str:
        return f"ValidationProblem({self.problem!r})"


def build_problems(problems: Iterable[str]) -> list[ValidationProblem]:
    """Makes a ValidationProblem of each text, to be returned from `validate`."""
    return [ValidationProblem(problem) for problem in problems]


class ObjectDamaged(Exception):
    """The stored data of a named object is damaged for certain. Other objects are not affected."""


class NamedObjects(ABC):
    """DataFrames, RDDs, broadcasts and plain values that the jobs of a context share, and that survive failovers.

    All jobs get the same plain value: do not change it, use `update`.
    """

    @abstractmethod
    def get_or_create(
        self,
        name: str,
        build: Callable[[], Any],
        *,
        timeout: float = 60.0,
        storage_level: str = "MEMORY_AND_DISK",
        force_computation: bool = True,
        durability: str = "sync",
        strategy: str = "auto",
    ) -> Any:
        """The object of that name; if there is none, `build()` makes it.

        If several jobs ask at the same time, one of them builds and the others wait, at most `timeout` seconds each; then
        they get a TimeoutError, and the build goes on. If the build fails, all of them get its error, and no object is made.

        `storage_level`: name of a `pyspark.StorageLevel`, or "NONE". `force_computation`: compute and cache the object now.

        `durability`: "sync" returns when the object is safe against the loss of this driver, "async" returns at once.

        `strategy`: "materialize" writes the data. "recipe" remembers this job and runs it again when the object is needed
        after the loss of the driver; the new object may differ. "source" remembers which files were read and reads them
        again, as a new version if they have changed. "none" keeps nothing. "auto" means "materialize".
        """

    @abstractmethod
    def get(self, name: str, timeout: float = 60.0) -> Any:
        """The object of that name, or None. If it is being built, waits up to `timeout` seconds."""

    @abstractmethod
    def update(
        self,
        name: str,
        build: Callable[[], Any],
        *,
        timeout: float = 60.0,
        storage_level: str = "MEMORY_AND_DISK",
        force_computation: bool = True,
        durability: str = "sync",
        strategy: str = "auto",
    ) -> Any:
        """Replaces the object by what `build()` returns, or creates it. Readers see the old or the new one, never a mixture.

        If the build fails, the old object stays. `timeout`: seconds to wait while another job updates the same name.
        """

    @abstractmethod
    def forget(self, name: str) -> None:
        """Removes the name. Jobs that use the object keep its cached data. No error if there is no such name."""

    @abstractmethod
    def destroy(self, name: str) -> None:
        """Removes the name and frees the object's cache. No error if there is no such name."""

    @abstractmethod
    def names(self) -> list[str]:
        """All names, sorted."""

    def get_or_else_create(self, name: str, build: Callable[[], Any], **options: Any) -> Any:
        """Old name of `get_or_create`."""
        return self.get_or_create(name, build, **options)

    def get_names(self) -> list[str]:
        """Old name of `names`."""
        return self.names()


class Progress(ABC):
    """What a running job shows of itself, and what it saves for the case that it must run again."""

    @abstractmethod
    def report(self, fraction: float | None, message: str = "") -> None:
        """Shows how far the job is (0 to 1, or None if unknown) to those who watch it. Cheap; nothing is stored."""

    @abstractmethod
    def save(self, value: Any) -> None:
        """Saves a value that can be pickled, or a DataFrame, for later attempts of this job. It is safe when this returns."""

    @abstractmethod
    def load(self, default: Any = None) -> Any:
        """What this job saved last, in this attempt or an earlier one; `default` if it saved nothing."""


class Streams(ABC):
    """Streaming queries that go on where they were when their job runs again."""

    @abstractmethod
    def checkpoint(self, name: str) -> str:
        """See `JobEnvironment.streaming_checkpoint`."""

    @abstractmethod
    def run(self, name: str, start: Callable[[str], Any]) -> Any:
        """See `JobEnvironment.run_stream`."""


class JobEnvironment:
    """What a job knows about itself and its context.

    `context_config` holds the context's settings, with dotted `get`. `attempt` counts the executions of this job, `epoch` the
    owners of its context. Both only grow: a job can use them to reject writes of an older attempt. The driver passes
    `sealer`, which carries out `commit`.
    """

    def __init__(
        self,
        job_id: str,
        named_objects: NamedObjects | None,
        context_config: Any,
        *,
        attempt: int = 1,
        epoch: int = 0,
        progress: Progress | None = None,
        sealer: Callable[[Any, Mapping[str, Callable[[], Any]]], None] | None = None,
        data_files: Callable[[str], str] | None = None,
        streams: Streams | None = None,
    ) -> None:
        self.job_id = job_id
        self.named_objects = named_objects
        self.context_config = context_config
        self.attempt = attempt
        self.epoch = epoch
        self.progress = progress
        self._sealer = sealer
        self._data_files = data_files
        self._streams = streams

    @property
    def jobId(self) -> str:
        """Old name of `job_id`."""
        return self.job_id

    @property
    def namedObjects(self) -> NamedObjects | None:
        """Old name of `named_objects`."""
        return self.named_objects

    @property
    def contextConfig(self) -> Any:
        """Old name of `context_config`."""
        return self.context_config

    def data_file(self, path: str) -> str:
        """A path on this machine for a file of POST /data, whichever server received it: pass what the upload answered.

        Raises FileNotFoundError. Spark reads the answered path itself; this is for code that opens files.
        """
        if self._data_files is None:
            raise RuntimeError("data files are found only by a job that runs on the server")
        return self._data_files(path)

    def getDataFile(self, path: str) -> str:
        """Old name of `data_file`."""
        return self.data_file(path)

    def report(self, fraction: float | None, message: str = "") -> None:
        """Shows how far the job is, as `progress.report` does."""
        if self.progress is not None:
            self.progress.report(fraction, message)

    def commit(self, progress: Any, updates: Mapping[str, Callable[[], Any]] | None = None) -> None:
        """Saves the job's progress and updates named objects in one step: after a failure, all of it has happened, or nothing."""
        if self._sealer is None:
            raise RuntimeError("commit works only in a job that runs on the server")
        self._sealer(progress, updates or {})

    def streaming_checkpoint(self, name: str) -> str:
        """The `checkpointLocation` of the streaming query with that name. All jobs of the context get the same one."""
        return self._needed_streams().checkpoint(name)

    def run_stream(self, name: str, start: Callable[[str], Any]) -> Any:
        """Starts a streaming query, waits for its end and returns the query.

        `start(location)` starts it with that `checkpointLocation`. After a failover, the query of the old driver may still
        write there; then Spark refuses the new one, and it is started again until the old one has ended.
        """
        return self._needed_streams().run(name, start)

    def _needed_streams(self) -> Streams:
        if self._streams is None:
            raise RuntimeError("streaming works only in a job that runs on the server")
        return self._streams


class SparkJob(ABC):
    """Base class for jobs. Any class with these methods and a constructor without arguments will do, too."""

    @abstractmethod
    def validate(self, context: SparkSession, runtime: JobEnvironment, config: Any) -> Any:
        """Checks the configuration. A list of ValidationProblem refuses it; anything else becomes `data` of `run_job`."""

    @abstractmethod
    def run_job(self, context: SparkSession, runtime: JobEnvironment, data: Any) -> Any:
        """Does the work; what it returns becomes the job's result, as JSON."""

"""Holds the computed rows of materialized views that are too large for the driver's heap, without the checkpoint store.

With a local master, they are temporary Parquet files, which the accelerator can write and read. Remote executors cannot open
those, so they keep such rows on their own disks (`LargeRows.java`).
"""

from __future__ import annotations

import gc
import shutil
import threading
import time
import weakref
from collections.abc import Callable
from contextlib import suppress
from dataclasses import dataclass
from functools import partial
from pathlib import Path
from typing import Any
from uuid import uuid4

from py4j.protocol import Py4JError
from pyspark.sql import DataFrame

from checkpoint.manifest import Kind
from jobserver.driver.accelerator.accelerator import Accelerator
from jobserver.driver.jvm import java_classes
from jobserver.driver.spark.root import Spark
from jobserver.driver.spark.stored_rows import read_rows, write_rows
from jobserver.driver.storage.cleanup import ERASE_PAUSES, start_timer
from jobserver.driver.storage.live_version import LiveVersion
from jobserver.driver.storage.options import ObjectOptions
from jobserver.driver.storage.readers import Readers
from jobserver.driver.views.plans import TooLarge
from jobserver.pyspark_compat import handles

SWEEP_INTERVAL = 10.0
"""Seconds between two searches for files that are no longer used."""
COLLECTION_INTERVAL = 60.0
"""Seconds between two requested garbage collections while a large view is in use. Each one pauses all queries."""


@dataclass(slots=True)
class _Files:
    """The accelerator has `version` for as long as the driver has `plan`. `sweeps` counts the sweeps since then."""

    plan: weakref.ref[Any]
    origins: frozenset[str]
    delete: Callable[[], object]
    version: LiveVersion | None = None
    sweeps: int = 0
    was_collected: bool = False


class LargeRows:
    """Thread-safe."""

    def __init__(self, spark: Spark, accelerator: Accelerator) -> None:
        self._spark = spark
        self._accelerator = accelerator
        self._lock = threading.Lock()
        self._files: dict[str, _Files] = {}
        self._collect_at = 0.0
        self._is_scheduled = False

    @property
    def uses_files(self) -> bool:
        return bool(self._spark.context.master.partition("[")[0] == "local")

    def hold(self, frame: DataFrame, origins: frozenset[str]) -> Any:
        """Computes the rows, and returns a plan that reads them. Raises Spark's errors, or TooLarge if a disk is full.

        `origins` are the keys under which `erase` finds the rows.
        """
        java, context = java_classes.named(self._spark.context, "LargeRows"), self._spark.java.scala_context
        try:
            if self.uses_files:
                return self._write(frame, Path(java.newFolder(context)), origins)
            plan = java.onExecutors(handles.java_frame(frame))
        except Exception as error:
            if "No space left on device" in str(error):
                raise TooLarge from error
            raise
        key, rdd = f"computed-view-{uuid4()}", plan.rdd()
        self._references().track(key, rdd)
        self._add(key, _Files(weakref.ref(plan), origins, partial(context.unpersistRDD, rdd.id(), True)))
        return plan

    def erase(self, origins: set[str], release: Callable[[], None], readers: Readers) -> bool:
        """Deletes the existing rows with any of these origins. Returns False if something still refers to them.

        `release` drops the driver's own references. It is repeated, because a running computation may add one.
        """
        with self._lock:
            left = {key for key, each in self._files.items() if each.origins & origins}
        return any(self._erase(left, release) for _ in readers.attempts())

    def _erase(self, left: set[str], release: Callable[[], None]) -> bool:
        """Removes the keys of the deleted rows from `left`. Returns whether none remains."""
        for pause in ERASE_PAUSES:
            if not left:
                break
            time.sleep(pause)
            release()
            gc.collect()
            with self._lock:
                self._replaced()
                handles.release_unused(self._spark.context)
                self._references().collect(self._spark.java.scala_context)
                self._delete_unreferenced()
                left &= self._files.keys()
        return not left

    def _write(self, frame: DataFrame, folder: Path, origins: frozenset[str]) -> Any:
        try:
            write_rows(frame, f"file:{folder}", only_attempt=True, mode="append")
            rows = read_rows(
                self._spark.root, handles.java_frame(frame).schema().asNullable(), f"file:{folder}"
            )
        except BaseException:
            shutil.rmtree(folder, ignore_errors=True)
            raise
        version = LiveVersion(
            "the computed rows of a view", Kind.DATAFRAME, folder.name, rows, ObjectOptions()
        )
        self._accelerator.register(version)
        plan = handles.java_frame(rows).queryExecution().analyzed()
        delete = partial(shutil.rmtree, folder, ignore_errors=True)
        self._add(folder.name, _Files(weakref.ref(plan), origins, delete, version))
        return plan

    def _add(self, key: str, files: _Files) -> None:
        with self._lock:
            self._files[key] = files
            self._schedule()

    def _schedule(self) -> None:
        if self._files and not self._is_scheduled:
            self._is_scheduled = True
            start_timer(SWEEP_INTERVAL, self._sweep)

    def _sweep(self) -> None:
        with self._lock:
            with suppress(Py4JError, OSError):  # the next sweep tries again
                self._remove_unused()
            self._is_scheduled = False
            self._schedule()

    def _remove_unused(self) -> None:
        """A job may still have a DataFrame of replaced rows, which only the JVM's garbage collector can tell."""
        replaced = self._replaced()
        for each in replaced:
            each.sweeps += 1
        overdue = [each for each in replaced if each.sweeps >= 3 and not each.was_collected]
        may_collect = time.monotonic() >= self._collect_at or len(replaced) == len(self._files)
        if overdue and may_collect:  # the JVM's own collections have not sufficed
            self._references().collect(self._spark.java.scala_context)
            self._collect_at = time.monotonic() + COLLECTION_INTERVAL
            for each in overdue:
                each.was_collected = True
        self._delete_unreferenced()

    def _replaced(self) -> list[_Files]:
        """Returns the rows that the driver does not use, and removes them from the accelerator."""
        replaced = [each for each in self._files.values() if each.plan() is None]
        for each in replaced:
            if each.version is not None:
                self._accelerator.release(each.version)
            each.version = None
        return replaced

    def _delete_unreferenced(self) -> None:
        referenced = self._references().locations()
        for key in [
            key for key, each in self._files.items() if each.plan() is None and key not in referenced
        ]:
            self._files[key].delete()
            del self._files[key]

    def _references(self) -> Any:
        return java_classes.named(self._spark.context, "References")

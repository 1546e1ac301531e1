"""Holds the computed rows of materialized views that are too large for the driver's heap, without the checkpoint store.

With a local master, they are temporary Parquet files, which the accelerator can write and read. Remote executors cannot open
those, so they keep such rows on their own disks (`LargeRows.java`).
"""

from __future__ import annotations

import shutil
import threading
import time
import weakref
from contextlib import suppress
from dataclasses import dataclass
from pathlib import Path
from typing import Any

from py4j.protocol import Py4JError
from pyspark.sql import DataFrame

from checkpoint.manifest import Kind
from jobserver.driver.accelerator.accelerator import Accelerator
from jobserver.driver.jvm import java_classes
from jobserver.driver.objects.cleanup import start_timer
from jobserver.driver.objects.held import LiveVersion
from jobserver.driver.objects.options import ObjectOptions
from jobserver.driver.spark.root import Spark
from jobserver.driver.spark.stored_rows import read_rows, write_rows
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
    version: LiveVersion | None
    sweeps: int = 0
    was_collected: bool = False


class LargeRows:
    """Thread-safe."""

    def __init__(self, spark: Spark, accelerator: Accelerator) -> None:
        self._spark = spark
        self._accelerator = accelerator
        self._lock = threading.Lock()
        self._files: dict[Path, _Files] = {}
        self._collect_at = 0.0

    @property
    def uses_files(self) -> bool:
        return bool(self._spark.context.master.partition("[")[0] == "local")

    def hold(self, frame: DataFrame) -> Any:
        """Computes the rows, and returns a plan that reads them. Raises Spark's errors, or TooLarge if a disk is full."""
        java = java_classes.named(self._spark.context, "LargeRows")
        try:
            if self.uses_files:
                return self._write(frame, Path(java.newFolder(self._spark.java.scala_context)))
            return java.onExecutors(handles.java_frame(frame))
        except Exception as error:
            if "No space left on device" in str(error):
                raise TooLarge from error
            raise

    def _write(self, frame: DataFrame, folder: Path) -> Any:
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
        with self._lock:
            if not self._files:
                start_timer(SWEEP_INTERVAL, self._sweep)
            self._files[folder] = _Files(weakref.ref(plan), version)
        return plan

    def _sweep(self) -> None:
        with self._lock:
            with suppress(Py4JError, OSError):  # the next sweep tries again
                self._remove_unused()
            if self._files:
                start_timer(SWEEP_INTERVAL, self._sweep)

    def _remove_unused(self) -> None:
        """A job may still have a DataFrame of replaced rows, which only the JVM's garbage collector can tell."""
        context = self._spark.context
        replaced = {folder: each for folder, each in self._files.items() if each.plan() is None}
        for each in replaced.values():
            if each.version is not None:
                self._accelerator.release(each.version)
            each.version, each.sweeps = None, each.sweeps + 1
        overdue = [each for each in replaced.values() if each.sweeps >= 3 and not each.was_collected]
        may_collect = time.monotonic() >= self._collect_at or len(replaced) == len(self._files)
        if overdue and may_collect:  # the JVM's own collections have not sufficed
            handles.jvm(context).System.gc()
            self._collect_at = time.monotonic() + COLLECTION_INTERVAL
            for each in overdue:
                each.was_collected = True
        referenced = java_classes.named(context, "References").locations()
        for folder in replaced:
            if folder.name not in referenced:
                shutil.rmtree(folder, ignore_errors=True)
                del self._files[folder]

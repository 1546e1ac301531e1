"""Brings uploaded code to executors: what tasks import beside what is installed there."""

from __future__ import annotations

import logging
import shutil
import threading
import zipfile
from pathlib import Path

import sparkjobserver
from jobserver.driver.spark.root import Spark, is_local

log = logging.getLogger(__name__)

MANY_VERSIONS = 100
"""After each so many versions of uploaded code, the log warns that executors keep them all."""
_API = "sparkjobserver.zip"


class Shipping:
    """`folder`: for the archives that executors fetch."""

    def __init__(self, spark: Spark, folder: Path) -> None:
        self._spark = spark
        self._folder = folder
        self._lock = threading.Lock()
        self._count = 0

    def ship(self, code: Path) -> tuple[str, ...]:
        """Send a folder with code to all executors. Returns what tasks have to put on their import path for it."""
        if is_local(self._spark.context.master):
            return (str(code),)
        with self._lock:
            if not self._count:
                self._ship_api()
            self._count += 1
            archive = shutil.make_archive(str(self._folder / code.name), "zip", code)
            self._spark.context.addArchive(f"{archive}#{code.name}")
        tell_of_many_versions(self._count)
        return (code.name, _API)

    def _ship_api(self) -> None:
        """Modules of jobs import `sparkjobserver`, which is not installed everywhere."""
        self._folder.mkdir(parents=True, exist_ok=True)
        with zipfile.ZipFile(self._folder / _API, "w") as archive:
            for module in Path(sparkjobserver.__file__).parent.glob("*.py"):
                archive.write(module, f"sparkjobserver/{module.name}")
        self._spark.context.addFile(str(self._folder / _API))


def tell_of_many_versions(count: int) -> None:
    """Log a warning after each `MANY_VERSIONS` versions sent to executors: Spark cannot remove them there."""
    if count and count % MANY_VERSIONS == 0:
        log.warning(
            "executors have received %d code versions since this driver started, and they retain the files "
            "and loaded modules of all of them; run `jobserver switchover CONTEXT` to get a new driver and "
            "new executors without losing data",
            count,
        )

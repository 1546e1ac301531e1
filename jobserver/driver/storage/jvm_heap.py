"""Implements `Heap` with weak references in the driver's JVM (`References.java`)."""

from __future__ import annotations

import re
from dataclasses import dataclass
from typing import Any

from jobserver.driver.accelerator.accelerator import Accelerator
from jobserver.driver.jvm import java_classes
from jobserver.driver.spark.root import Spark
from jobserver.driver.spark.sessions import plan_of
from jobserver.driver.storage.exchange import Exchange, JavaRdd
from jobserver.driver.storage.frames import computed_frame
from jobserver.driver.storage.live_version import LiveVersion
from jobserver.driver.storage.spark_storage import key_of
from jobserver.pyspark_compat import handles

_STORED = re.compile(r".*/(?:objects/[^/]+/(\d+-\d+(?:#\w+)?)|(progress/[^/]+/\d+-\d+))(?:/[^/]*)?")


@dataclass(frozen=True, slots=True)
class CachedRdd:
    """Stands in for an RDD after `JvmHeap.detach`. It can free the RDD's cache, but does not keep the RDD reachable."""

    spark: Spark
    id: int

    def unpersist(self, blocking: bool) -> None:
        self.spark.java.scala_context.unpersistRDD(self.id, blocking)


@dataclass(frozen=True, slots=True)
class JvmHeap:
    """The objects in the JVM of this driver."""

    spark: Spark
    exchange: Exchange
    accelerator: Accelerator

    def referenced(self) -> set[str]:
        return {_identifier(location) for location in self._references().locations().splitlines()}

    def collect(self) -> None:
        handles.release_unused(self.spark.context)
        self._references().collect(self.spark.java.scala_context)

    def detach(self, live: LiveVersion) -> None:
        self.accelerator.release(live)
        self.exchange.free(key_of(live))
        if isinstance(live.value, JavaRdd):
            self._references().track(live.version, live.value.java.rdd())
            live.value = CachedRdd(self.spark, live.value.java.id())
        else:
            # Track the version ID string in the filter that `frames.hold` gave to jobs. The cached plan uses a separate copy.
            self._references().track(live.version, plan_of(live.value).condition().left().value())
            live.value = computed_frame(live)

    def _references(self) -> Any:
        return java_classes.named(self.spark.context, "References")


def _identifier(location: str) -> str:
    """Extracts the segment's key or the progress path from a checkpoint URL. Any other `location` already is a version ID."""
    stored = _STORED.fullmatch(location)
    return (stored[1] or stored[2]) if stored else location

"""Monitors whether a driver on a cluster has executors. `standalone.py` also obtains them from a standalone master."""

from __future__ import annotations

import contextlib
import logging
import threading
import time
from collections.abc import Callable
from typing import Any

from py4j.protocol import Py4JError

from jobserver.driver.spark.executor_pods import EXECUTOR_PODS
from jobserver.pyspark_compat import handles

log = logging.getLogger(__name__)

POLL_INTERVAL = 0.5
"""How often to check for executors, in seconds."""
MISSING_EXECUTORS_DELAY = 15.0
"""How long to wait before reporting that executors are missing, in seconds."""


class Executors:
    """Tracks the availability of executors. This base class is for local mode, where the executor is always available."""

    @property
    def there(self) -> bool:
        """Whether executors are available to run tasks. Does not call the JVM."""
        return True

    @property
    def are_lost(self) -> bool:
        """Whether the application has had executors and needs them, but has none. Does not call the JVM."""
        return False

    def start(self) -> None:
        """Starts the threads that monitor the executors."""

    def wait(self, ending: threading.Event) -> bool:
        """Wait until a standby driver has executors or `ending` is set. Returns whether it has them."""
        return True

    def claim(self, replaces: str | None, superseded: Callable[[], bool]) -> None:
        """Request executors when the driver is activated.

        Also frees the executors of `replaces`, the previous driver's Spark application, unless `superseded()` returns True.
        """

    def missed(self) -> str | None:
        """A message if executors have been missing for `MISSING_EXECUTORS_DELAY` seconds, else None. Does not call the JVM."""
        return None


class ClusterExecutors(Executors):
    """Tracks the executors that a cluster manager provides. With dynamic allocation, an idle application may have none."""

    def __init__(self, context: Any, clock: Callable[[], float] = time.monotonic) -> None:
        self._jvm = handles.jvm(context)
        self._scala = handles.java_context(context).sc()
        self._master = str(context.master)
        self._dynamic = context.getConf().get("spark.dynamicAllocation.enabled", "false").lower() == "true"
        self._clock = clock
        self._missed_since: float | None = clock()
        self._had_any = False

    @property
    def there(self) -> bool:
        return self._missed_since is None

    @property
    def are_lost(self) -> bool:
        return self._had_any and not (self._dynamic or self.there)

    def count(self) -> None:
        """Updates `_missed_since`, the time since which the application has needed executors but had none. Raises Py4JError."""
        needless = self._dynamic and not len(self._scala.statusTracker().getActiveJobIds())
        if needless or self._scala.getExecutorIds().size():
            self._missed_since, self._had_any = None, True
        elif self._missed_since is None:
            self._missed_since = self._clock()

    def start(self) -> None:
        threading.Thread(target=self._keep_counting, name="executors", daemon=True).start()

    def _keep_counting(self) -> None:
        while True:
            with contextlib.suppress(Py4JError, OSError):  # JVM crashes are detected elsewhere
                self.count()
            time.sleep(POLL_INTERVAL)

    def wait(self, ending: threading.Event) -> bool:
        while not self.there:
            if self.missed():
                log.warning(
                    "skipping the warm-up, because %s has no executors for this standby driver", self._master
                )
                return False
            if ending.wait(POLL_INTERVAL):
                return False
        return True

    def claim(self, replaces: str | None, superseded: Callable[[], bool]) -> None:
        if not self.there:
            self._missed_since = self._clock()

    def missed(self) -> str | None:
        since = self._missed_since
        if since is None or self._clock() - since < MISSING_EXECUTORS_DELAY:
            return None
        if problem := EXECUTOR_PODS.problem():
            return problem
        return (
            f"{self._master} has not allocated any, so its tasks are waiting. Free cores or memory on the "
            "cluster (other contexts and standby drivers use some), or lower num-cpu-cores or "
            "memory-per-node. Also check that the cluster is running, and that workers can reach driver.ports"
        )

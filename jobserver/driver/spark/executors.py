"""The executors of a driver on a cluster: whether it has any, and what it does to get them from a cluster that is full.

Spark's standalone master gives free cores to the oldest application that wants some. When a driver's machine loses power, it goes
on counting that application's cores for many minutes. So a waiting driver that gets no executors stops asking for them, and an
activated one has the master end the application that it replaces.
"""

from __future__ import annotations

import contextlib
import logging
import threading
import time
from collections.abc import Callable
from typing import Any

from py4j.protocol import Py4JError

from jobserver.driver.spark.masters import standalone_masters
from jobserver.pyspark_compat import handles

log = logging.getLogger(__name__)

EVERY = 0.5
"""Seconds between two counts."""
PATIENCE = 15.0
"""Seconds that executors may take to come."""
UNLIMITED = 1_000_000
"""A number of executors that leaves the limit to `spark.cores.max`."""


class Executors:
    """Those of a local master, which are always there."""

    @property
    def there(self) -> bool:
        """Whether tasks would run now. Does not wait for the JVM."""
        return True

    def wait(self, ending: threading.Event) -> bool:
        """For a driver without a context: wait until they are there, or `ending` is set; whether they are."""
        return True

    def claim(self, replaces: str | None, superseded: Callable[[], bool]) -> None:
        """The driver is activated: get them, from the application `replaces` too, unless a later epoch has begun."""

    def missed(self) -> str | None:
        """What an operator should know if they have been missed for `PATIENCE` seconds. Does not wait for the JVM."""
        return None


class ClusterExecutors(Executors):
    """Those that a cluster manager gives. With dynamic allocation they are missed only while Spark has jobs."""

    def __init__(self, context: Any, clock: Callable[[], float] = time.monotonic) -> None:
        self._jvm = handles.jvm(context)
        self._scala = handles.java_context(context).sc()
        self._master = str(context.master)
        self._dynamic = context.getConf().get("spark.dynamicAllocation.enabled", "false").lower() == "true"
        self._clock = clock
        self._missed_since: float | None = clock()
        self._asking = threading.Lock()
        self._declined = False
        self._claimed = False

    @property
    def there(self) -> bool:
        return self._missed_since is None

    def count(self) -> None:
        """Ask the JVM whether there are any. Raises Py4JError."""
        needless = self._dynamic and not len(self._scala.statusTracker().getActiveJobIds())
        if needless or self._scala.getExecutorIds().size():
            self._missed_since = None
        elif self._missed_since is None:
            self._missed_since = self._clock()

    def keep_counting(self) -> None:
        """For the rest of the driver's life."""
        while True:
            with contextlib.suppress(Py4JError, OSError):  # other code deals with a JVM that has died
                self.count()
            time.sleep(EVERY)

    def wait(self, ending: threading.Event) -> bool:
        while not self.there:
            if self.missed():
                self._decline()
                return False
            if ending.wait(EVERY):
                return False
        return True

    def _decline(self) -> None:
        log.warning("skipping the warm-up, because %s has no executors for this standby driver", self._master)
        with self._asking:
            if standalone_masters(self._master) and not self._claimed:
                self._declined = True
                self._ask_for(0)

    def claim(self, replaces: str | None, superseded: Callable[[], bool]) -> None:
        if not self.there:
            self._missed_since = self._clock()
        threading.Thread(target=self._claim, args=(replaces, superseded), name="claim", daemon=True).start()

    def _claim(self, replaces: str | None, superseded: Callable[[], bool]) -> None:
        with self._asking:
            self._claimed = True
        # before the cores are free, so that no younger application gets them
        while self._declined and not self._ask_for(UNLIMITED):
            time.sleep(EVERY)
        if replaces and not superseded():  # a later epoch may have adopted that driver
            for master in standalone_masters(self._master):  # side by side: the machine of one may be off
                threading.Thread(
                    target=self._end, args=(replaces, *master), name="claim", daemon=True
                ).start()

    def _ask_for(self, executors: int) -> bool:
        """Whether the master has taken note."""
        try:
            anywhere = self._jvm.PythonUtils.toScalaMap({})
            return bool(self._scala.requestTotalExecutors(executors, 0, anywhere))
        except Py4JError as error:
            log.warning("%s rejected a request for executors: %s", self._master, error)
            return False

    def _end(self, application: str, host: str, port: int) -> None:
        """Send what that application would have sent at its end. A master that does not know it ignores that."""
        try:
            address = self._jvm.org.apache.spark.rpc.RpcAddress(host, port)
            goodbye = getattr(self._jvm, "org.apache.spark.deploy.DeployMessages$UnregisterApplication")
            # not by way of SparkEnv: its methods name classes that pyspark lacks, so Py4J can call none of them
            calls = self._scala.schedulerBackend().rpcEnv()
            calls.setupEndpointRef(address, "Master").send(goodbye(application))
        except Py4JError as error:
            log.warning(
                "failed to ask the Spark master at %s:%d to remove application %s: %s",
                host,
                port,
                application,
                error,
            )
        else:
            log.info("asked the Spark master at %s:%d to remove application %s", host, port, application)

    def missed(self) -> str | None:
        since = self._missed_since
        if since is None or self._clock() - since < PATIENCE:
            return None
        return (
            f"{self._master} has not allocated any, so its tasks are waiting. Free cores or memory on the "
            "cluster (other contexts and standby drivers use some), or lower num-cpu-cores or "
            "memory-per-node. Also check that workers can reach driver.ports"
        )


def executors_of(context: Any) -> Executors:
    """Those of a SparkContext; on a cluster they are counted from now on."""
    if handles.java_context(context).sc().isLocal():
        return Executors()
    executors = ClusterExecutors(context)
    threading.Thread(target=executors.keep_counting, name="executors", daemon=True).start()
    return executors

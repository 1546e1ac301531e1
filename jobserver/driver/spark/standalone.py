"""Keeps a driver's application registered with a standalone master, and decides when it requests executors.

* A master that restarts without a recovery mode forgets its applications, so a driver without executors checks its registration.
* The master serves requests in the order of registration. A standby driver that gets no executors therefore withdraws its
  request, or it would get free cores before newer contexts. It then repeats the request for a moment at a time, which obtains
  only the cores that no other application is waiting for.
* On activation, a driver removes the previous driver's application, which could otherwise hold its cores for many minutes after
  a power loss.
"""

from __future__ import annotations

import logging
import math
import threading
import time
from collections.abc import Callable, Mapping
from typing import Any

from py4j.protocol import Py4JError

from jobserver.driver.jvm import java_classes
from jobserver.driver.spark.executors import POLL_INTERVAL, ClusterExecutors
from jobserver.driver.spark.masters import standalone_masters

log = logging.getLogger(__name__)

CHECK_INTERVAL = 2.0
"""How often a driver without executors asks the masters for their applications, and how long it waits for each, in seconds."""
STANDBY_DELAY = 2 * CHECK_INTERVAL
"""A standby registers again this many seconds later than an active driver would, so that active drivers get their cores first."""
REQUEST_INTERVAL = 5.0
"""How often a standby repeats a withdrawn request, in seconds."""
SUCCESSOR_TIME = 60.0
"""After an application has ended, a standby leaves its cores to a driver that may be starting, for this many seconds."""
UNLIMITED = 1_000_000
"""An executor count so high that only `spark.cores.max` limits it."""


class StandaloneExecutors(ClusterExecutors):
    """The executors from a standalone master. `check` runs in one thread, and `claim` may be called from any other."""

    def __init__(self, context: Any, clock: Callable[[], float] = time.monotonic) -> None:
        super().__init__(context, clock)
        self._id = str(context.applicationId)
        self._addresses = standalone_masters(self._master)
        self._registration = java_classes.new(
            context, "MasterRegistration", self._scala, int(CHECK_INTERVAL * 1000)
        )
        self._requesting = threading.Lock()
        self._is_withdrawn = False
        self._is_claimed = False
        self._must_repeat_target = False
        self._forgotten_since: float | None = None
        self._applications: frozenset[str] = frozenset()
        self._next_request = -math.inf
        self._is_postponed = False

    def start(self) -> None:
        super().start()
        threading.Thread(target=self._keep_checking, name="spark-master", daemon=True).start()

    def _keep_checking(self) -> None:
        while True:
            time.sleep(CHECK_INTERVAL)
            try:
                self.check()
            except (Py4JError, OSError) as error:  # JVM crashes are detected elsewhere
                log.warning("failed to check the application's registration with %s: %s", self._master, error)

    def check(self) -> None:
        """Registers the application again, or changes its request for executors, if necessary. Raises Py4JError."""
        if self.there:
            self._forgotten_since = None
            self._renew_request()
            return
        master, applications = self._find_leader()
        if master is None:
            self._forgotten_since = None
        elif self._id not in applications:
            self._register(master)
        elif self._must_repeat_target:  # dynamic allocation sends its target only when that changes
            self._must_repeat_target = not self._scala.requestExecutors(0)
        elif not self._dynamic:
            self._take_free_cores(frozenset(applications))

    def _find_leader(self) -> tuple[Any, Mapping[str, str]]:
        """The active master, or None, and the result of `MasterRegistration.applications`."""
        for address in self._addresses:
            try:
                master = self._registration.master(*address)
                found = self._registration.applications(master)
            except Py4JError as error:
                log.debug("the Spark master at %s:%d did not list its applications: %s", *address, error)
                continue
            if found is not None:
                self._addresses = [address, *(other for other in self._addresses if other != address)]
                return master, dict(found)
        return None, {}

    def _register(self, master: Any) -> None:
        if self._forgotten_since is None:
            self._forgotten_since = self._clock()
        if self._is_claimed or self._clock() - self._forgotten_since >= STANDBY_DELAY:
            log.warning("%s has forgotten application %s; registering it again", self._master, self._id)
            with self._requesting:
                self._registration.register(master)
                self._is_withdrawn = False
            self._forgotten_since, self._must_repeat_target = None, self._dynamic
            self._applications, self._next_request = frozenset(), -math.inf

    def _take_free_cores(self, applications: frozenset[str]) -> None:
        """The master assigns free cores before it acknowledges a request, and a withdrawal does not take them back."""
        if (
            self._applications - applications and not self._is_postponed
        ):  # a busy cluster must not postpone it forever
            self._next_request, self._is_postponed = self._clock() + SUCCESSOR_TIME, True
        self._applications = applications
        with self._requesting:
            if self._is_claimed or not self.missed():
                return
            if not self._is_withdrawn:
                log.warning(
                    "%s has no executors for this standby driver; it will take only spare cores", self._master
                )
            elif self._clock() >= self._next_request:
                self._next_request, self._is_postponed = self._clock() + REQUEST_INTERVAL, False
                self._request(UNLIMITED)
            else:
                return
            self._is_withdrawn = True
            self._request(0)

    def _renew_request(self) -> bool:
        """Ends a withdrawal. Returns False if the master has not acknowledged that."""
        with self._requesting:
            self._is_withdrawn = self._is_withdrawn and not self._request(UNLIMITED)
            return not self._is_withdrawn

    def _request(self, executors: int) -> bool:
        """Sets the requested number of executors, and returns whether the master acknowledged it."""
        try:
            anywhere = self._jvm.PythonUtils.toScalaMap({})
            return bool(self._scala.requestTotalExecutors(executors, 0, anywhere))
        except Py4JError as error:
            log.warning("%s rejected a request for executors: %s", self._master, error)
            return False

    def claim(self, replaces: str | None, superseded: Callable[[], bool]) -> None:
        super().claim(replaces, superseded)
        self._is_claimed = True
        threading.Thread(target=self._claim, args=(replaces, superseded), name="claim", daemon=True).start()

    def _claim(self, replaces: str | None, superseded: Callable[[], bool]) -> None:
        # Renew the request first, or a newer application could get the freed cores.
        while not self._renew_request():
            time.sleep(POLL_INTERVAL)
        if not replaces:
            return
        master, applications = self._find_leader()
        if master is None:
            log.warning("cannot remove application %s until %s responds", replaces, self._master)
        while master is None and not superseded():
            time.sleep(CHECK_INTERVAL)
            master, applications = self._find_leader()
        # If this driver is superseded, a newer owner may have adopted the previous one.
        if replaces in applications and not superseded():
            self._registration.unregister(master, applications[replaces])
            log.info("asked %s to remove application %s", self._master, applications[replaces])

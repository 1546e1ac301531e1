"""A driver on a cluster that is full, or whose master is away. `make hosts` shows the same with Spark."""

import socket
import threading
from copy import copy
from types import SimpleNamespace
from unittest.mock import MagicMock

import pytest

from jobserver.driver.spark.executors import MISSING_EXECUTORS_DELAY, ClusterExecutors
from jobserver.driver.spark.masters import standalone_masters, wait_for_master
from jobserver.driver.spark.standalone import (
    REQUEST_INTERVAL,
    STANDBY_DELAY,
    SUCCESSOR_TIME,
    UNLIMITED,
    StandaloneExecutors,
)


def spark_context(master, dynamic):
    context = MagicMock(master=master, applicationId="app-2")
    context.getConf().get.return_value = dynamic
    scala = context._jsc.sc()
    scala.getExecutorIds().size.return_value = 0
    return context, scala, SimpleNamespace(now=0.0)


def on_full_cluster(dynamic="false"):
    context, scala, clock = spark_context("yarn", dynamic)
    return ClusterExecutors(context, lambda: clock.now), scala, clock


def test_executors_are_missed_after_they_had_time_to_come_and_until_they_do():
    executors, scala, clock = on_full_cluster()
    assert executors.missed() is None
    clock.now += MISSING_EXECUTORS_DELAY
    executors.count()
    assert "Free cores or memory" in executors.missed()
    scala.getExecutorIds().size.return_value = 1
    executors.count()
    assert executors.missed() is None


@pytest.mark.parametrize("jobs", [[], [7]])
def test_with_dynamic_allocation_they_are_missed_by_jobs_only(jobs):
    executors, scala, clock = on_full_cluster(dynamic="true")
    scala.statusTracker().getActiveJobIds.return_value = jobs
    clock.now += MISSING_EXECUTORS_DELAY
    executors.count()
    assert bool(executors.missed()) == bool(jobs)


@pytest.mark.parametrize(("dynamic", "lost"), [("false", True), ("true", False)])
def test_executors_that_are_still_starting_are_not_lost(dynamic, lost):
    executors, scala, _ = on_full_cluster(dynamic)
    scala.statusTracker().getActiveJobIds.return_value = [7]
    for count, expected in ((0, False), (1, False), (0, lost)):
        scala.getExecutorIds().size.return_value = count
        executors.count()
        assert executors.are_lost == expected


class Master:
    """A standalone driver, `app-2`, with a fake of its registration. `known` is None while no master is active."""

    def __init__(self, dynamic="false"):
        self.known = {"app-1": "app-1", "app-2": "app-2"}
        context, self.scala, self.clock = spark_context("spark://one:7077", dynamic)
        self.registration = getattr(context._jvm, "jobserver.MasterRegistration").return_value
        self.registration.applications.side_effect = lambda master: self.known
        self.registration.register.side_effect = lambda master: self.known.update({"app-2": "app-9"})
        self.executors = StandaloneExecutors(context, lambda: self.clock.now)

    def after(self, seconds):
        """Returns the executor counts that the next check requests."""
        self.clock.now += seconds
        self.scala.requestTotalExecutors.reset_mock()
        self.executors.count()
        self.executors.check()
        return self.requested()

    def requested(self):
        return [call.args[0] for call in self.scala.requestTotalExecutors.call_args_list]

    def claim(self, *, superseded=False):
        self.executors.claim("app-1", lambda: superseded)
        while threads := [one for one in threading.enumerate() if one.name == "claim" and one.is_alive()]:
            threads[0].join()


def test_a_standby_that_gets_none_leaves_the_masters_queue_until_it_has_a_context():
    master = Master()
    assert master.after(1) == []
    assert master.after(MISSING_EXECUTORS_DELAY) == [0]
    assert not master.executors.wait(threading.Event())
    master.claim()
    assert master.requested() == [0, UNLIMITED]
    assert master.after(SUCCESSOR_TIME) == []


def test_a_standby_asks_for_spare_cores_until_it_has_executors():
    master = Master()
    master.after(MISSING_EXECUTORS_DELAY)
    assert [master.after(seconds) for seconds in (1, 1, REQUEST_INTERVAL)] == [
        [UNLIMITED, 0],
        [],
        [UNLIMITED, 0],
    ]
    master.scala.getExecutorIds().size.return_value = 1
    assert [master.after(1), master.after(1)] == [[UNLIMITED], []]


def test_a_standby_leaves_the_cores_of_an_ended_application_to_its_successor():
    master = Master()
    master.after(MISSING_EXECUTORS_DELAY)
    del master.known["app-1"]
    assert [master.after(seconds) for seconds in (1, SUCCESSOR_TIME - 1, 1)] == [[], [], [UNLIMITED, 0]]


def test_applications_that_keep_ending_do_not_keep_a_standby_from_spare_cores():
    master, requests = Master(), []
    master.after(MISSING_EXECUTORS_DELAY)
    for number in range(4):
        master.known = {"app-2": "app-2", f"short-{number}": f"short-{number}"}
        requests += master.after(SUCCESSOR_TIME / 2)
    assert requests == [UNLIMITED, 0]


def test_the_old_application_is_removed_once_the_master_responds(monkeypatch):
    monkeypatch.setattr("jobserver.driver.spark.standalone.CHECK_INTERVAL", 0)
    master = Master()
    master.registration.applications.side_effect = [None, None, master.known]
    master.claim()
    assert [call.args[1] for call in master.registration.unregister.call_args_list] == ["app-1"]


def test_a_forgotten_application_registers_once_and_a_standby_after_the_active_drivers():
    active, standby = Master(), Master()
    active.claim()
    for known, seconds, registrations in (
        (None, 9, [0, 0]),
        ({}, 1, [1, 0]),
        (..., STANDBY_DELAY, [1, 1]),
        (..., 9, [1, 1]),
    ):
        for one in (active, standby):
            one.known = one.known if known is ... else copy(known)
            one.after(seconds)
        assert [one.registration.register.call_count for one in (active, standby)] == registrations


def test_dynamic_allocation_repeats_its_target_after_a_new_registration():
    master = Master(dynamic="true")
    master.scala.statusTracker().getActiveJobIds.return_value = [7]
    master.claim()
    master.known = {}
    assert [master.after(MISSING_EXECUTORS_DELAY) for _ in range(3)] == [[], [], []]
    master.scala.requestExecutors.assert_called_once_with(0)


@pytest.mark.parametrize(("superseded", "removed"), [(False, ["app-7"]), (True, [])])
def test_the_old_application_is_removed_under_its_current_id_but_not_by_a_superseded_driver(
    superseded, removed
):
    master = Master()
    master.known["app-1"] = "app-7"
    master.claim(superseded=superseded)
    assert [call.args[1] for call in master.registration.unregister.call_args_list] == removed


def test_one_master_that_listens_is_enough_and_without_one_the_reason_is_told():
    with socket.socket() as away, socket.create_server(("127.0.0.1", 0)) as there:
        away.bind(("127.0.0.1", 0))
        first, second = (f"127.0.0.1:{one.getsockname()[1]}" for one in (away, there))
        wait_for_master(f"spark://{first},{second}", max_wait=0)
        with pytest.raises(OSError, match=rf"is unreachable at {first} \(Connection refused\)"):
            wait_for_master(f"spark://{first}", max_wait=0)
    assert standalone_masters("k8s://https://api:443") == []

"""A rehearsal with a Spark that only counts: it runs every query, ends when it is told to, and harms nobody when it fails."""

import contextlib
import fcntl
import itertools
import os
import threading
import time
from pathlib import Path
from unittest.mock import MagicMock

import pytest

from jobserver.driver.standby import query_warm_up
from jobserver.driver.standby.query_warm_up import GROUP, ROUNDS, QueryWarmUp

LIMIT = 10.0


@pytest.fixture
def spark():
    return MagicMock()


@pytest.fixture
def asked(monkeypatch):
    """The runs of the only query; it waits for `go_on` where that is cleared."""
    runs, go_on = [], threading.Event()
    go_on.set()
    monkeypatch.setattr(query_warm_up, "f", MagicMock())
    monkeypatch.setattr(query_warm_up, "warm_up_parquet", MagicMock())  # it makes files

    def query(rows):
        runs.append(rows)
        assert go_on.wait(LIMIT)

    monkeypatch.setattr(query_warm_up, "queries", lambda: [query])
    query.runs, query.go_on = runs, go_on
    return query


def test_all_queries_are_run_in_the_pool_that_yields(spark, asked):
    made = QueryWarmUp(spark, Path("/driver"), None)
    made.begin().join(LIMIT)
    assert len(asked.runs) == ROUNDS
    assert made.done
    spark.java.scala_context.setLocalProperty.assert_called_with("spark.scheduler.pool", "background")
    made.end()
    spark.java.scala_context.cancelJobGroup.assert_not_called()


def test_that_it_is_warm_is_answered_only_after_the_driver_has_begun_to_yield_for_good(spark, asked):
    """Whoever hears it may bind the driver at once, which ends that."""
    answered = []
    made = QueryWarmUp(spark, Path("/driver"), None, warmed=lambda: answered.append(made._warm.done()))
    made.begin().join(LIMIT)
    assert (answered, made.wait_warm()) == ([False], True)


@pytest.mark.parametrize("local", [True, False])
def test_only_executors_on_this_machine_are_given_its_files(spark, monkeypatch, local):
    """Others do not see them, and the driver would never get ready."""
    spark.java.scala_context.isLocal.return_value = local
    monkeypatch.setattr(query_warm_up, "f", MagicMock())
    monkeypatch.setattr("jobserver.driver.spark.root.stored_rows", spark.stored_rows)
    monkeypatch.setattr(query_warm_up, "queries", lambda: [lambda rows: None])
    made = QueryWarmUp(spark, Path("/driver"), None)
    made.begin().join(LIMIT)
    assert (made.wait_warm(), made.done) == (True, True)
    assert any("parquet" in str(call) for call in spark.mock_calls) == local


def test_who_waits_for_a_warm_up_that_an_activation_cancels_is_told_at_once(spark, asked, monkeypatch):
    """The pool of a server waits for it before it makes the next driver."""
    made = QueryWarmUp(spark, Path("/driver"), None)

    def cancelled(_spark):
        made.end()
        raise OSError("the job group was cancelled")

    monkeypatch.setattr(query_warm_up, "warm_up_sql", cancelled)
    made.begin().join(LIMIT)
    assert made._warm.done()
    assert not made.wait_warm()


def test_an_end_gives_up_the_query_that_runs_and_begins_no_other(spark, asked):
    asked.go_on.clear()
    cancelled = spark.java.scala_context.cancelJobGroup
    cancelled.side_effect = lambda group: asked.go_on.set()
    made = QueryWarmUp(spark, Path("/driver"), None)
    thread = made.begin()
    while not asked.runs:
        assert thread.is_alive()
    made.end()
    made.end()
    thread.join(LIMIT)
    cancelled.assert_called_once_with(GROUP)
    assert (len(asked.runs), made.done) == (1, False)


@pytest.mark.parametrize(("ended", "told"), [(False, True), (True, False)], ids=["failed", "was aborted"])
def test_a_failure_is_told_unless_the_driver_had_work(spark, asked, caplog, ended, told):
    made = QueryWarmUp(spark, Path("/driver"), None)

    def fail():
        if ended:
            made.end()
        raise OSError("no space left")

    spark.root.newSession.side_effect = fail
    made.begin().join(LIMIT)
    assert not made.done
    assert ("was aborted: no space left" in caplog.text) == told


def test_of_two_drivers_on_a_machine_one_rehearses_at_a_time_and_an_end_waits_for_no_turn(
    spark, asked, tmp_path
):
    asked.go_on.clear()
    made = [QueryWarmUp(spark, Path("/driver"), tmp_path / "lock") for _ in range(3)]
    first = made[0].begin()
    while not asked.runs:
        assert first.is_alive()
    second, third = made[1].begin(), made[2].begin()
    made[2].end()
    third.join(LIMIT)
    assert (third.is_alive(), second.is_alive(), len(asked.runs)) == (False, True, 1)
    asked.go_on.set()
    first.join(LIMIT)
    second.join(LIMIT)
    assert [one.done for one in made] == [True, True, False]
    assert len(asked.runs) == 2 * ROUNDS


class Context:
    """Queries of a context; `asked` are those that are new, `runs` the ones that were run."""

    def __init__(self):
        self.asked, self.runs, self.looks = [], [], 0

    def query(self, name, act=lambda: None):
        def once():
            self.runs.append(name)
            act()

        self.asked.append(contextlib.nullcontext(once))

    def more(self):
        self.looks += 1
        given, self.asked = self.asked, []
        return given


def wait_for(condition):
    end = time.monotonic() + LIMIT
    while not condition():
        assert time.monotonic() < end
        time.sleep(0.001)


def fail():
    raise OSError("swept")


def test_its_own_queries_and_those_of_a_context_are_run_as_often_as_it_is_told(spark, asked):
    made, context = QueryWarmUp(spark, Path("/driver"), None, rounds=3), Context()
    context.query("sums")
    made.begin()
    made.go_on_with(context.more)
    wait_for(lambda: made.done)
    made.end()
    assert (len(asked.runs), len(context.runs)) == (3, 3)


def test_the_queries_of_a_context_come_after_its_own_and_those_that_are_new_later(spark, asked, monkeypatch):
    monkeypatch.setattr(query_warm_up, "QUERY_POLL_INTERVAL", 0.001)
    asked.go_on.clear()
    made, context = QueryWarmUp(spark, Path("/driver"), None), Context()
    own = made.begin()
    context.query("sums")
    context.query("gone", fail)
    context.query("names")
    made.go_on_with(context.more)
    wait_for(lambda: asked.runs)
    assert (made.going_on, made.done, context.looks) == (True, False, 0)
    asked.go_on.set()
    own.join(LIMIT)
    wait_for(lambda: made.done)
    assert context.runs == ["sums"] * ROUNDS + ["gone"] + ["names"] * ROUNDS
    assert not made.going_on
    context.query("later")
    wait_for(lambda: context.runs.count("later") == ROUNDS)
    made.end()
    looks = context.looks
    wait_for(lambda: not any(thread.name == "rehearsal-of-context" for thread in threading.enumerate()))
    assert context.looks <= looks + 1


def test_a_context_whose_queries_cannot_be_looked_up_is_looked_at_again(spark, asked, monkeypatch, caplog):
    monkeypatch.setattr(query_warm_up, "QUERY_POLL_INTERVAL", 0.001)
    made, context = QueryWarmUp(spark, Path("/driver"), None), Context()
    looks = iter([fail, lambda: context.query("sums")])

    def more():
        next(looks, lambda: None)()
        return context.more()

    made.go_on_with(more)
    wait_for(lambda: len(context.runs) == ROUNDS)
    made.end()
    assert "the context's queries was aborted: swept" in caplog.text


def test_a_slow_query_is_not_begun_again_and_an_end_comes_between_two(spark, asked):
    clock = itertools.count(0, query_warm_up.ONE_QUERY * 0.4).__next__
    made, context = QueryWarmUp(spark, Path("/driver"), None, clock), Context()
    context.query("slow")
    context.query("last", lambda: made.end())
    context.query("never")
    made.go_on_with(context.more)
    wait_for(lambda: "last" in context.runs)
    wait_for(lambda: not made.going_on)
    assert context.runs == ["slow", "slow", "last"]
    spark.java.scala_context.cancelJobGroup.assert_called_once_with(GROUP)


def test_an_end_has_nothing_to_cancel_when_all_has_been_run(spark):
    """An activation waits for it."""
    made, context = QueryWarmUp(spark, Path("/driver"), None), Context()
    made.go_on_with(context.more)
    wait_for(lambda: made.done)
    made.end()
    spark.java.scala_context.cancelJobGroup.assert_not_called()


class Frozen:
    """Another driver that has the turn and does not go on; `wakes()` and `ends()`."""

    def __init__(self, path):
        self._path = path
        self._file = path.open("a")
        fcntl.flock(self._file, fcntl.LOCK_EX | fcntl.LOCK_NB)
        self._signs = itertools.count(1)

    def wakes(self):
        os.utime(self._path, (0, next(self._signs)))


@pytest.fixture
def frozen(tmp_path):
    made = Frozen(tmp_path / "lock")
    yield made
    made._file.close()


def test_a_rehearsal_that_shows_signs_is_waited_for_and_a_frozen_one_is_passed_by(
    spark, asked, frozen, tmp_path, caplog, monkeypatch
):
    monkeypatch.setattr(query_warm_up, "LOCK_RETRY_INTERVAL", 0.001)
    looks = itertools.count()

    def clock():
        look = next(looks)
        assert asked.runs == []
        if look < 100:
            frozen.wakes()
        return look * query_warm_up.LOCK_HEARTBEAT_TIMEOUT / 2

    made = QueryWarmUp(spark, Path("/driver"), tmp_path / "lock", clock)
    made.begin().join(LIMIT)
    assert made.done
    assert next(looks) in range(103, 110)
    assert caplog.text.count("starting this warm-up anyway") == 1


@pytest.mark.parametrize("passes", [False, True], ids=["in its turn", "passing a frozen one by"])
def test_who_rehearses_shows_a_sign_before_each_query(spark, asked, tmp_path, request, monkeypatch, passes):
    lock, signs = tmp_path / "lock", []

    def query(rows):
        signs.append(lock.stat().st_mtime_ns)
        os.utime(lock, (0, 0))

    monkeypatch.setattr(query_warm_up, "queries", lambda: [query])
    if passes:
        request.getfixturevalue("frozen")
        monkeypatch.setattr(query_warm_up, "LOCK_RETRY_INTERVAL", 0.001)
    made = QueryWarmUp(
        spark, Path("/driver"), lock, itertools.count(0, query_warm_up.LOCK_HEARTBEAT_TIMEOUT).__next__
    )
    made.begin().join(LIMIT)
    assert (made.done, len(signs)) == (True, ROUNDS)
    assert all(signs)


def test_a_turn_ends_also_for_the_copy_of_its_file_in_a_forked_child(spark, asked, tmp_path):
    """A copy of a descriptor keeps a lock as long as it is open, unless it is given back by name."""
    lock, copies = tmp_path / "lock", []
    first = QueryWarmUp(spark, Path("/driver"), lock)
    spark.root.newSession.side_effect = lambda: (
        copies.extend(map(os.dup, descriptors_of(lock))) or MagicMock()
    )
    first.begin().join(LIMIT)
    assert len(copies) == 1
    second = QueryWarmUp(spark, Path("/driver"), lock)
    second.begin().join(LIMIT)
    assert second.done
    for copy in copies:
        os.close(copy)


def descriptors_of(path):
    links = {int(each.name): each for each in Path("/proc/self/fd").iterdir()}
    return [number for number, link in links.items() if link.exists() and link.resolve() == path]


@pytest.mark.parametrize("limit", [LIMIT, 0.01], ids=["as long", "not for ever"])
def test_while_it_is_held_no_query_of_the_context_is_begun(spark, monkeypatch, limit):
    monkeypatch.setattr(query_warm_up, "FIRST_POLL_DELAY", 0.0)
    monkeypatch.setattr(query_warm_up, "MAX_CACHING_WAIT", limit)
    made, context = QueryWarmUp(spark, Path("/driver"), None), Context()
    context.query("sums")
    with made.held():
        made.go_on_with(context.more)
        wait_for(lambda: context.looks)
        if limit == LIMIT:
            assert (context.runs, made.done) == ([], False)
        else:
            wait_for(lambda: made.done)
    wait_for(lambda: made.done)
    assert context.runs == ["sums"] * ROUNDS
    made.end()


def test_a_driver_that_gets_no_executors_is_ready_without_a_task(spark, asked):
    """A planned move waits for it, and only that move frees the cores."""
    spark.executors.there = spark.executors.wait.return_value = False
    made = QueryWarmUp(spark, Path("/driver"), None)
    made.begin().join(LIMIT)
    assert (made.wait_warm(), made.done) == (True, True)
    assert spark.root.mock_calls == spark.context.mock_calls == asked.runs == []

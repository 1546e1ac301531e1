"""When an erasure makes another attempt."""

from types import SimpleNamespace

import pytest

from jobserver.driver.storage import readers
from jobserver.driver.storage.readers import TIMEOUT, Readers


@pytest.fixture
def clock(monkeypatch):
    clock = SimpleNamespace(now=0.0)
    clock.monotonic, clock.sleep = lambda: clock.now, lambda _: setattr(clock, "now", clock.now + 1)
    monkeypatch.setattr(readers, "time", clock)
    return clock


def running(clock, *periods):
    return Readers(lambda: {each for each in periods if each[0] <= clock.now < each[1]})


@pytest.mark.parametrize(
    ("periods", "expected"),
    [
        ([], [0]),
        ([(0, 2), (0, 5)], [0, 5]),
        ([(0, 3), (2, 7), (6, 9)], [0, 3, 7, 9]),
        ([(0, 1000)], [0, TIMEOUT]),
    ],
)
def test_an_attempt_follows_the_end_of_the_readers_that_the_previous_one_met(clock, periods, expected):
    assert [clock.now for _ in running(clock, *periods).attempts()] == expected


def test_a_reader_that_ends_during_an_attempt_causes_another_one(clock):
    assert len([clock.sleep(1) for _ in running(clock, (0, 1)).attempts()]) == 2


def test_a_slow_first_attempt_does_not_use_up_the_timeout(clock):
    attempts = running(clock, (0, 105)).attempts()
    next(attempts)
    clock.now = 100
    assert [clock.now for _ in attempts] == [105]


def test_the_steps_of_one_erasure_share_the_timeout(clock):
    shared = running(clock, (0, 1000))
    assert [clock.now for _ in range(2) for _ in shared.attempts()] == [0, TIMEOUT, TIMEOUT]


def test_a_killed_job_stops_waiting(clock, monkeypatch):
    monkeypatch.setattr(readers, "being_killed", lambda: clock.now >= 2)
    assert [clock.now for _ in running(clock, (0, 1000)).attempts()] == [0, 2]

"""When an erasure makes another attempt."""

from types import SimpleNamespace

import pytest

from jobserver.driver.storage import readers
from jobserver.driver.storage.readers import Readers


@pytest.fixture
def clock(monkeypatch):
    clock = SimpleNamespace(now=0)
    clock.sleep = lambda seconds: setattr(clock, "now", clock.now + seconds)
    clock.monotonic = lambda: clock.now
    monkeypatch.setattr(readers, "time", clock)
    return clock


@pytest.mark.parametrize(("end", "expected"), [(0, [0]), (3, [0, 1, 2, 4]), (99, [0, 1, 2, 4, 8, 16, 30])])
def test_attempts_continue_until_one_begins_without_readers(clock, end, expected):
    assert [clock.now for _ in Readers(lambda: clock.now < end).attempts()] == expected


def test_a_reader_that_ends_during_an_attempt_causes_another_one(clock):
    assert len([clock.sleep(1) for _ in Readers(lambda: clock.now < 1).attempts()]) == 2


@pytest.mark.parametrize(("duration", "expected"), [(40, [0, 41]), (8, [0, 9, 18, 28, 38])])
def test_slow_attempts_are_fewer(clock, duration, expected):
    begun = []
    for _ in Readers(lambda: True).attempts():
        begun.append(clock.now)
        clock.sleep(duration)
    assert begun == expected


def test_the_steps_of_one_erasure_share_the_pauses(clock):
    shared = Readers(lambda: True)
    list(shared.attempts())
    assert [clock.now for _ in shared.attempts()] == [30]


def test_a_killed_job_stops_waiting(clock, monkeypatch):
    monkeypatch.setattr(readers, "being_killed", lambda: clock.now >= 5)
    assert ([clock.now for _ in Readers(lambda: True).attempts()], clock.now) == ([0, 1, 2, 4], 5)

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


def reader_until(clock, end):
    return Readers(lambda: {"reader"} if clock.now < end else set())


def beginnings(clock, readers, duration):
    begun = []
    for _ in readers.attempts():
        begun.append(clock.now)
        clock.sleep(duration)
    return begun


@pytest.mark.parametrize(
    ("end", "expected"), [(0, [0]), (3, [0, 1, 2, 4]), (999, [0, 1, 2, 4, 8, 16, 32, 64, 120])]
)
def test_attempts_continue_until_one_begins_without_readers(clock, end, expected):
    assert beginnings(clock, reader_until(clock, end), 0) == expected


def test_a_reader_that_ends_during_an_attempt_causes_another_one(clock):
    assert beginnings(clock, reader_until(clock, 1), 1) == [0, 2]


@pytest.mark.parametrize(("duration", "expected"), [(50, [0, 170]), (10, [0, 40, 80, 120])])
def test_slow_attempts_leave_most_of_the_time_to_their_readers(clock, duration, expected):
    assert beginnings(clock, reader_until(clock, 999), duration) == expected


def test_a_pause_ends_with_the_readers_of_its_attempt_although_others_have_begun(clock):
    overlapping = Readers(
        lambda: {"old", "new"} if 20 < clock.now < 90 else {"old" if clock.now < 90 else "new"}
    )
    assert beginnings(clock, overlapping, 50)[:2] == [0, 90]


def test_the_steps_of_one_erasure_share_the_pauses(clock):
    shared = reader_until(clock, 999)
    list(shared.attempts())
    assert beginnings(clock, shared, 0) == [120]


def test_a_killed_job_stops_waiting(clock, monkeypatch):
    monkeypatch.setattr(readers, "being_killed", lambda: clock.now >= 5)
    assert (beginnings(clock, reader_until(clock, 999), 0), clock.now) == ([0, 1, 2, 4], 5)

"""The soak test's verdicts on growth, rows, queries, sessions and restored backups."""

import os
from random import Random

import pytest

from jobserver.drills.checker import NO_ERROR, Operation
from jobserver.drills.stream_workload import READER
from jobserver.model.drills import Verdict
from tests.soak import growth, rows, samples, sessions
from tests.soak.growth import WARM_UP, Limit


def series(value, minutes=60):
    return [(seconds, value(seconds)) for seconds in range(15, minutes * 60 + 1, 15)]


def verdict(value, limit=growth.PYTHON_MEMORY, **more):
    return growth.growth("memory", series(value), limit, 3600, **more).verdict


def sawtooth(seconds):
    return 300 * (seconds % 170) / 170


def test_growth_during_the_warm_up_is_ignored():
    assert verdict(lambda seconds: min(seconds, WARM_UP)) is Verdict.OK


def test_history_that_stops_growing_at_its_retention_is_no_leak():
    assert verdict(lambda seconds: min(seconds, growth.RETENTION + 60), growth.DISK) is Verdict.OK


def test_collection_cycles_are_no_leak():
    assert verdict(lambda seconds: 100 + sawtooth(seconds), growth.HEAP) is Verdict.OK


def test_spikes_at_the_end_are_no_leak():
    random = Random(1)
    assert verdict(lambda seconds: 100 + 500 * (seconds > 3000 and random.random() < 0.4)) is Verdict.OK


def test_a_steady_leak_fails():
    assert verdict(lambda seconds: 100 + seconds / 180) is Verdict.FAILED


def test_collection_cycles_do_not_hide_a_leak():
    assert verdict(lambda seconds: sawtooth(seconds) + seconds / 60, growth.HEAP) is Verdict.FAILED


def test_one_file_that_leaks_per_fault_fails():
    assert verdict(lambda seconds: 30 + seconds // 160, growth.FILES) is Verdict.FAILED


@pytest.mark.parametrize(("bytes_per_row", "expected"), [(16, Verdict.OK), (64, Verdict.FAILED)])
def test_added_rows_may_use_space_in_proportion(bytes_per_row, expected):
    stored = series(lambda seconds: 1000 * seconds)
    assert verdict(lambda seconds: bytes_per_row * seconds / 1000, growth.DISK, rows=stored) is expected


@pytest.mark.parametrize(
    ("load", "expected"),
    [
        (lambda _: 3, Verdict.FAILED),
        (lambda seconds: seconds / 3600, Verdict.FAILED),
        (lambda seconds: seconds / 600, Verdict.UNKNOWN),
    ],
    ids=["constant", "rising with idle cores", "rising"],
)
def test_rising_latency_is_inconclusive_only_if_the_load_explains_it(load, expected):
    assert verdict(lambda seconds: seconds / 10, growth.LATENCY, load=series(load)) is expected


@pytest.mark.parametrize(("slow_later", "expected"), [(100, Verdict.OK), (120, Verdict.FAILED)])
def test_fewer_cache_hits_are_no_rise_in_latency_unless_the_slow_path_slows_down(slow_later, expected):
    def latency(seconds):
        hits_in_ten, slow = (3, 100) if seconds < 2400 else (2, slow_later)
        return 5 if seconds // 15 % 10 < hits_in_ten else slow

    assert verdict(latency, growth.VIEW_LATENCY) is expected


def test_the_directory_of_a_stopped_driver_counts_once_it_is_overdue(tmp_path):
    for name, changed in (("overdue", 0), ("recent", 2)):
        (tmp_path / name).mkdir()
        (tmp_path / name / "log").touch()
        os.utime(tmp_path / name / "log", (changed, changed))
        os.utime(tmp_path / name, (0, 0))
    assert samples.recent_folders(tmp_path, samples.OVERDUE + 1) == {tmp_path / "recent"}


def test_the_shortest_run_is_judged_although_its_last_sample_is_earlier():
    values = series(lambda seconds: seconds, minutes=44)[::4]
    assert growth.growth("memory", values, Limit(1), growth.SHORTEST).verdict is Verdict.FAILED


@pytest.mark.parametrize(
    ("values", "minutes"),
    [([], 60), (series(lambda _: 1, 40), 40), (series(lambda _: 1, 40), 60), (series(lambda _: 1)[::40], 60)],
)
def test_a_short_run_or_a_sparse_series_is_inconclusive(values, minutes):
    check = growth.growth("memory", values, Limit(1), minutes * 60)
    assert check.verdict is Verdict.UNKNOWN
    assert "to judge growth" in check.evidence


@pytest.mark.parametrize(
    ("counts", "expected"),
    [
        ({1: 10}, Verdict.OK),
        ({1: 10, 2: 10}, Verdict.OK),
        ({}, Verdict.FAILED),
        ({1: 9}, Verdict.FAILED),
        ({1: 20}, Verdict.FAILED),
        ({1: 10, 2: 5}, Verdict.FAILED),
        ({1: 10, 2: 20}, Verdict.FAILED),
        ({1: 10, 3: 10}, Verdict.FAILED),
    ],
)
def test_an_acknowledged_append_is_stored_once_and_an_interrupted_one_at_most_once(counts, expected):
    history = [
        Operation(1, "append", True, {}, 0, 1, job_id="a"),
        Operation(2, "append", True, {}, 1, 2, job_id="b", error="the driver died"),
    ]
    stored = [number for number, count in counts.items() for _ in range(count)]
    assert rows.appends(history, stored).verdict is expected


@pytest.mark.parametrize(
    ("times", "stored", "excused", "expected"),
    [
        ((0, 10, 20), "abc", "died", Verdict.OK),
        ((0, 10, 20), "ab", "died", Verdict.OK),
        ((0, 10, 20), "abc", NO_ERROR, Verdict.FAILED),
        ((0, 10, 20), "ac", "died", Verdict.FAILED),
        ((0, 10, 20), "abcc", "died", Verdict.FAILED),
        ((0, 10, 20), "abx", "died", Verdict.FAILED),
        ((0, 10, 30), "abc", "died", Verdict.FAILED),
        ((0, 10, 10), "abc", "died", Verdict.FAILED),
    ],
)
def test_each_scheduled_time_has_one_run_and_each_finished_run_one_row(times, stored, excused, expected):
    a, b, c = times
    runs = [rows.Run("a", a, "FINISHED"), rows.Run("b", b, "FINISHED"), rows.Run("c", c, "ERROR", "it died")]
    assert rows.scheduled_runs(runs, list(stored), excused).verdict is expected


def request(number, kind, begun, found=None, **more):
    """A request that takes one second. `found` holds the rows of its result."""
    return Operation(number, kind, True, {}, begun, begun + 1, f"job{number}", {"rows": found}, **more)


APPENDS = [request(1, rows.APPEND, 0), request(2, rows.APPEND, 10)]


def values_of(*numbers):
    return [number for number in numbers for _ in range(rows.APPEND_ROWS)]


@pytest.mark.parametrize("kind", rows.QUERIES)
@pytest.mark.parametrize(
    ("begun", "found", "finding"),
    [
        (5, [[1, 10]], None),
        (10.5, [[1, 10]], None),
        (10.5, [[1, 10], [2, 10]], None),
        (12, [[1, 10]], "on s2 is stale"),
        (12, [[2, 10]], "on s2 is stale"),
        (12, [[1, 10], [2, 20]], "saw 20 rows of append 2"),
        (12, [[1, 10], [2, 9]], "saw 9 rows of append 2"),
        (12, [[1, 10], [2, 10], [2, 10]], "more than once"),
        (5, [[1, 10], [2, 10]], "which no client had sent yet"),
    ],
)
def test_a_query_sees_each_acknowledged_append_whole_and_once(kind, begun, found, finding):
    check = rows.freshness([*APPENDS, request(3, kind, begun, found, replica="s2")], values_of(1, 2))
    assert check.verdict is (Verdict.FAILED if finding else Verdict.OK)
    assert (finding or "") in check.evidence


def test_a_query_must_not_lack_an_unacknowledged_append_that_an_earlier_query_saw():
    history = [
        request(1, rows.APPEND, 0, error="the driver died"),
        request(2, rows.TABLE_QUERY, 2, [[1, 10]]),
        request(3, rows.VIEW_QUERY, 4, []),
    ]
    assert rows.freshness(history, values_of(1)).verdict is Verdict.FAILED
    assert rows.freshness(history[::2], values_of(1)).verdict is Verdict.OK


@pytest.mark.parametrize(("found", "expected"), [([[rows.WINDOW, 10]], Verdict.OK), ([], Verdict.FAILED)])
def test_a_query_may_omit_only_the_appends_before_its_window(found, expected):
    numbers = rows.WINDOW - 1, rows.WINDOW
    history = [request(number, rows.APPEND, 2 * number) for number in numbers]
    history.append(request(2 * rows.WINDOW, rows.TABLE_QUERY, 4 * rows.WINDOW, found))
    assert rows.freshness(history, values_of(*numbers)).verdict is expected


@pytest.mark.parametrize(
    ("replicas", "expected"),
    [(("s2", "s2"), Verdict.OK), (("s2", None), Verdict.FAILED), ((None, "s2"), Verdict.FAILED)],
)
def test_a_replica_must_answer_queries_of_the_table_and_of_the_view(replicas, expected):
    history = [request(1, kind, 0, [], replica=one) for kind, one in zip(rows.QUERIES, replicas, strict=True)]
    assert rows.replica(history).verdict is expected


@pytest.mark.parametrize("wrong", [[[1, 10]], [[1, 10], [2, 20]], [[1, 10], [2, 10], [2, 10]]])
def test_a_view_equals_its_definition_and_the_table(wrong):
    right, stored = [[2, 10], [1, 10]], values_of(1, 2)
    assert rows.view(right, right[::-1], stored).verdict is Verdict.OK
    for found, defined in ((wrong, right), (right, wrong), (wrong, wrong)):
        assert rows.view(found, defined, stored).verdict is Verdict.FAILED


@pytest.mark.parametrize(
    ("stored", "expected"),
    [
        ((1,), Verdict.OK),
        ((1, 2), Verdict.OK),
        ((2,), Verdict.FAILED),
        ((1, 1), Verdict.FAILED),
        ((1, 2, 2), Verdict.FAILED),
        ((1, 2, 3), Verdict.FAILED),
    ],
)
def test_a_backup_has_the_appends_before_it_and_may_have_those_during_it(stored, expected):
    history = rows.as_of([*APPENDS, request(3, rows.APPEND, 20)], began=5, ended=15)
    assert rows.appends(history, values_of(*stored)).verdict is expected


@pytest.mark.parametrize(
    ("states", "expected"),
    [({"job2": "FINISHED"}, Verdict.OK), ({"job2": "ERROR"}, Verdict.FAILED), ({}, Verdict.FAILED)],
)
def test_a_backup_has_the_acknowledged_jobs_that_were_too_recent_for_the_cleanup(states, expected):
    history = [request(1, "query", 0), request(2, "query", 900), request(3, "query", 1001)]
    assert rows.restored_jobs(rows.as_of(history, 1000, 1010), 1000, states).verdict is expected


@pytest.mark.parametrize(
    ("stored", "expected"),
    [
        ("ab", Verdict.OK),
        ("abx", Verdict.OK),
        ("ax", Verdict.FAILED),
        ("abb", Verdict.FAILED),
        ("abxx", Verdict.FAILED),
    ],
)
def test_a_backup_has_one_row_of_each_run_that_had_finished(stored, expected):
    assert rows.restored_runs({"a", "b"}, list(stored)).verdict is expected


@pytest.mark.parametrize(("stored", "expected"), [(200, Verdict.OK), (100, Verdict.FAILED)])
def test_a_backup_has_the_rows_of_the_stream_that_were_seen_before_it(stored, expected):
    history = [request(1, READER, 0, [[200]]), request(2, READER, 6, [[300]])]
    assert rows.restored_stream(rows.as_of(history, 5, 15), stored).verdict is expected


@pytest.mark.parametrize(
    ("closed", "minutes", "expected"),
    [(2000, 45, Verdict.OK), (1999, 45, Verdict.FAILED), (10, 4, Verdict.OK)],
)
def test_a_full_length_run_needs_two_thousand_successful_sessions(closed, minutes, expected):
    history = [request(1, "JDBC", 0)] * closed + [request(2, "JDBC", 0, error="refused")]
    assert sessions.count(history, minutes * 60).verdict is expected


@pytest.mark.parametrize(("fault", "expected"), [((10.5, 20), Verdict.OK), ((12, 20), Verdict.FAILED)])
def test_a_session_may_fail_only_during_a_fault(fault, expected):
    history = [request(1, "JDBC", 0), request(2, "JDBC", 10, error="refused")]
    assert sessions.answers(history, [fault]).verdict is expected

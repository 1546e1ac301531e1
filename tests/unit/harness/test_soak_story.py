"""The soak test's expected tables, and its verdicts on the team's tables and dashboard."""

from datetime import UTC, date, datetime

import pyarrow.parquet
import pytest

from checkpoint.stores.local import LocalFiles
from jobserver.drills.checker import Operation
from jobserver.model.drills import Verdict
from tests.soak.kills import DATABASE, STORE, Kills
from tests.soak.story import erasure, oracle
from tests.soak.story.team import MERGE
from tests.soak.story.visitors import PROBE, Visit

EXPIRED, TODAY = date(2026, 12, 1), date(2027, 1, 3)
NOON = datetime(2027, 1, 3, 12, tzinfo=UTC)


def test_expired_rows_count_only_in_the_history_and_erased_ones_nowhere():
    visits = [
        Visit(n, user, "/it's", None, day, 10, None, NOON)
        for n, (user, day) in enumerate([("a", EXPIRED), ("b", EXPIRED), ("a", TODAY), ("b", TODAY)])
    ]
    changes = [
        "create table refunds (id int)",
        "create table pages (path string, team string, revision int)",
        *(MERGE.format(path="/it~s", team=team) for team in (1, 2)),
        "alter table pages add column public boolean default true",
        "delete from requests where visitor = 'a'",
    ]
    tables = oracle.expected(visits, changes, date(2027, 1, 1))
    assert tables["requests"] == [(3, "b", "/it's", None, TODAY, 10, NOON, None)]
    assert tables["pages"] == [("/it's", "team2", 2, True)]
    assert tables["marts.revenue"] == [("team2", 10)]
    assert sorted(tables["marts.days"]) == [(EXPIRED, 1, 10), (TODAY, 1, 10)]


@pytest.mark.parametrize(
    ("amounts", "verdict"),
    [([2, 1], Verdict.OK), ([1], Verdict.FAILED), ([1, 2, 2], Verdict.FAILED), ([1, 3], Verdict.FAILED)],
)
def test_a_lost_repeated_or_changed_row_fails(amounts, verdict):
    found = [["2027-01-03", amount] for amount in amounts]
    assert oracle.compare("table", found, [(TODAY, 1), (TODAY, 2)]).verdict is verdict


@pytest.mark.parametrize(
    ("time", "verdict"), [("2027-01-03T13:00:00+01:00", Verdict.OK), ("2027-01-03T12:00:01Z", Verdict.FAILED)]
)
def test_times_are_compared_as_instants(time, verdict):
    assert oracle.compare("table", [[time, "true", "null"]], [(NOON, True, None)]).verdict is verdict


@pytest.mark.parametrize(
    ("second", "verdict"),
    [
        ([3, 70], Verdict.OK),
        ([2, 30], Verdict.UNKNOWN),
        ([1, 10], Verdict.FAILED),
        ([2, 50], Verdict.FAILED),
        ([3, 50], Verdict.FAILED),
        ([None, None], Verdict.FAILED),
    ],
)
def test_a_dashboard_must_advance_without_gaps_or_repeats(second, verdict):
    visits = [Visit(n, None, PROBE, None, TODAY, 0, None) for n in (10, 20, 40)]
    reads = [Operation(0, "JDBC", True, {}, 0, 1, "job", {"rows": [row]}) for row in ([2, 30], second)]
    assert oracle.dashboard("dashboard", reads, visits, {20: -1, 40: 0.5}).verdict is verdict
    assert oracle.dashboard("dashboard", reads, visits, {40: -1}).verdict is Verdict.FAILED


@pytest.mark.parametrize(
    ("seen", "verdict"),
    [
        ([1, 2, 8], Verdict.OK),
        ([1, 2, 8, 16], Verdict.OK),
        ([1, 2, 16], Verdict.FAILED),
        ([1, 2, 4, 16], Verdict.FAILED),
        ([1, 8, 16], Verdict.FAILED),
        ([1, 2, 8, 8], Verdict.FAILED),
    ],
)
def test_a_dashboard_may_lack_only_the_end_of_a_rotated_file_that_nobody_has_seen(seen, verdict):
    visits = [Visit(n, None, PROBE, None, TODAY, 0, None) for n in (1, 2, 4, 8, 16)]
    rows = [2, 3], [len(seen), sum(seen)]
    reads = [Operation(0, "JDBC", True, {}, at, at, "job", {"rows": [row]}) for at, row in enumerate(rows)]
    assert oracle.dashboard("dashboard", reads, visits, {}, [0, 5]).verdict is verdict
    assert oracle.dashboard("dashboard", reads, visits, {4: 0.5}, [0, 5]).verdict is Verdict.FAILED
    assert oracle.dashboard("dashboard", reads, visits, {}, [0]).verdict is Verdict.FAILED


@pytest.mark.parametrize(
    ("erased", "remaining", "verdict"),
    [
        (["user1"], "user10", Verdict.OK),
        (["user1", "user2"], "user10", Verdict.FAILED),
        (["user1"], "user3", Verdict.UNKNOWN),
        ([], "user10", Verdict.UNKNOWN),
    ],
)
def test_an_erased_user_is_found_in_any_column_of_any_parquet_file(tmp_path, erased, remaining, verdict):
    (folder := tmp_path / "context" / "_temporary").mkdir(parents=True)
    pyarrow.parquet.write_table(pyarrow.table({"a": ["user10"], "b": [["user2"]]}), folder / "0.parquet")
    (folder / "incomplete.parquet").write_bytes(b"")
    assert erasure.check(LocalFiles(tmp_path), erased, remaining).verdict is verdict


def test_an_erased_user_is_found_in_an_index(tmp_path):
    (tmp_path / "context").mkdir()
    (tmp_path / "context" / "_index-1-0").write_text('{"bounds":{"visitor":["user0","user9",0,0]}}')
    assert erasure.check(LocalFiles(tmp_path), ["user0"], "user9").verdict is Verdict.FAILED


@pytest.mark.parametrize(
    ("kind", "error", "begun", "is_excused"),
    [
        (STORE, "no response from HDFS", 19, True),
        (STORE, "no response from HDFS", 21, False),
        (STORE, "division by zero in hdfs://host/file", 19, False),
        (STORE, "a file in HDFS has a wrong checksum", 19, False),
        (DATABASE, "no response from HDFS", 19, False),
        (DATABASE, "the database is unavailable", 19, True),
    ],
)
def test_a_killed_dependency_excuses_only_errors_that_name_it_during_its_outage(
    kind, error, begun, is_excused
):
    kills = Kills([(kind, 10, 20)])
    assert kills.excuse(error, begun, 30) is is_excused
    assert kills.excuse(error, begun, 30, is_query=True) is (is_excused and kind == STORE)

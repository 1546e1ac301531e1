"""The checker of the replica workload. Its reference is the definition: a search for a valid order of the operations."""

from __future__ import annotations

import itertools
from dataclasses import replace
from random import Random
from types import SimpleNamespace

import pytest

from jobserver.drills.checker import JobSeen, Operation
from jobserver.drills.linearizability import Append, Read, violations
from jobserver.drills.replica_workload import APPEND, INSERT, TABLE_QUERY, VIEW_QUERY, AppendLog
from jobserver.model.drills import Verdict

APPENDS = {1: Append(0, 1), 2: Append(2, 10), 3: Append(2)}


@pytest.mark.parametrize(
    ("reads", "violation"),
    [
        ([Read("q", 11, 12, [1])], "q is stale: it lacks row 2, acknowledged before it began"),
        ([Read("q", 0, 1, [1, 2])], "q saw row 2, which no client had sent yet"),
        ([Read("q", 3, 4, [1, 7])], "q saw row 7, which no client had sent yet"),
        ([Read("q", 3, 4, [1, 1])], "q saw row 1 more than once"),
        ([Read("q", 0, 4, [2])], "q lacks row 1, but saw a row that was sent after that was acknowledged"),
        ([Read("p", 3, 4, [1, 3]), Read("q", 5, 6, [1])], "q lacks row 3, which p had seen before it began"),
        (
            [Read("p", 3, 6, [1, 2]), Read("q", 3, 6, [1, 3])],
            "p and q saw different histories: only the first has row 2, and only the second has row 3",
        ),
    ],
)
def test_each_kind_of_violation_is_described(reads, violation):
    assert violations(APPENDS, reads) == [violation]


def has_valid_order(appends, reads):
    """An append without an acknowledgment may come last, which is the same as never."""
    spans = {row: (one.began, one.acknowledged) for row, one in appends.items()}
    spans |= {read: (read.began, read.ended) for read in reads}
    return any(
        all(spans[later][1] >= spans[earlier][0] for earlier, later in itertools.combinations(order, 2))
        and all(set(read.rows) == appends.keys() & set(order[: order.index(read)]) for read in reads)
        for order in itertools.permutations(spans)
    )


def test_the_rules_agree_with_a_search_of_all_orders():
    random, valid = Random(1), 0

    def span():
        return sorted((random.random(), random.random()))

    for _ in range(1500):
        count = random.choice((2, 3))
        appends = {row: Append(*span()[: random.choice((1, 2, 2))]) for row in range(count)}
        reads = [
            Read(f"q{number}", *span(), tuple(row for row in appends if random.random() < 0.6))
            for number in range(5 - count)
        ]
        expected = has_valid_order(appends, reads)
        assert (not violations(appends, reads)) == expected, (appends, reads)
        valid += expected
    assert 150 < valid < 1350


def log_with(*final_reads):
    results = iter(final_reads)
    return AppendLog(SimpleNamespace(run=lambda function: JobSeen("j", "FINISHED", next(results))))


def append(number, error=None, attempt=1):
    return Operation(
        number, APPEND, True, {}, -100 + number, -99.5 + number, "job", {"attempt": attempt}, error
    )


def query(number, rows, kind=TABLE_QUERY, replica="s2", truncated=False):
    result = {"rows": rows, "truncated": truncated}
    return Operation(number, kind, True, {}, -100 + number, -99.5 + number, "job", result, replica=replica)


def test_the_scorecard_counts_the_queries_that_replicas_answered():
    history = [append(1), append(2, "500 unavailable"), query(3, [[101, 1]], replica=None)]
    history += [query(4, [[101, 1]]), query(5, [[101, 1], [201, 1]], VIEW_QUERY)]
    assert [(check.verdict, check.evidence) for check in log_with([101, 201]).check(history)] == [
        (Verdict.OK, "2 appends and 3 queries are linearizable"),
        (Verdict.OK, "replicas answered 2 of 3 queries, including 1 on the view"),
    ]


def test_the_drill_fails_if_no_replica_answered():
    _, replicas = log_with([]).check([query(1, [], replica=None)])
    assert (replicas.verdict, replicas.evidence) == (Verdict.FAILED, "no replica answered any of 1 queries")


def test_a_row_that_the_view_counts_twice_fails_the_drill():
    check, _ = log_with([101]).check([append(1), query(2, [[101, 2]], VIEW_QUERY)])
    assert check.evidence == "view query 2 on replica s2 saw row 101 more than once"


def test_a_row_that_only_a_replica_saw_fails_the_drill():
    check, _ = log_with([]).check([append(1, "500 unavailable"), query(2, [[101, 1]])])
    assert (
        check.evidence
        == "the final read j lacks row 101, which table query 2 on replica s2 had seen before it began"
    )


def test_a_truncated_result_is_inconclusive():
    check, _ = log_with([101]).check([append(1), query(2, [], truncated=True)])
    assert check.verdict is Verdict.UNKNOWN


def test_the_loss_of_a_row_from_an_earlier_drill_fails_the_drill():
    log = log_with([101], [301])
    assert log.check([append(1), query(2, [[101, 1]])])[0].verdict is Verdict.OK
    check, _ = log.check([append(3), query(4, [[301, 1]])])
    assert (check.verdict, "lacks row 101" in check.evidence) == (Verdict.FAILED, True)


def test_an_earlier_attempt_may_have_stored_its_row_but_the_last_one_must():
    history = [append(1, attempt=2)]
    verdicts = [log_with(rows).check(history)[0].verdict for rows in ([102], [101, 102], [101], [102, 103])]
    assert verdicts == [Verdict.OK, Verdict.OK, Verdict.FAILED, Verdict.FAILED]


def test_an_insert_must_be_stored_exactly_once():
    history = [replace(append(1), kind=INSERT, result={"rows": []})]
    verdicts = [log_with(rows).check(history)[0].verdict for rows in ([101], [], [101, 101])]
    assert verdicts == [Verdict.OK, Verdict.FAILED, Verdict.FAILED]

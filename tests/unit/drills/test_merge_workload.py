"""The check of the merge workload accepts exactly the tables in which each transfer took effect once."""

from collections import Counter

import pytest

from jobserver.drills.checker import Operation
from jobserver.drills.jobs import ACCOUNTS, BALANCE
from jobserver.drills.merge_workload import TRANSFER, changes_of, transfers
from jobserver.model.drills import Verdict

SENT = [Operation(1, TRANSFER, True, {}, 0, 1, job_id="acknowledged"), Operation(2, TRANSFER, True, {}, 0, 1)]


def after(*numbers):
    rows = Counter(dict.fromkeys(range(ACCOUNTS), BALANCE))
    for number in numbers:
        rows.update(dict(changes_of(number)))
    return list(rows.items())


@pytest.mark.parametrize("rows", [after(1), after(1, 2)])
def test_a_transfer_without_a_response_may_or_may_not_be_applied(rows):
    assert transfers(SENT, rows).verdict is Verdict.OK


@pytest.mark.parametrize(
    "rows", [after(2), after(1, 1), after(1, 2, 2), after(1, 3), [*after(), (-1, 1)], [*after(1), (-1, 1)]]
)
def test_a_lost_repeated_unsent_or_partial_transfer_fails(rows):
    assert transfers(SENT, rows).verdict is Verdict.FAILED

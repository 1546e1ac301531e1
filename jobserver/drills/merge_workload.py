"""The merge workload: clients that move amounts between accounts with concurrent MERGE statements, and one that reads the total.

Each statement also counts its own executions, in a row whose ID is the negated request number. The check `transfers` fails if a
transfer of this or an earlier drill is lost or was applied twice, or if a balance is wrong. A wrong total fails `answers`.
"""

from __future__ import annotations

from collections.abc import Sequence
from random import Random

from jobserver.drills.checker import Operation, judged
from jobserver.drills.context import ATTEMPTS, Context
from jobserver.drills.jobs import ACCOUNTS, BALANCE
from jobserver.drills.workload import Task
from jobserver.model.drills import Check
from jobserver.model.errors import ContextInitFailed

TRANSFER, TOTAL = "transfer", "total"
WRITERS = 2
_TOTAL_QUERY = "select count(*), sum(balance) from drill_accounts where id >= 0"
_MERGE = (
    "merge into drill_accounts a using (select * from values {rows} as v(id, balance)) c on a.id = c.id "
    "when matched then update set balance = a.balance + c.balance when not matched then insert *"
)


class Accounts:
    """The table `drill_accounts` of one context. Methods raise the errors of `Cluster`."""

    def __init__(self, context: Context) -> None:
        self._context = context
        self._sent: list[Operation] = []

    def create(self) -> None:
        """Raises ContextInitFailed."""
        if (created := self._context.run("create_accounts")).status != "FINISHED":
            raise ContextInitFailed(f"the drill's accounts could not be created: {created.result}")

    def tasks(self) -> list[Task]:
        """The clients of one drill. They leave `onFailover` at its default."""
        query = {"context": self._context.name, "maxAttempts": ATTEMPTS}
        writer = Task(TRANSFER, query, lambda number: {"sql": _statement(number)}, lambda _: {"rows": []})
        total = {"rows": [[ACCOUNTS, ACCOUNTS * BALANCE]]}
        return [*[writer] * WRITERS, Task(TOTAL, query, lambda _: {"sql": _TOTAL_QUERY}, lambda _: total)]

    def check(self, history: Sequence[Operation]) -> list[Check]:
        """Reads the table after the drill that has this history."""
        self._sent += [one for one in history if one.kind == TRANSFER]
        if (job := self._context.run("read_accounts")).status != "FINISHED":
            return [judged("transfers", "", [f"the accounts cannot be read: {job.result}"])]
        return [transfers(self._sent, job.result)]


def changes_of(number: int) -> list[tuple[int, int]]:
    """The ID of each row that a request changes, and the amount that it adds."""
    random = Random(number)
    (payer, payee), amount = random.sample(range(ACCOUNTS), 2), random.randint(1, 100)
    return [(payer, -amount), (payee, amount), (-number, 1)]


def _statement(number: int) -> str:
    return _MERGE.format(rows=", ".join(map(str, changes_of(number))))


def transfers(sent: Sequence[Operation], rows: Sequence[Sequence[int]]) -> Check:
    """Compares the table's rows with all transfers that were ever sent. An unacknowledged one may or may not be applied."""
    found, expected = {row[0]: row[1] for row in rows}, dict.fromkeys(range(ACCOUNTS), BALANCE)
    applied = [one for one in sent if one.acknowledged or -one.number in found]
    for one in applied:
        for key, amount in changes_of(one.number):
            expected[key] = expected.get(key, 0) + amount
    failed = [
        f"transfer {-key} was applied {found.get(key, 0)} times"
        if key < 0
        else f"account {key} has {found.get(key)} instead of {expected.get(key)}"
        for key in sorted(found.keys() | expected.keys())
        if found.get(key) != expected.get(key)
    ]
    if len(rows) > len(found):
        failed.append(f"{len(rows) - len(found)} rows are duplicates")
    return judged("transfers", f"all {len(applied)} transfers were applied exactly once", failed)

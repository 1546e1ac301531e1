"""Changes to an unfinished job that leave its state and attempt as they are. Statements only."""

from __future__ import annotations

from datetime import datetime

from sqlalchemy import bindparam, update

from jobserver.model import Fence, JobState
from jobserver.store.engine.change import Change, Step, changed_one
from jobserver.store.engine.statement import Statement
from jobserver.store.guards import among, fence_values, fenced
from jobserver.store.insertions import TURN
from jobserver.store.rows import micros
from jobserver.store.tables import jobs

_OWN_JOB = update(jobs).where(jobs.c.id == bindparam("job"), fenced(jobs.c.context_id))
CLAIM_SLOT = Statement(
    _OWN_JOB.where(among(jobs.c.state, {JobState.QUEUED})).values(changed_at=bindparam("at"))
)


def claim_slot(fence: Fence, job_id: str, at: datetime) -> Change[bool]:
    """Records that a queued job waits only for its team's limit, by moving `changed_at` past `submitted_at`.

    `quotas.room_to_run` reads these claims.
    """
    return _change(CLAIM_SLOT, fence, job=job_id, at=micros(at))


def _change(statement: Statement, fence: Fence, **values: object) -> Change[bool]:
    parameters = {"this_context": fence.context_id, **fence_values(fence), **values}
    return Change((Step(statement, parameters, turn=(TURN,)),), changed_one)

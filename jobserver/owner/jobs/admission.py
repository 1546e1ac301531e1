"""Decides which waiting job of a context starts next. Pure.

At most `max_jobs` jobs run at once. A free slot goes to the user with the fewest running jobs, and ties go to the user who has
waited longest. Each user's jobs start by priority, then by arrival. Jobs whose team is at its limit are skipped.

After `isolate`, jobs suspected of crashing the driver run first and one at a time, so that another crash affects no other job.
After `admit_others`, only the prime suspects (see `suspects.py`) must still wait for other suspects.
"""

from __future__ import annotations

import heapq
from collections import Counter
from collections.abc import Callable, Iterable
from dataclasses import dataclass, field
from itertools import count
from typing import NamedTuple

TeamHasRoom = Callable[[str, int], bool]
"""Takes a team and the number of its running jobs in the context, and returns whether the team may start another job."""


class Submitter(NamedTuple):
    """The user who submitted a job, and the team whose limits apply to the job."""

    user: str = ""
    team: str | None = None


_NOBODY = Submitter()


@dataclass(frozen=True, slots=True, order=True)
class _Entry:
    """A waiting or running job. Entries are ordered by priority (high first), then by arrival."""

    rank: tuple[int, int]
    job_id: str = field(compare=False)
    by: Submitter = field(compare=False)


class Admission:
    """The slots and the queue of one owned context. `running` contains the IDs of the jobs that have a slot."""

    def __init__(self, max_jobs: int, team_has_room: TeamHasRoom = lambda team, running: True) -> None:
        self.max_jobs = max_jobs
        self.running: set[str] = set()
        self.lent = 0
        """The number of slots that unrecorded queries are using."""
        self._team_has_room = team_has_room
        self._entries: dict[str, _Entry] = {}
        # One heap per submitter. The top entry is always a waiting job. Other entries may be stale, and are dropped lazily.
        self._queues: dict[Submitter, list[_Entry]] = {}
        self._slots_of_user: Counter[str] = Counter()
        self._slots_of_team: Counter[str | None] = Counter()
        self._jobs_of_user: Counter[str] = Counter()
        self._waiting_since: dict[str, int] = {}
        self._ticks = count()
        self._suspects: list[str] = []
        self._prime_suspects: frozenset[str] = frozenset()
        self._alone = False
        # Running streams that are no longer suspects. The next suspect does not wait for them, because they never end.
        self._cleared: set[str] = set()
        # Queued crash suspects that must not start yet. Their entries in `_queues` count as stale.
        self._held: set[str] = set()

    def arrive(self, job_id: str, *, priority: int = 0, by: Submitter = _NOBODY) -> None:
        """Queues a job, unless it is already queued or running."""
        if job_id not in self._entries:
            heapq.heappush(self._queues.setdefault(by, []), self._add(job_id, priority, by))

    def attach(self, job_id: str, *, by: Submitter = _NOBODY) -> None:
        """Assigns a slot to a job whose attempt has already started."""
        if job_id not in self.running:
            self._occupy(self._entries.get(job_id) or self._add(job_id, 0, by))

    def admit(self, job_id: str, by: Submitter = _NOBODY) -> bool:
        """Gives a new job a free slot, unless a waiting job could use that slot. Returns whether the new job got a slot."""
        if job_id in self._entries or not self._free() or not self._has_room(by) or self._first() is not None:
            return False
        self.attach(job_id, by=by)
        return True

    def next(self) -> str | None:
        """Assigns a slot to the next job, which holds it until `release` or `requeue`. Returns the job's ID, or None."""
        if self.isolating:
            free = self.running <= self._cleared and not self.is_full
            chosen = self._entries[self._suspects[0]] if free else None
        else:
            chosen = self._first() if self._free() else None
        if chosen is None:
            return None
        self._occupy(chosen)
        return chosen.job_id

    def next_beyond_limit(self, is_eligible: Callable[[str], bool]) -> str | None:
        """Like `next`, but ignores `max_jobs`, and considers only the jobs whose ID `is_eligible` accepts."""
        entries = [
            entry
            for job_id, entry in self._entries.items()
            if job_id not in self.running
            and not self.holds_back(job_id)
            and is_eligible(job_id)
            and self._has_room(entry.by)
        ]
        if (chosen := min(entries, key=self._place, default=None)) is None:
            return None
        self._occupy(chosen)
        return chosen.job_id

    def isolate(self, suspects: Iterable[str], prime_suspects: frozenset[str] = frozenset()) -> None:
        """Makes the jobs in `suspects` run one at a time, in the given order, before all others. An empty list ends isolation."""
        known = [job_id for job_id in suspects if job_id in self._entries]
        # if an earlier owner has already started one of the prime suspects, move that job to the front
        self._suspects = sorted(
            known, key=lambda job_id: not (job_id in prime_suspects and job_id in self.running)
        )
        self._prime_suspects, self._alone = prime_suspects, True
        self._cleared.difference_update(known)
        self._hold_prime_suspects()

    def admit_others(self) -> None:
        """Lets other jobs run alongside the crash suspects. A prime suspect (see `suspects.py`) still waits for earlier ones."""
        self._alone = False
        self._hold_prime_suspects()

    def clear_suspect(self, job_id: str) -> None:
        """Stops treating a job as a crash suspect, so that no other job waits for it."""
        if job_id in self._suspects:
            self._suspects.remove(job_id)
            self._cleared |= self.running & {job_id}
            self._hold_prime_suspects()

    def holds_back(self, job_id: str) -> bool:
        """Whether a waiting job cannot start because jobs suspected of crashing the driver are being isolated."""
        return self.isolating or job_id in self._held

    @property
    def is_full(self) -> bool:
        return len(self.running) + self.lent >= self.max_jobs

    @property
    def isolating(self) -> bool:
        """Whether all other jobs are blocked so that a job suspected of crashing the driver can run alone."""
        return self._alone and bool(self._suspects)

    def requeue(self, job_id: str) -> None:
        """Frees the slot of a job that could not start, and puts the job back at its old position in the queue."""
        if job_id in self.running:
            entry = self._entries[job_id]
            self._vacate(entry)
            heapq.heappush(self._queues.setdefault(entry.by, []), entry)

    def release(self, job_id: str) -> None:
        """Frees the job's slot, or takes it out of the queue."""
        entry = self._entries.pop(job_id, None)
        if entry is None:
            return
        self.clear_suspect(job_id)
        user = entry.by.user
        if job_id in self.running:
            self._vacate(entry)
            self._waiting_since[user] = next(self._ticks)
        self._drop_obsolete(entry.by)
        self._jobs_of_user[user] -= 1
        if not self._jobs_of_user[user]:
            del self._jobs_of_user[user], self._waiting_since[user], self._slots_of_user[user]

    @property
    def waiting(self) -> int:
        return len(self._entries) - len(self.running)

    def is_waiting(self, job_id: str) -> bool:
        return job_id in self._entries and job_id not in self.running

    def slots_of(self, team: str) -> int:
        return self._slots_of_team[team]

    def has_waiting(self, team: str) -> bool:
        return any(by.team == team for by in self._queues)

    def _add(self, job_id: str, priority: int, by: Submitter) -> _Entry:
        tick = next(self._ticks)
        entry = self._entries[job_id] = _Entry((-priority, tick), job_id, by)
        self._jobs_of_user[by.user] += 1
        self._waiting_since.setdefault(by.user, tick)
        return entry

    def _hold_prime_suspects(self) -> None:
        before = self._held
        self._held = (
            set()
            if self._alone
            else set(self._prime_suspects.intersection(self._suspects[1:]) - self.running)
        )
        for job_id in sorted(before - self._held):
            if entry := self._entries.get(job_id):
                heapq.heappush(self._queues.setdefault(entry.by, []), entry)
        for job_id in self._held:
            self._drop_obsolete(self._entries[job_id].by)

    def _first(self) -> _Entry | None:
        heads = [queue[0] for by, queue in self._queues.items() if self._has_room(by)]
        return min(heads, key=self._place, default=None)

    def _place(self, entry: _Entry) -> tuple[int, int, tuple[int, int]]:
        return self._slots_of_user[entry.by.user], self._waiting_since[entry.by.user], entry.rank

    def _has_room(self, by: Submitter) -> bool:
        return by.team is None or self._team_has_room(by.team, self._slots_of_team[by.team])

    def _free(self) -> bool:
        return not self.isolating and not self.is_full

    def _occupy(self, entry: _Entry) -> None:
        self.running.add(entry.job_id)
        self._slots_of_user[entry.by.user] += 1
        self._slots_of_team[entry.by.team] += 1
        self._drop_obsolete(entry.by)

    def _vacate(self, entry: _Entry) -> None:
        self.running.remove(entry.job_id)
        self._cleared.discard(entry.job_id)
        self._slots_of_user[entry.by.user] -= 1
        self._slots_of_team[entry.by.team] -= 1

    def _drop_obsolete(self, by: Submitter) -> None:
        queue = self._queues.get(by, [])
        while queue and (
            self._entries.get(queue[0].job_id) is not queue[0]
            or queue[0].job_id in self.running
            or queue[0].job_id in self._held
        ):
            heapq.heappop(queue)
        if not queue:
            self._queues.pop(by, None)

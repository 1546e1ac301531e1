"""Decides whose turn it is among the cells of each session: one at a time, the lowest number first. Pure.

Only a cell whose turn it is stands in the context's queue. The others take no slot and hold up no other job.
"""

from __future__ import annotations


class Turns:
    """The unfinished cells of one context."""

    def __init__(self) -> None:
        self._session_of: dict[str, str] = {}
        self._waiting: dict[str, dict[str, int]] = {}  # numbers by job, by session
        self._current: dict[str, str] = {}  # the job whose turn it is, by session

    def arrive(self, job_id: str, session: str, number: int) -> None:
        """Lets a cell wait for its turn, unless it is known."""
        if job_id not in self._session_of:
            self._session_of[job_id] = session
            self._waiting.setdefault(session, {})[job_id] = number

    def attach(self, job_id: str, session: str) -> None:
        """Gives the turn to a cell that runs already, in an adopted driver."""
        self._session_of[job_id] = session
        self._current[session] = job_id

    def due(self) -> list[str]:
        """The cells whose turn begins now. It lasts until `release`."""
        begun = []
        for session in [one for one in self._waiting if one not in self._current]:
            numbers = self._waiting[session]
            job_id = self._current[session] = min(numbers, key=numbers.__getitem__)
            self._leave(job_id, session)
            begun.append(job_id)
        return begun

    def release(self, job_id: str) -> None:
        """Forgets a cell that has ended. Other jobs are ignored."""
        session = self._session_of.pop(job_id, None)
        if session is not None and self._current.get(session) == job_id:
            del self._current[session]
        elif session is not None:
            self._leave(job_id, session)

    def holds_back(self, job_id: str) -> bool:
        """Whether this is a cell whose turn has not come."""
        return job_id in self._waiting.get(self._session_of.get(job_id, ""), {})

    @property
    def waiting(self) -> int:
        """Cells whose turn has not come."""
        return len(self._session_of) - len(self._current)

    def _leave(self, job_id: str, session: str) -> None:
        numbers = self._waiting.get(session, {})
        numbers.pop(job_id, None)
        if not numbers:
            self._waiting.pop(session, None)

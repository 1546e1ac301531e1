"""The answers that a driver keeps, and the runs that are making one. Knows nothing of Spark. Thread-safe.

An answer is found only with the very versions that it was made from. So an update needs to tell nobody: whoever asks after it
comes with another version.
"""

from __future__ import annotations

import sys
import threading
from collections import OrderedDict
from collections.abc import Callable
from dataclasses import dataclass, field
from itertools import chain
from typing import Any

from jobserver.driver.threads.jobthreads import RunningAttempt
from jobserver.job_process.frames import Columns, Produced
from jobserver.model import ResultFormat, SqlQuery
from jobserver.model.reuse import RECALLED

SHARE = 8
"""One answer may take an eighth of the memory, so that it cannot push out all others."""
OVERHEAD = 512
"""Bytes that are counted for an answer besides its rows and its query."""
LOOK = 0.05
"""Seconds after which a waiting job looks whether it was killed, or the job that it waits for."""


@dataclass(frozen=True, slots=True)
class Question:
    """All that an answer depends on. `versions`: `Held.serial` of each named DataFrame that the text mentions."""

    query: SqlQuery
    form: ResultFormat
    versions: frozenset[int]


@dataclass(slots=True)
class _Answer:
    """`rows`: JSON, or the bytes of another format, which `shown` then describes."""

    question: Question
    rows: str | bytes
    shown: str = ""
    size: int = field(init=False)

    def __post_init__(self) -> None:
        query = self.question.query
        self.size = OVERHEAD + sum(map(sys.getsizeof, (self.rows, self.shown, query.text, query.args)))

    def produced(self) -> Produced:
        if isinstance(self.rows, str):
            return self.rows
        return Columns(self.question.form, iter([self.rows]), lambda: self.shown)


@dataclass(slots=True, eq=False)
class _Run:
    """An attempt that makes an answer for all who ask meanwhile. It ends without one if it fails, or has too many rows."""

    attempt: RunningAttempt
    ended: threading.Event = field(default_factory=threading.Event)
    answer: _Answer | None = None


class KeptAnswers:
    """Keeps at most `memory` bytes; the answer that was not used for the longest time goes first."""

    def __init__(self, memory: int) -> None:
        self._memory = memory
        self._lock = threading.Lock()
        self._kept: OrderedDict[tuple[SqlQuery, ResultFormat], _Answer] = OrderedDict()
        # by pool, too: an interactive job must not wait for one that yields to all others
        self._runs: dict[tuple[Question, str], _Run] = {}
        self._bytes = 0
        self._reused = 0

    def summary(self) -> dict[str, int]:
        """How often an answer was reused, how many are kept, and their bytes."""
        return {"reused": self._reused, "kept": len(self._kept), "bytes": self._bytes}

    def knows(self, question: Question, attempt: RunningAttempt) -> bool:
        """Whether the answer is kept or being made. Then the query is valid, and its answer may be kept."""
        with self._lock:
            return self._find(question) is not None or (question, attempt.pool) in self._runs

    def recall(self, question: Question) -> str | None:
        """The kept answer, if it is short JSON. Waits for no run."""
        with self._lock:
            answer = self._find(question)
            if answer is None or not isinstance(answer.rows, str) or len(answer.rows) > RECALLED:
                return None
            self._reused += 1
            return answer.rows

    def answer(self, question: Question, attempt: RunningAttempt, make: Callable[[], Produced]) -> Produced:
        """The kept answer, or that of a run under way, or else what `make` returns. Sets `attempt.reused`.

        If the attempt that runs is killed, one of those that wait takes its place. If it fails, each runs by itself.
        Raises what `make` raises, and InterruptedError if this attempt is killed while it waits.
        """
        while True:
            found = self._answer_or_run(question, attempt)
            if isinstance(found, _Answer):
                return self._reuse(found, attempt)
            if found.attempt is attempt:
                return self._run(question, found, make)
            _wait(found, attempt)
            if found.answer is not None:
                return self._reuse(found.answer, attempt)
            if not found.attempt.killing:
                return make()

    def _answer_or_run(self, question: Question, attempt: RunningAttempt) -> _Answer | _Run:
        with self._lock:
            if answer := self._find(question):
                return answer
            run = self._runs.get((question, attempt.pool))
            if run is None or run.attempt.killing:
                run = self._runs[question, attempt.pool] = _Run(attempt)
            return run

    def _reuse(self, answer: _Answer, attempt: RunningAttempt) -> Produced:
        with self._lock:
            self._reused += 1
        attempt.reused = True
        return answer.produced()

    def _run(self, question: Question, run: _Run, make: Callable[[], Produced]) -> Produced:
        try:
            made = _gathered(question, make(), self._memory // SHARE)
            if not isinstance(made, _Answer):
                return made
            if not run.attempt.killing:  # a kill may have cut its rows short
                run.answer = made
            return made.produced()
        finally:
            with self._lock:
                if run.answer is not None:
                    self._keep(run.answer)
                if self._runs.get((question, run.attempt.pool)) is run:
                    del self._runs[question, run.attempt.pool]
            run.ended.set()

    # the caller of these holds the lock

    def _find(self, question: Question) -> _Answer | None:
        key = question.query, question.form
        answer = self._kept.get(key)
        if answer is None or answer.question.versions != question.versions:
            return None
        self._kept.move_to_end(key)
        return answer

    def _keep(self, answer: _Answer) -> None:
        """Keep an answer in the place of the one that the query had on other versions."""
        key = answer.question.query, answer.question.form
        if older := self._kept.pop(key, None):
            self._bytes -= older.size
        if answer.size <= self._memory // SHARE:
            self._kept[key] = answer
            self._bytes += answer.size
        while self._bytes > self._memory:
            self._bytes -= self._kept.popitem(last=False)[1].size


def _wait(run: _Run, attempt: RunningAttempt) -> None:
    """Wait until the run has ended or is being killed. Raises InterruptedError if the waiting attempt is."""
    while not (run.ended.wait(LOOK) or run.attempt.killing or attempt.killing):
        pass
    if attempt.killing:
        raise InterruptedError("the job was killed while it waited for the answer of another")


def _gathered(question: Question, produced: Produced, most: int) -> _Answer | Produced:
    """The whole answer. If it is longer than `most`: all its pieces, of which the later ones are not fetched yet."""
    if isinstance(produced, str):
        return _Answer(question, produced)
    rest: Any = produced.pieces if isinstance(produced, Columns) else produced
    head, length = [], 0
    for piece in rest:
        head.append(piece)
        length += len(piece)
        if length > most:
            pieces = chain(head, rest)
            return (
                Columns(produced.format, pieces, produced.shown) if isinstance(produced, Columns) else pieces
            )
    if isinstance(produced, Columns):
        return _Answer(question, b"".join(head), produced.shown())
    return _Answer(question, "".join(head))

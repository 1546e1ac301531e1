"""The materialized views of a context: their statements, their readers and their stored rows. Does not depend on Spark.

* A view is computed when it is read, so a write does no work for its views, and a failing view affects only its readers.
* The reader gets rows in memory (`computed.py`), which are stored in the background. Reading and storing share no lock.
* A view has one computation and one stored refresh at a time. A caller shares the outcome of any that began after it arrived.
"""

from __future__ import annotations

import logging
import threading
import time
import uuid
import weakref
from collections.abc import Callable, Collection, Iterator, Mapping
from concurrent.futures import Future
from contextlib import contextmanager, suppress
from dataclasses import asdict, dataclass, field, replace
from functools import partial
from typing import TypeVar

from checkpoint.errors import CheckpointError
from checkpoint.records import VIEW, Definition
from checkpoint.replicated import live_sources, with_sources
from checkpoint.view_details import ViewDetails
from jobserver.driver.catalog.statements import Origin
from jobserver.driver.objects.named_objects import Registry
from jobserver.driver.storage.cleanup import Scheduler, start_timer
from jobserver.driver.storage.live_version import LiveVersion
from jobserver.driver.storage.readers import Readers
from jobserver.driver.tables.derived import DerivedFrames, history_of, view_id
from jobserver.driver.tables.rewrites import Rewrites
from jobserver.driver.threads.jobthreads import RunningAttempt, being_killed, current, work_for
from jobserver.driver.views.computed import ComputedRows
from jobserver.driver.views.history import COLUMN, RETENTION, Histories, table_for
from jobserver.driver.views.plans import TooLarge, ViewEngine, ViewPlan, sources_of
from jobserver.driver.views.refresh import Refresh
from jobserver.driver.views.threads import detail, holding, new_group, run, start
from jobserver.model import AttemptRef
from jobserver.model.derived import DerivedKind, Description, ScheduleClause, StatementRefused, ViewFailed
from jobserver.model.sql import derived_statements
from jobserver.model.sql.definitions import have_changed

log = logging.getLogger(__name__)
T = TypeVar("T")

STORE_DELAY, STORE_PAUSE, MAX_STORE_DELAY = 1.0, 10, 30.0
"""Computed rows are stored after so many seconds, or after so many times the duration of the last write, up to the maximum."""


@dataclass(slots=True)
class _Refreshes:
    """The computations or the stored refreshes of one definition. Only the holder of `lock` changes it.

    `begun` counts them, `ended` is the number of the last one that has an outcome, and `error` or `rows` is that outcome.
    """

    lock: threading.Lock = field(default_factory=threading.Lock)
    plan: ViewPlan | None = None
    begun: int = 0
    ended: int = 0
    error: str | None = None
    rows: Callable[[], LiveVersion | None] = lambda: None

    def has_ended_after(self, begun: int) -> bool:
        """Whether a caller can share an outcome. Raises RuntimeError if that is a failure."""
        if self.ended > begun and self.error is not None:
            raise RuntimeError(self.error)
        return self.ended > begun


@dataclass(slots=True)
class _View:
    """What this driver knows of one definition.

    `reading` has the sources of each running refresh, once they are known. `due` is held while a stored one is scheduled.
    """

    computing: _Refreshes = field(default_factory=_Refreshes)
    storing: _Refreshes = field(default_factory=_Refreshes)
    due: threading.Lock = field(default_factory=threading.Lock)
    delay: float = STORE_DELAY
    error: str | None = None
    reading: dict[object, Collection[str]] = field(default_factory=dict)


class Views:
    """Implements `statements.DerivedViews`, and keeps views current for the readers of `registry`. Thread-safe."""

    def __init__(
        self,
        registry: Registry,
        derived: DerivedFrames,
        rewrites: Rewrites,
        engine: ViewEngine,
        later: Scheduler = start_timer,
    ) -> None:
        self._registry, self._derived = registry, derived
        self._engine = engine
        self._later = later
        self._computed = ComputedRows()
        self.histories = Histories(
            registry,
            derived,
            rewrites,
            engine,
            lambda name, view: self._refresh_of(name, view, None, being_killed),
        )
        self.changing, self.discardable = self.histories.changing, self.histories.discardable
        self._views: dict[tuple[str, str | None], _View] = {}
        self._recomputing: dict[str, Future[None]] = {}
        self._starting = threading.Lock()

    def describe(self, name: str) -> Description | None:
        definition = self._derived.definition(name)
        if definition is None or definition.kind != VIEW:
            return None
        latest, view = (
            self._computed.latest(self._registry.live(name)),
            self._views.get((name, view_id(definition))),
        )
        details = ViewDetails.of(latest.definition if latest else definition)
        return Description(
            DerivedKind.VIEW, definition.query, details.created_by, details.comment,
            sources=tuple(sorted(definition.positions)), mode=details.mode, reason=details.reason,
            error=(view.error if view else None) or self.histories.error(definition),
            properties=self.histories.properties(definition), last_refresh=details.last_refresh,
            schedule=ScheduleClause(**details.schedule) if details.schedule else None,
        )  # fmt: skip

    def create(self, statement: derived_statements.Create, origin: Origin) -> None:
        name, (settings, schema) = statement.name, self._engine.environment(origin.session)
        schedule = asdict(statement.schedule) if statement.schedule else None
        old = self._derived.definition(name)
        follows = ViewDetails.of(old).follows if old and history_of(old) else {}  # which its history reflects
        details = ViewDetails(
            uuid.uuid4().hex, origin.job_id, statement.comment, schedule, schema, follows=follows
        )
        definition = details.stored_in(Definition(VIEW, statement.query, settings))
        self._define(
            name, definition, statement.properties, partial(self._engine.is_temporary, origin.session)
        )

    def alter(self, statement: derived_statements.Alter, origin: Origin) -> None:
        self._redefine(statement.name, statement.properties)

    def _redefine(self, name: str, changes: Mapping[str, str | None]) -> None:
        old = self._derived.definition(name)
        assert old is not None
        merged = {**self.histories.properties(old), **changes}
        if merged.get(RETENTION) is None and COLUMN not in changes:
            merged.pop(COLUMN, None)
        definition = replace(ViewDetails.of(old), id=uuid.uuid4().hex).stored_in(old)
        self._define(
            name, definition, {key: one for key, one in merged.items() if one is not None}, lambda _: False
        )

    def _define(
        self,
        name: str,
        definition: Definition,
        properties: Mapping[str, str],
        is_temporary: Callable[[str], bool],
    ) -> None:
        with _refusing():
            definition = replace(ViewDetails.of(definition), history=table_for(name, properties)).stored_in(
                definition
            )
            with (
                self._refresh_of(name, definition, None, being_killed) as refresh,
                self.changing(name, definition),
            ):
                for source in filter(is_temporary, refresh.plan.analysis.tables):
                    raise StatementRefused(
                        f"{source} is both a table and a temporary view, which a materialized view cannot "
                        "read. Drop the temporary view first."
                    )
                self.histories.prepare(refresh, properties)
                refresh.create()
        self._view(name, definition).computing.plan = _reusable(refresh.plan)
        for key in list(self._views):
            if view_id(self._derived.definition(key[0])) != key[1]:
                self._views.pop(key, None)

    def refresh(self, statement: derived_statements.Refresh, origin: Origin) -> None:
        with _refusing():
            if statement.full:
                self.histories.check_discardable(statement.name)
            if statement.discards_history:
                self._redefine(statement.name, {})
            else:
                self._refresh(statement.name, being_killed, recompute=True)

    def compute(self, stored: LiveVersion) -> LiveVersion | None:
        """Implements `RegistryHooks.compute_view`. A kill cancels the computation."""
        name, attempt = stored.name, current()
        if any(self._derived.is_redefined(each.name) for each in with_sources([name], self._registry.record)):
            return None
        return self._await(name, partial(self._compute, stored, attempt.pool if attempt else ""))

    def erase_computed(self, names: list[str], readers: Readers) -> list[str]:
        """Implements `Undo.erase_computed`. The views' current rows must be stored."""
        ids = (view_id(self._derived.definition(name)) for name in names)
        origins = {*map(str.lower, names), *filter(None, ids)}
        if self._engine.erase(origins, partial(self._computed.forget, names), readers):
            return []
        return ["a running job or a session still refers to the computed rows of a view"]

    def catch_up(self, name: str) -> None:
        """Waits until the stored rows reflect the writes that were acknowledged before this call. A kill cancels the refresh."""
        self._await(
            name,
            lambda _, is_cancelled: self._refresh(name, is_cancelled, recompute=False),
            self._derived.check_progress,
        )

    def _await(
        self,
        name: str,
        work: Callable[[str, Callable[[], bool]], T],
        check: Callable[[], None] = lambda: None,
    ) -> T:
        self._restore_updated_sources(name)
        attempt, outcome = current(), run(self._engine, name, work, check)
        if isinstance(error := outcome.exception(), ViewFailed) and attempt and not attempt.restricted:
            raise ViewFailed(name, error.detail, explain=True)
        return outcome.result()

    def _compute(
        self, stored: LiveVersion, pool: str, group: str, is_cancelled: Callable[[], bool]
    ) -> LiveVersion | None:
        name, record = stored.name, stored.record
        assert record is not None
        assert record.definition is not None
        view = self._view(name, record.definition)
        turn, begun = view.computing, view.computing.begun
        with holding(turn.lock, is_cancelled), self._pinning(group, pool):
            if turn.has_ended_after(begun) and (shared := turn.rows()) and shared.schema == stored.schema:
                return shared
            rows, turn.rows = None, lambda: None
            with self._recorded(name, record.definition, turn, is_cancelled) as refresh, suppress(TooLarge):
                rows = refresh.compute(stored, record)
            if rows is not None:
                turn.rows = weakref.ref(rows)
                if view.due.acquire(blocking=False):
                    self._later(view.delay, partial(self._store_in_background, name, view))
            return rows

    @contextmanager
    def _pinning(self, group: str, pool: str) -> Iterator[None]:
        """Keeps the versions that this thread finds in the accelerator, even if appends replace them meanwhile."""
        work_for(attempt := RunningAttempt(AttemptRef(group, 1), group, pool, restricted=True))
        try:
            yield
        finally:
            work_for(None)
            self._registry.released_by(attempt.ref)

    def _store_in_background(self, name: str, view: _View) -> None:
        """After a failure, the view is still stale, so its next reader schedules another attempt."""

        def store() -> None:
            with view.storing.lock:
                is_stored = self._store_computed(name)
            if not is_stored:
                self._registry.find_stored(name)

        began = time.monotonic()
        error = start(self._engine, name, new_group(), "batch", store).exception()
        view.delay = min(max(STORE_DELAY, STORE_PAUSE * (time.monotonic() - began)), MAX_STORE_DELAY)
        view.due.release()
        if error is not None:
            log.warning(
                "failed to store materialized view %r, whose readers compute it in memory: %s", name, error
            )

    def _store_computed(self, name: str) -> bool:
        """Commits the latest rows in memory, if they can be stored as they are. Returns whether it has."""
        derived, stored = self._derived, self._registry.live(name)
        result, record = self._computed.latest(stored), stored.record if stored else None
        if not (result and record and record.definition and result.can_follow(record.definition)):
            return False
        with derived.segment(name, record.schema or "") as pending:
            self._engine.write(pending, result.rows)
            derived.renew(
                pending, record.definition, result.definition, extends=result.rows.added is not None
            )
        new = self._registry.live(name)
        if stored and new and new is not stored and new.record and new.record.definition == result.definition:
            self._computed.hand_over(stored, new)
        return True

    def _restore_updated_sources(self, name: str) -> None:
        """A job that updates a source holds its build lock, so the refresh's thread could not restore that source."""
        attempt, definition = current(), self._derived.definition(name)
        for source in definition.positions if definition else ():
            if attempt is not None and self._registry.is_updated_by(source.lower(), attempt):
                self._registry.find_frame(source.lower())
            self._restore_updated_sources(source)

    def start_recompute(self, name: str) -> Future[None]:
        """Raises TimeoutError while an earlier call is running, because nothing could cancel a queue of them."""
        work = partial(self._refresh, name, lambda: False, recompute=True)
        with self._starting:
            self._recomputing = {key: each for key, each in self._recomputing.items() if not each.done()}
            if name in self._recomputing:
                raise TimeoutError(f"materialized view {name!r} is being refreshed; retry later")
            self._recomputing[name] = start(self._engine, name, new_group(), None, work)
            return self._recomputing[name]

    def _refresh(self, name: str, is_cancelled: Callable[[], bool], *, recompute: bool) -> None:
        arrived = self._derived.definition(name)
        turn = self._view(name, arrived).storing
        begun = turn.begun
        with holding(turn.lock, is_cancelled):
            if recompute:
                turn.plan = None
            elif turn.has_ended_after(begun):
                return
            else:
                self._store_computed(name)
            record = self._registry.record(name)
            if record is None or record.definition is None or view_id(record.definition) != view_id(arrived):
                return
            with self._recorded(name, record.definition, turn, is_cancelled) as refresh:
                if recompute:
                    refresh.recompute()
                else:
                    refresh.catch_up(record)

    @contextmanager
    def _recorded(
        self, name: str, definition: Definition, turn: _Refreshes, is_cancelled: Callable[[], bool]
    ) -> Iterator[Refresh]:
        """Records the outcome of a refresh. A cancellation or an unavailable store says nothing about the view."""
        view, plan = self._view(name, definition), turn.plan
        if plan and (
            have_changed(plan.analysis.follows, self._derived.sql_definitions.get)
            or set(sources_of(definition, plan.analysis)) != set(map(str.lower, definition.positions))
        ):
            plan = None
        turn.begun += 1
        try:
            with self._refresh_of(name, definition, plan, is_cancelled) as refresh:
                if turn is view.computing:
                    refresh.find = self._registry.find_frame
                yield refresh
                turn.plan = _reusable(refresh.plan)
        except Exception as error:
            if not (is_cancelled() or isinstance(error, CheckpointError)):
                turn.ended, turn.error, view.error = turn.begun, detail(error), detail(error)
            raise
        turn.ended, turn.error, view.error = turn.begun, None, None

    @contextmanager
    def _refresh_of(
        self, name: str, definition: Definition, plan: ViewPlan | None, is_cancelled: Callable[[], bool]
    ) -> Iterator[Refresh]:
        try:
            plan = plan or self._engine.analyze(definition)
        except Exception:
            # Spark's analyzer reports a source view that fails without the cause. Reading that source raises the cause.
            for source in () if ViewDetails.of(definition).follows else definition.positions:
                self._registry.find_frame(source.lower())
            raise
        registry, reading, key = self._registry, self._view(name, definition).reading, object()
        check = partial(self._check_cycle, name, definition, key)
        refresh = Refresh(
            registry, self._derived, self._engine, name, definition, plan, is_cancelled, check, self._computed,
            registry.find_stored,
        )  # fmt: skip
        try:
            yield refresh
        finally:
            reading.pop(key, None)
            refresh.plan.close()

    def _check_cycle(self, name: str, definition: Definition, key: object, sources: Collection[str]) -> None:
        """A replaced ordinary view can close a cycle. The last refresh that joins it sees the sources of all others."""
        if not ViewDetails.of(definition).follows:
            return
        derived, reached = self._derived, list(sources)
        self._view(name, definition).reading[key] = sources
        for source in reached:
            if source == name:
                raise ValueError(f"{name} depends on itself through an ordinary view or a function")
            view = self._views.get((source, view_id(derived.definition(source))))
            stored = () if derived.is_redefined(source) else live_sources(self._registry.record(source))
            reached += set(stored).union(*(view.reading.values() if view else ())) - set(reached)

    def _view(self, name: str, definition: Definition | None) -> _View:
        return self._views.setdefault((name, view_id(definition)), _View())


def _reusable(plan: ViewPlan) -> ViewPlan | None:
    """A plan that reads files has listed them once, so it serves only one refresh."""
    return plan if plan.analysis.other_input is None else None


@contextmanager
def _refusing() -> Iterator[None]:
    try:
        yield
    except ValueError as error:
        raise StatementRefused(str(error)) from error

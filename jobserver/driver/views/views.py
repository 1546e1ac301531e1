"""The materialized views of a context: their statements, and the refreshes that readers wait for. Does not depend on Spark.

* A view is refreshed when it is read, so a write does no work for its views, and a failing view affects only its readers.
* A view has one refresh at a time. A reader shares the outcome of any refresh that began after the reader arrived.
"""

from __future__ import annotations

import threading
import uuid
from collections.abc import Callable, Collection, Iterator
from concurrent.futures import Future
from contextlib import closing, contextmanager
from dataclasses import asdict, dataclass, field
from functools import partial

from checkpoint.errors import CheckpointError
from checkpoint.records import VIEW, Definition
from checkpoint.replicated import live_sources
from checkpoint.view_details import ViewDetails
from jobserver.driver.catalog.statements import Origin
from jobserver.driver.objects.derived import view_id
from jobserver.driver.objects.named_objects import Registry
from jobserver.driver.threads.jobthreads import being_killed, current
from jobserver.driver.views.plans import ViewEngine, ViewPlan
from jobserver.driver.views.refresh import Refresh
from jobserver.driver.views.threads import detail, holding, new_group, run, start
from jobserver.model import derived_statements
from jobserver.model.derived import DerivedKind, Description, ScheduleClause, StatementRefused, ViewFailed
from jobserver.model.sql_definitions import have_changed


@dataclass(slots=True)
class _View:
    """What this driver knows of one definition. Only the holder of `lock` changes it.

    `begun` counts the refreshes, `ended` is the number of the last one that has an outcome, and `error` is that outcome.
    `reading` has the sources of the running refresh, once they are known.
    """

    lock: threading.Lock = field(default_factory=threading.Lock)
    plan: ViewPlan | None = None
    begun: int = 0
    ended: int = 0
    error: str | None = None
    reading: Collection[str] = ()


class Views:
    """Implements `statements.Derived` for materialized views, and refreshes them for the readers of `registry`. Thread-safe."""

    def __init__(self, registry: Registry, engine: ViewEngine) -> None:
        self._registry = registry
        self._engine = engine
        self._views: dict[tuple[str, str | None], _View] = {}
        self._recomputing: dict[str, Future[None]] = {}
        self._starting = threading.Lock()

    def describe(self, name: str) -> Description | None:
        definition = self._registry.derived.definition(name)
        if definition is None or definition.kind != VIEW:
            return None
        details, view = ViewDetails.of(definition), self._views.get((name, view_id(definition)))
        return Description(
            DerivedKind.VIEW, definition.query, details.created_by, details.comment,
            sources=tuple(sorted(definition.positions)), mode=details.mode, reason=details.reason,
            error=view.error if view else None, last_refresh=details.last_refresh,
            schedule=ScheduleClause(**details.schedule) if details.schedule else None,
        )  # fmt: skip

    def create(self, statement: derived_statements.Create, origin: Origin) -> None:
        name, (settings, schema) = statement.name, self._engine.environment(origin.session)
        schedule = asdict(statement.schedule) if statement.schedule else None
        details = ViewDetails(
            uuid.uuid4().hex, origin.job_id, statement.comment, schedule, schema, follows={}
        )
        definition = details.stored_in(Definition(VIEW, statement.query, settings))
        with _refusing(), self._refresh_of(name, definition, None, being_killed) as refresh:
            for source in refresh.plan.analysis.tables:
                if self._engine.is_temporary(origin.session, source):
                    raise StatementRefused(
                        f"{source} is both a table and a temporary view, which a materialized view cannot "
                        "read. Drop the temporary view first."
                    )
            refresh.create()
        self._view(name, definition).plan = _reusable(refresh.plan)
        for key in list(self._views):
            if view_id(self._registry.derived.definition(key[0])) != key[1]:
                self._views.pop(key, None)

    def refresh(self, statement: derived_statements.Refresh, origin: Origin) -> None:
        with _refusing():
            self._refresh(statement.name, being_killed, recompute=True)

    def catch_up(self, name: str) -> None:
        """Waits until the view reflects the writes that were acknowledged before this call. A kill cancels the refresh."""
        self._restore_updated_sources(name)
        attempt = current()
        outcome = run(
            self._engine, name, lambda _, is_cancelled: self._refresh(name, is_cancelled, recompute=False)
        )
        if isinstance(error := outcome.exception(), ViewFailed) and attempt and not attempt.restricted:
            raise ViewFailed(name, error.detail, explain=True)
        outcome.result()

    def _restore_updated_sources(self, name: str) -> None:
        """A job that updates a source holds its build lock, so the refresh's thread could not restore that source."""
        attempt, definition = current(), self._registry.derived.definition(name)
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
        arrived = self._registry.derived.definition(name)
        view = self._view(name, arrived)
        begun = view.begun
        with holding(view.lock, is_cancelled):
            record = self._registry.record(name)
            if record is None or record.definition is None or view_id(record.definition) != view_id(arrived):
                return
            if view.ended > begun and not recompute:
                if view.error is not None:
                    raise RuntimeError(view.error)
                return
            view.begun += 1
            plan = None if recompute else view.plan
            if plan and have_changed(plan.analysis.follows, self._registry.derived.sql_definitions.get):
                plan = None
            with (
                _recording(view, is_cancelled),
                self._refresh_of(name, record.definition, plan, is_cancelled) as refresh,
            ):
                if recompute:
                    refresh.recompute()
                else:
                    refresh.catch_up(record)
                view.plan = _reusable(refresh.plan)

    def _refresh_of(
        self, name: str, definition: Definition, plan: ViewPlan | None, is_cancelled: Callable[[], bool]
    ) -> closing[Refresh]:
        try:
            plan = plan or self._engine.analyze(definition)
        except Exception:
            # Spark's analyzer reports a source view that fails without the cause. Reading that source raises the cause.
            for source in () if ViewDetails.of(definition).follows else definition.positions:
                self._registry.find_frame(source.lower())
            raise
        check = partial(self._check_cycle, name, definition)
        return closing(Refresh(self._registry, self._engine, name, definition, plan, is_cancelled, check))

    def _check_cycle(self, name: str, definition: Definition, sources: Collection[str]) -> None:
        """A replaced ordinary view can close a cycle. The last refresh that joins it sees the sources of all others."""
        if not ViewDetails.of(definition).follows:
            return
        derived, reached = self._registry.derived, list(sources)
        self._view(name, definition).reading = sources
        for source in reached:
            if source == name:
                raise ValueError(f"{name} depends on itself through an ordinary view or a function")
            view = self._views.get((source, view_id(derived.definition(source))))
            stored = () if derived.is_redefined(source) else live_sources(self._registry.record(source))
            reached += {*stored, *(view.reading if view else ())} - set(reached)

    def _view(self, name: str, definition: Definition | None) -> _View:
        return self._views.setdefault((name, view_id(definition)), _View())


def _reusable(plan: ViewPlan) -> ViewPlan | None:
    """A plan that reads files has listed them once, so it serves only one refresh."""
    return plan if plan.analysis.other_input is None else None


@contextmanager
def _recording(view: _View, is_cancelled: Callable[[], bool]) -> Iterator[None]:
    """Records the outcome of a refresh. A cancellation or an unavailable store says nothing about the view."""
    try:
        yield
    except Exception as error:
        if not (is_cancelled() or isinstance(error, CheckpointError)):
            view.ended, view.error = view.begun, detail(error)
        raise
    finally:
        view.reading = ()
    view.ended, view.error = view.begun, None


@contextmanager
def _refusing() -> Iterator[None]:
    try:
        yield
    except ValueError as error:
        raise StatementRefused(str(error)) from error

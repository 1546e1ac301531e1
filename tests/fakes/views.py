"""Materialized views without Spark, on the DataFrames of `segments.py`, whose rows are numbers.

A query is an operation and the names of its sources: `even a b` has their even rows, and `total a b` one row with their sum. Both
are incremental. `sorted a b` is not, and `clock a b` is a snapshot of all rows. A negative row makes every query fail.
"""

from __future__ import annotations

from dataclasses import replace
from types import SimpleNamespace

from jobserver.driver.objects.held import LiveSegment
from jobserver.driver.objects.options import ObjectOptions
from jobserver.driver.views.plans import Analysis, Computed, first_unseen
from jobserver.driver.views.views import Views
from jobserver.model.derived import DerivedKind
from tests.fakes.named_objects import NO_VIEWS
from tests.fakes.segments import Frame, Table

OPERATIONS = {
    "even": lambda rows: [row for row in rows if row % 2 == 0],
    "total": lambda rows: [sum(rows)],
    "sorted": sorted,
    "clock": list,
}


class FakePlan:
    def __init__(self, engine, query, schema):
        self._engine = engine
        self._operation, *sources = query.split()
        self.analysis = Analysis(
            schema,
            dict.fromkeys(sources, "uses ORDER BY" if self._operation == "sorted" else None),
            state="sum" if self._operation == "total" else None,
            other_input="reads the clock" if self._operation == "clock" else None,
        )

    def accepts(self, inputs):
        return True

    def write(self, pending, inputs, *, with_state):
        self._write(pending, [row for held in inputs.values() for row in self._engine.storage.rows(held)], [])

    def write_increment(self, pending, inputs, increment, view):
        source, read = inputs[increment.source], self._engine.storage._read
        first, skipped = first_unseen(source.record.segments, increment.seen)
        state = read([LiveSegment(view.paths[0], None, 0)]) if self.analysis.state else []
        self._write(pending, read(source.segments[first:])[skipped:], state)

    def compute(self, inputs, increment, view):
        storage = self._engine.storage
        if increment is None:
            rows = self._apply(view.name, [row for held in inputs.values() for row in storage.rows(held)], [])
            return Computed(Frame(rows), len(rows), len(rows))
        new = storage.rows(inputs[increment.source])[increment.seen :]
        new += increment.in_memory.rows if increment.in_memory else []
        rows = self._apply(view.name, new, storage.rows(view) if self.analysis.state else [])
        if self.analysis.state:
            return Computed(Frame(rows), len(rows), len(rows))
        return Computed(Frame(storage.rows(view) + rows), len(rows), len(rows), Frame(rows))

    def close(self):
        """There are no connections."""

    def _write(self, pending, rows, state):
        self._engine.storage.write(pending, Frame(self._apply(pending.name, rows, state)))

    def _apply(self, name, rows, state):
        self._engine.processed.append((name, len(rows)))
        self._engine.during_write()
        if negative := [row for row in rows if row < 0]:
            raise ArithmeticError(f"the row {negative[0]} is negative")
        return OPERATIONS[self._operation](state + rows)


class FakeEngine:
    """Implements `ViewEngine`. `processed` has the view and the number of source rows of each write, and
    `schema` the columns that an analysis finds.
    """

    def __init__(self, storage):
        self.storage = storage
        self.schema = Frame([]).schema
        self.processed = []
        self.during_write = lambda: None

    def environment(self, session):
        return {"spark.sql.session.timeZone": "UTC"}, ["spark_catalog", "default"]

    def is_temporary(self, session, name):
        return False

    def analyze(self, definition):
        return FakePlan(self, definition.query, self.schema)

    def enter(self, group, pool):
        """There are no Spark jobs."""

    def cancel(self, group):
        """There are no Spark jobs."""


class TableWithViews(Table):
    """The DataFrame `events` and its views, in the driver of one epoch."""

    def __init__(self, *arguments, **options):
        hooks = replace(
            NO_VIEWS,
            catch_up_view=lambda name: self.views.catch_up(name),
            recompute_view=lambda name: self.views.start_recompute(name),
        )
        super().__init__(*arguments, hooks=hooks, **options)
        self.engine = FakeEngine(self.storage)
        self.views = Views(self.registry, self.engine)

    def put(self, name, rows, **options):
        self.registry.replace(name, lambda: Frame(list(rows)), ObjectOptions(**options), 10)

    def create(self, name, query, schedule=None):
        """Creates or replaces a view."""
        statement = SimpleNamespace(
            kind=DerivedKind.VIEW, name=name, query=query, comment=None, schedule=schedule
        )
        self.views.create(statement, SimpleNamespace(session=None, job_id="job"))

    def refresh(self, name):
        self.views.refresh(SimpleNamespace(name=name), None)

    def read(self, name):
        return self.storage.rows(self.registry.find_frame(name))

    def work(self):
        """The writes since the last call."""
        processed, self.engine.processed = self.engine.processed, []
        return processed

"""Runs one sequence on a context and on plain Spark, where tables and views are temporary views, and compares all views."""

from __future__ import annotations

import json
import re
import time
from collections.abc import Sequence
from random import Random
from typing import Any

from tests.differential.json_values import matches
from tests.differential.report import EQUAL, Kind, Report, Verdict, different
from tests.differential.sides import PATIENCE, Sides
from tests.differential.ways import Outcome, Ways
from tests.views.definitions import View, random_views
from tests.views.sequences import (
    ONLY_APPENDS,
    STEPS,
    Action,
    ChangeRows,
    Compact,
    Expire,
    Kill,
    Replace,
    Write,
)
from tests.views.tables import TABLES, has_expired, is_extreme, literal, query_of, random_rows

PARTS = ("modes", "views", "refreshes")
"""The parts of the report."""
_OVERFLOW = re.compile(r"ARITHMETIC_OVERFLOW|NUMERIC_VALUE_OUT_OF_RANGE|CAST_OVERFLOW")
"""Which of these Spark raises depends on the partitioning, and on which expression it evaluates first."""
_LARGE_SUM = re.compile(r"(sum|avg)\((\(|abs)*huge")


class Comparison:
    """The tables and `count` views of one seed. Verdicts go to `report`, and a failed write raises AssertionError."""

    def __init__(self, sides: Sides, context: str, report: Report, seed: int, count: int) -> None:
        self._sides, self._context, self._report = sides, context, report
        self._ways, self._random, self._prefix = Ways(sides, context), Random(seed), f"seed{seed}_"
        self._views = {view.name: view for view in random_views(self._random, self._prefix, count)}
        self._rows = {table: random_rows(self._random, table, 6) for table in TABLES}
        self._step = f"seed {seed}, creation"
        self._seed, self._days = seed, 7
        self._expired: list[Any] = []
        self._current: set[str] = set()

    def run(self, steps: Sequence[str], settings: dict[str, str]) -> None:
        """`steps` holds keys of `STEPS`. `settings` holds the Spark settings that the context has."""
        self._sides.plain.call("configure", self._prefix, settings)
        self._create()
        for number, name in enumerate(steps, 1):
            self._step = f"seed {self._seed}, step {number} ({name})"
            for action in STEPS[name](self._random, list(self._views.values())):
                self._apply(action)
            were_current = self._current
            self._compare(("rest", "python")[number % 2])
            if name in ONLY_APPENDS:
                self._check_refreshes(were_current & self._current)

    def _create(self) -> None:
        for table, rows in self._rows.items():
            error = self._ways.name(self._prefix + table, query_of(table, rows))
            assert error is None, error
            self._set_rows(table, rows)
        for view in self._views.values():
            self._define(
                view.name, view.query.replace("events", "unexpired") if view.has_history else view.query
            )
            clause = "TBLPROPERTIES ('retention' = 'forever') " * view.has_history
            self._check_mode(view, self._sql(f"CREATE MATERIALIZED VIEW {view.name} {clause}AS {view.query}"))
        self._compare("rest")

    def _check_mode(self, view: View, created: Outcome) -> None:
        said = dict(zip(created["names"], created["rows"][0], strict=True))
        verdict = EQUAL if said["mode"] in view.modes else different(f"expected {view.modes}", said)
        self._report.add("modes", said["mode"], f"{self._step}: {view.query}", verdict)

    def _check_refreshes(self, names: set[str]) -> None:
        """These views were current before an append to `events`, so that its rows were all they had to process.

        A view is recomputed while one of its sums of decimals overflows, which takes two extreme rows.
        """
        may_overflow = sum(map(is_extreme, self._rows["events"])) > 1
        objects = {each["name"]: each for each in self._sides.live.get(f"/contexts/{self._context}/objects")}
        for view in (self._views[name] for name in sorted(names)):
            if (
                view.incremental
                and not view.source.views
                and not (may_overflow and _LARGE_SUM.search(view.query))
            ):
                mode, said = (objects[view.name]["derived"][key] for key in ("mode", "last_refresh"))
                verdict = EQUAL if said == mode else different(f"expected the mode {mode}", said)
                self._report.add("refreshes", said, f"{self._step}: {view.query}", verdict)

    # Actions

    def _apply(self, action: Action) -> None:
        match action:
            case Write(table, rows, overwrite):
                verb = "OVERWRITE" if overwrite else "INTO"
                self._sql(f"INSERT {verb} {self._prefix}{table} {query_of(table, rows)}")
                self._set_rows(table, [*([] if overwrite else self._rows[table]), *rows])
            case ChangeRows(site, values):
                self._change_rows(site, values)
            case Compact(rows):
                before = self._events().get("segments", 1)
                for row in rows:
                    self._apply(Write("events", [row]))
                self._await_events(lambda events: events.get("segments", 1) < before + len(rows))
            case Expire():
                kept = [row for row in self._rows["events"] if not has_expired(row)]
                self._days += 1  # only a new period is applied at once
                self._set_retention(f"retention={self._days}d&column=at")
                self._await_events(lambda events: events["rows"] == len(kept))
                self._set_retention("retention=none")
                self._expired += filter(has_expired, self._rows["events"])
                self._set_rows("events", kept)
            case Kill(delay):
                reads = json.dumps([f"SELECT * FROM {name}" for name in self._views])
                self._sides.live.start(
                    "statements", "statements:job", self._context, {"statements": reads}, maxAttempts=1
                )
                time.sleep(delay)
                self._sides.kill_driver(self._context)
            case Replace(view):
                self._replace(view)

    def _change_rows(self, site: object, values: Any) -> None:
        table, rows, where = f"{self._prefix}events", self._rows["events"], f"WHERE site <=> {literal(site)}"
        if values:
            casts = (
                f"`{name}` = CAST({literal(one)} AS {TABLES['events'][name].type})"
                for name, one in values.items()
            )
            self._sql(f"UPDATE {table} SET {', '.join(casts)} {where}")
            self._set_rows("events", [{**row, **values} if row["site"] == site else row for row in rows])
        else:
            self._sql(f"DELETE FROM {table} {where}")
            self._set_rows("events", [row for row in rows if row["site"] != site])

    def _replace(self, view: View) -> None:
        """If the new definition overflows, the statement fails and the old definition stays."""
        [outcome] = self._ways.rest([f"CREATE OR REPLACE MATERIALIZED VIEW {view.name} AS {view.query}"])
        if "error" in outcome:
            plain = self._plain([view.query, *(f"SELECT * FROM {name}" for name in view.source.views)])
            self._report.add("views", "replace", f"{self._step}: {view.query}", _of_error(plain, outcome))
        else:
            self._views[view.name] = view
            self._define(view.name, view.query)
            self._check_mode(view, outcome)

    def _set_rows(self, table: str, rows: list[Any]) -> None:
        self._rows[table] = rows
        if table == "events":
            self._define(f"{self._prefix}unexpired", query_of(table, [*self._expired, *rows]))
        self._define(self._prefix + table, query_of(table, rows))

    def _set_retention(self, query: str) -> None:
        path = f"/contexts/{self._context}/objects/{self._prefix}events?{query}"
        reply = self._sides.live.ask("POST", path)
        assert reply.status == 200, f"{self._step}: {reply}"

    def _events(self) -> dict[str, Any]:
        return self._sides.live.get(f"/contexts/{self._context}/objects/{self._prefix}events")

    def _await_events(self, is_ready: Any) -> None:
        self._sides.live.eventually(self._events, is_ready, PATIENCE)

    def _sql(self, text: str) -> Outcome:
        [outcome] = self._ways.rest([text])
        assert "error" not in outcome, f"{self._step}: {text}: {outcome}"
        return outcome

    def _plain(self, texts: Sequence[str]) -> list[Outcome]:
        return self._sides.plain.call("in_python", texts, self._prefix)

    def _define(self, name: str, query: str) -> None:
        [outcome] = self._plain([f"CREATE OR REPLACE TEMP VIEW {name} AS {query}"])
        assert "error" not in outcome, f"{self._step}: {query}: {outcome}"

    # Verdicts

    def _compare(self, way: str) -> None:
        """Reads the service first, so that it gets no time to catch up, and in random order, so that any view may come first."""
        names = self._random.sample(list(self._views), len(self._views))
        texts = [f"SELECT * FROM {name}" for name in names]
        seen = dict(zip(names, getattr(self._ways, way)(texts), strict=True))
        plain = dict(zip(names, self._plain(texts), strict=True))
        self._current = {name for name in names if "error" not in seen[name]}
        for name, view in self._views.items():
            if "error" in seen[name]:
                verdict = _of_error([plain[each] for each in (name, *view.source.views)], seen[name])
            else:
                verdict = (
                    EQUAL if _are_equal(plain[name], seen[name], way) else different(plain[name], seen[name])
                )
            definitions = [f"{each} = {self._views[each].query}" for each in (*view.source.views, name)]
            self._report.add("views", way, f"{self._step}: {'; '.join(definitions)}", verdict)


def _of_error(plain: Sequence[Outcome], seen: Outcome) -> Verdict:
    """`plain` has the outcomes of a view and of the views that it reads.

    A view also fails if one of those overflows in a column that it does not use, which plain Spark would not evaluate.
    """
    expected = any(_OVERFLOW.search(outcome.get("error", "")) for outcome in plain)
    return (
        Verdict(Kind.SAME_ERROR)
        if expected and _OVERFLOW.search(seen["error"])
        else different(plain[0], seen)
    )


def _are_equal(plain: Outcome, seen: Outcome, way: str) -> bool:
    """Compares the names, the types and the rows, in any order. REST returns NaN and infinity as null."""
    if "error" in plain or (plain["names"], plain["types"]) != (seen["names"], seen["types"]):
        return False
    if way == "python":
        return sorted(map(repr, plain["rows"])) == sorted(map(repr, seen["rows"]))
    unmatched = list(plain["rows"])
    for row in seen["rows"]:
        found = next(
            (at for at, other in enumerate(unmatched) if matches(row, other, null_for_nan=True)), None
        )
        if found is None:
            return False
        del unmatched[found]
    return not unmatched

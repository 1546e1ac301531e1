"""Runs generated sequences on both sides, and compares the outcome of every statement.

On plain Spark, a named DataFrame is a permanent view `default.NAME` over fixed rows that `global_temp.NAME` also reads, and an
INSERT into that view defines it again (`appends.py` compares the details of INSERT). A job is a new session, and a kill only
clears the cache. Each session lists the files of its tables again before a step, because the service promises that a job sees
all earlier writes.
"""

from __future__ import annotations

import re
import uuid
from collections.abc import Iterator, Sequence
from typing import Any

from tests.differential.known import Known
from tests.differential.report import EQUAL, Kind, Report, Verdict, different, known, not_judged, of_errors
from tests.differential.sequences import JOBS, NAMED, SESSIONS, Kill, Statements, Step, Update, generate
from tests.differential.sides import Sides
from tests.differential.ways import Outcome, Ways

_NAMED_VIEW = re.compile(rf"(?=.*view).*?`default`\.`(?P<name>{'|'.join(NAMED)})`", re.IGNORECASE)
"""Matches the first line of Spark's error for a write to the view of a named DataFrame."""


def compare(sides: Sides, report: Report, seed: int, size: int) -> None:
    """Runs `size` sequences, each in a new context."""
    available = [way for way in (*JOBS, *SESSIONS) if way != "connect" or sides.connect]
    for number in range(size):
        with sides.applications() as context:
            ways = Ways(sides, context)
            _run(generate(f"{seed}/{number}", available), _Replay(sides, ways, context), report, number)
            ways.close()


def _run(steps: Sequence[Step], replay: _Replay, report: Report, number: int) -> None:
    diverged = False
    for at, step in enumerate(steps):
        if isinstance(step, Kill):
            if not diverged:
                replay.kill()
            continue
        texts = step.texts if isinstance(step, Statements) else [f"update {step.name}"]
        skipped = [not_judged("an earlier change in the sequence had a different outcome")] * len(texts)
        for text, verdict in zip(texts, skipped if diverged else replay.verdicts(step), strict=True):
            report.add("sequences", step.way, f"sequence {number}, step {at}: {text}", verdict)
            if verdict.kind is Kind.DIFFERENT:
                print(f"    the steps so far: {replay.write_down(steps[: at + 1])}", flush=True)
                diverged |= not text.startswith(("SELECT", "SHOW", "DESCRIBE"))


class _Replay:
    def __init__(self, sides: Sides, ways: Ways, context: str) -> None:
        self._sides, self._plain, self._ways, self._context = sides, sides.plain, ways, context
        self._named: dict[str, str] = {}
        self._dropped: list[str] = []

    def kill(self) -> None:
        self._sides.kill_driver(self._context)
        self._plain.call("in_python", ["CLEAR CACHE"])

    def write_down(self, steps: Sequence[Step]) -> str:
        """The path of a file that lists the steps."""
        file = self._sides.folder / f"steps-{self._context}-{len(steps) - 1}.txt"
        file.write_text("".join(f"{at}: {step}\n" for at, step in enumerate(steps)))
        return str(file)

    def verdicts(self, step: Statements | Update) -> list[Verdict]:
        if isinstance(step, Update):
            return [self._update(step)]
        if step.way == "script":
            seen = self._ways.script(step.texts, dict(step.settings))
        else:
            seen = getattr(self._ways, step.way)(step.texts)
        verdicts = [judge(*plain, outcome) for plain, outcome in zip(self._on_plain(step), seen, strict=True)]
        while self._dropped:  # later steps need every named DataFrame
            name = self._dropped.pop()
            (gone,) = self._ways.rest([f"DESCRIBE default.{name}"])
            assert "TABLE_OR_VIEW_NOT_FOUND" in gone.get("error", ""), f"{step} did not drop {name}: {seen}"
            created = self._update(Update("python", name, self._named[name]))
            assert created is EQUAL, created
        return verdicts

    def _update(self, step: Update) -> Verdict:
        self._named[step.name] = step.query
        self._define(step.name)
        if step.way == "python":
            outcome = self._ways.name(step.name, step.query) or {}
        else:
            statement = f"CREATE OR REPLACE GLOBAL TEMP VIEW {step.name} AS {step.query}"
            (outcome,) = getattr(self._ways, step.way)([statement])
        return different("succeeds", outcome) if "error" in outcome else EQUAL

    def _define(self, name: str) -> None:
        views = [
            f"CREATE OR REPLACE VIEW default.{name} AS {self._named[name]}",
            f"CREATE OR REPLACE GLOBAL TEMP VIEW {name} AS SELECT * FROM default.{name}",
        ]
        outcomes = self._plain.call("in_python", views)
        assert not any("error" in outcome for outcome in outcomes), outcomes

    def _on_plain(self, step: Statements) -> Iterator[tuple[Outcome, bool]]:
        """The outcome of each statement, and whether it was a DROP VIEW of a named DataFrame, which is then defined again."""
        session = step.way if step.way in SESSIONS else uuid.uuid4().hex
        self._plain.call("configure", session, dict(step.settings))
        self._plain.call("forget_file_listings", session)
        for text in step.texts:
            (outcome,) = self._plain.call("in_python", [text], session)
            if text.startswith("INSERT") and (view := _NAMED_VIEW.match(outcome.get("error", ""))):
                outcome = self._insert(view["name"].lower(), text, session)
            dropped = [name for name in self._named if text.startswith("DROP") and not self._exists(name)]
            refused = text.startswith("DROP VIEW") and bool(dropped)
            for name in dropped:
                if refused:
                    self._define(name)
                else:
                    self._plain.call("in_python", [f"DROP VIEW global_temp.{name}"])
                    self._dropped.append(name)
            yield outcome, refused

    def _insert(self, name: str, text: str, session: str) -> Outcome:
        """Emulates an INSERT that Spark has refused because its target is the view of a named DataFrame."""
        _, mode, _, query = text.split(" ", 3)
        (added,) = self._plain.call("in_python", [query], session)
        if "error" in added:
            return added
        parts = [f"SELECT {number}, '{day}'" for number, day in added["rows"]]
        first = f"SELECT * FROM ({self._named[name]}) WHERE {mode == 'INTO'}"
        self._named[name] = " UNION ALL ".join([first, *parts])
        self._define(name)
        return {"names": [], "types": [], "rows": []}

    def _exists(self, name: str) -> bool:
        return "error" not in self._plain.call("in_python", [f"DESCRIBE default.{name}"])[0]


def judge(plain: Outcome, dropped_named: bool, seen: Outcome) -> Verdict:
    """Compares errors by their condition, and results by their column names and the text of their values."""
    if dropped_named:
        refused = "named DataFrame" in seen.get("error", "")
        return known(Known.DROP_NAMED) if refused else different("a refusal to drop a named DataFrame", seen)
    if "error" in plain or "error" in seen:
        return of_errors(plain, seen)
    # JDBC describes the empty result of a command as one column, as Spark's Thrift Server does
    same_names = seen["names"] == plain["names"] or not plain["names"]
    return EQUAL if same_names and _texts(seen) == _texts(plain) else different(plain, seen)


def _texts(outcome: Outcome) -> list[list[str | None]]:
    def text(value: Any) -> str | None:
        return None if value is None else str(value).lower() if isinstance(value, bool) else str(value)

    return [[text(value) for value in row] for row in outcome["rows"]]

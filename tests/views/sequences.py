"""Random sequences of changes. All views are compared after each step, and a step can consist of several actions. Pure."""

from __future__ import annotations

from collections.abc import Callable, Mapping, Sequence
from dataclasses import dataclass
from random import Random

from checkpoint.compaction import MIN_RUN
from tests.views.definitions import View, with_other_filter
from tests.views.tables import EXPIRED, Row, extreme_event, random_rows


@dataclass(frozen=True, slots=True)
class Write:
    """Appends rows to a table, or overwrites it."""

    table: str
    rows: Sequence[Row]
    overwrite: bool = False


@dataclass(frozen=True, slots=True)
class ChangeRows:
    """Sets `values` in the rows of `events` that have this `site`. Without values, deletes those rows."""

    site: object
    values: Row | None = None


@dataclass(frozen=True, slots=True)
class Compact:
    """Appends to `events` once for each of `rows`, and waits until segments were merged."""

    rows: Sequence[Row]


@dataclass(frozen=True, slots=True)
class Expire:
    """Lets a retention period remove the old rows of `events`."""


@dataclass(frozen=True, slots=True)
class Kill:
    """Starts to read the views, and kills the driver `delay` seconds later, when it may be refreshing one."""

    delay: float = 0.0


@dataclass(frozen=True, slots=True)
class Replace:
    """Gives a view another definition."""

    view: View


Action = Write | ChangeRows | Compact | Expire | Kill | Replace


def _write(random: Random, table: str, least: int, *, overwrite: bool = False) -> Write:
    return Write(table, random_rows(random, table, random.randint(least, 8)), overwrite)


def _change(random: Random, *columns: str) -> ChangeRows:
    old, new = random_rows(random, "events", 2)
    return ChangeRows(old["site"], {name: new[name] for name in columns})


def _late(random: Random) -> Write:
    return Write(
        "events", [{**row, "at": f"{EXPIRED}-03-01 10:20:00"} for row in random_rows(random, "events", 3)]
    )


STEPS: Mapping[str, Callable[[Random, Sequence[View]], Sequence[Action]]] = {
    "append": lambda random, _: [_write(random, "events", 1)],
    "append nothing": lambda _random, _: [Write("events", [])],
    "append an extreme row": lambda random, _: [Write("events", [extreme_event(random)])],
    "append to the joined table": lambda random, _: [Write("sites", random_rows(random, "sites", 1))],
    "append to both tables": lambda random, _: [
        _write(random, "events", 1),
        Write("sites", random_rows(random, "sites", 1)),
    ],
    "overwrite": lambda random, _: [_write(random, "events", 1, overwrite=True)],
    "overwrite with nothing": lambda _random, _: [Write("events", [], overwrite=True)],
    "overwrite and append": lambda random, _: [
        _write(random, "events", 0, overwrite=True),
        _write(random, "events", 1),
    ],
    "overwrite the joined table": lambda random, _: [_write(random, "sites", 0, overwrite=True)],
    "compact": lambda random, _: [Compact(random_rows(random, "events", MIN_RUN + 2))],
    "expire": lambda _random, _: [Expire()],
    "append and expire": lambda random, _: [_write(random, "events", 1), Expire()],
    "expire and append late rows": lambda random, _: [Expire(), _late(random)],
    "expire late rows": lambda random, _: [Expire(), _late(random), Expire()],
    "delete": lambda random, _: [_change(random)],
    "update": lambda random, _: [_change(random, "site", "at", "price")],
    "update and append": lambda random, _: [_change(random, "paid", "score"), _write(random, "events", 1)],
    "kill": lambda _random, _: [Kill()],
    "append and kill": lambda random, _: [_write(random, "events", 1), Kill(random.uniform(0, 1.5))],
    "replace a view": lambda random, views: [
        Replace(with_other_filter(random, random.choice([each for each in views if not each.has_history])))
    ],
}
ONLY_APPENDS = ("append", "append an extreme row", "compact")
"""The steps that a view must process in its reported mode. After a kill, it may also repeat changes that it had not stored."""


def random_steps(random: Random) -> list[str]:
    """Every key of `STEPS` in random order, with further appends between them, and two extreme rows in a row."""
    groups = [[name] for name in STEPS] + [["append"]] * 8 + [["append an extreme row"] * 2 + ["append"]]
    return [name for group in random.sample(groups, len(groups)) for name in group]

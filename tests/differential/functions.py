"""Compares the examples of all SQL functions, which are read from the function registry of the installed Spark.

Where plain Spark has the same way in, both sides use the same client. JSON results are compared with what PySpark collects.
Examples without a FROM clause that have the same column types share a query, so they take the same path through the service
as each would alone. If either side fails on such a query, its examples run separately.
"""

from __future__ import annotations

import functools
import random
import re
import threading
from collections import defaultdict
from collections.abc import Callable, Iterator, Mapping, Sequence
from concurrent.futures import ThreadPoolExecutor
from dataclasses import dataclass

from tests.differential.json_values import matches, parsed
from tests.differential.known import Known
from tests.differential.report import EQUAL, Kind, Report, Verdict, different, known, not_judged, of_errors
from tests.differential.sides import Sides
from tests.differential.ways import Outcome, Ways

BATCH = 25
WAYS = ("rest", "arrow", "python", "jvm", "livy", "jdbc", "connect")
_VARYING = re.compile(
    r"\b(rand|randn|random|uuid|curdate|unix_timestamp)\(\)|\b(now|shuffle|aes_encrypt)\(|randomUUID"
    r"|\b(current_(date|time|timestamp|user)|localtime(stamp)?|(session_)?user)\b",
    re.IGNORECASE,
)
_JDBC_TYPES = {"interval_year_month": "string", "interval_day_time": "string"}

Run = Callable[[Sequence[str]], list[Outcome]]


@dataclass(frozen=True, slots=True)
class Example:
    """A query, and the settings (`key=value`) that the function's documentation has set before it."""

    query: str
    settings: tuple[str, ...] = ()


def examples_in(documentation: str) -> Iterator[Example]:
    """The statements after the prompt `>`. They end with a semicolon at the end of a line, or else with their line."""
    settings: dict[str, str] = {}
    for block in re.split(r"^\s*> ", documentation, flags=re.MULTILINE)[1:]:
        ended = re.match(r"(.*?);[ \t]*$", block, re.DOTALL | re.MULTILINE)
        text = (ended[1] if ended else block.partition("\n")[0]).strip()
        if setting := re.fullmatch(r"SET (([\w.]+)\s*=.*)", text, re.IGNORECASE):
            settings[setting[2]] = setting[1]
        else:
            yield Example(text, tuple(settings.values()))


def compare(sides: Sides, report: Report, seed: int, size: int | None) -> None:
    """Compares a sample of `size` examples, or all of them for None."""
    with sides.applications() as context:
        documented = sides.plain.call("function_examples")
        examples = sorted({one for text in documented.values() for one in examples_in(text)}, key=repr)
        print(f"{len(documented)} functions have {len(examples)} distinct examples.", flush=True)
        if size is not None:
            examples = random.Random(seed).sample(examples, min(size, len(examples)))
        ways = Ways(sides, context)
        thrift = sides.start_thrift_server()
        connect = sides.connect and sides.start_connect_server()
        comparison = _Comparison(_oracles(sides, thrift, connect), ways)
        with ThreadPoolExecutor(len(WAYS)) as pool:
            for batch in _batches(examples, sides):
                judged = pool.map(functools.partial(comparison.verdicts, batch=batch), WAYS)
                for way, verdicts in zip(WAYS, judged, strict=True):
                    for example, verdict in zip(batch, verdicts, strict=True):
                        report.add("functions", way, "; ".join([*example.settings, example.query]), verdict)
        ways.close()
        sides.plain.call("close_jdbc", thrift)
        if sides.connect:
            sides.connect.call("close", connect)


def _oracles(sides: Sides, thrift: str, connect: str | None) -> dict[str, Run]:
    def remembered(run: Run) -> Run:
        cached, lock = functools.cache(run), threading.Lock()

        def once(texts: Sequence[str]) -> list[Outcome]:
            with lock:
                return cached(tuple(texts))

        return once

    python = remembered(functools.partial(sides.plain.call, "in_python"))
    oracles = {
        **dict.fromkeys(("rest", "python", "livy"), python),
        "arrow": functools.partial(sides.plain.call, "as_arrow"),
        "jvm": remembered(functools.partial(sides.plain.call, "in_jvm")),
        "jdbc": functools.partial(sides.plain.call, "over_jdbc", thrift),
    }
    if sides.connect:
        oracles["connect"] = functools.partial(sides.connect.call, "run", connect)
    return oracles


def _batches(examples: Sequence[Example], sides: Sides) -> Iterator[list[Example]]:
    by_types = defaultdict(list)
    for example in examples:
        simple = not example.settings and example.query.upper().startswith("SELECT ")
        if simple and (types := sides.plain.call("expression_types", example.query)):
            by_types[tuple(types)].append(example)
        else:
            yield [example]
    for group in by_types.values():
        yield from (group[at : at + BATCH] for at in range(0, len(group), BATCH))


def _outcome(run: Run, batch: Sequence[Example]) -> Outcome:
    settings = batch[0].settings
    query = ", ".join([batch[0].query, *(example.query[len("SELECT ") :] for example in batch[1:])])
    resets = [f"RESET {setting.partition('=')[0]}" for setting in settings]
    return run([*(f"SET {setting}" for setting in settings), query, *resets])[len(settings)]


def _split(outcome: Outcome, parts: int) -> list[Outcome]:
    """The outcome of each example of a batch. They all have the same number of columns."""
    width = len(outcome["names"]) // parts
    return [
        {
            "names": outcome["names"][one],
            "types": outcome["types"][one],
            "rows": [row[one] for row in outcome["rows"]],
        }
        for one in (slice(at * width, (at + 1) * width) for at in range(parts))
    ]


class _Comparison:
    def __init__(self, oracles: Mapping[str, Run], ways: Ways) -> None:
        self._oracles, self._ways = oracles, ways

    def verdicts(self, way: str, batch: Sequence[Example]) -> list[Verdict]:
        if way not in self._oracles:
            return [not_judged("Spark Connect needs Spark 4")] * len(batch)
        if batch[0].settings and way in ("rest", "arrow"):
            return [not_judged("the example needs SET, and a SQL job is a single statement")]
        plain, seen = _outcome(self._oracles[way], batch), _outcome(getattr(self._ways, way), batch)
        if "error" in plain or "error" in seen:
            return self._of_failed(way, batch, plain, seen)
        if len(plain["names"]) != len(seen["names"]):
            return [different(plain, seen)] * len(batch)

        def collected(at: int) -> Outcome:
            outcome = _outcome(self._oracles["python"], batch)
            return outcome if "error" in outcome else _split(outcome, len(batch))[at]

        parts = zip(batch, _split(plain, len(batch)), _split(seen, len(batch)), strict=True)
        return [judge(way, *part, functools.partial(collected, at)) for at, part in enumerate(parts)]

    def _of_failed(self, way: str, batch: Sequence[Example], plain: Outcome, seen: Outcome) -> list[Verdict]:
        if len(batch) > 1:
            alone = [self.verdicts(way, [example])[0] for example in batch]
            explained = "error" in plain or any(verdict.kind is Kind.DIFFERENT for verdict in alone)
            return alone if explained else [different("the batch succeeds", seen)] * len(batch)
        if "error" in plain and "error" not in _outcome(self._oracles["jvm"], batch):
            return [not_judged(f"plain Spark cannot deliver the value to the client ({way})")]
        return [of_errors(plain, seen)]


def judge(
    way: str, example: Example, plain: Outcome, seen: Outcome, collected: Callable[[], Outcome]
) -> Verdict:
    """The verdict on two results. `collected` returns the result in plain PySpark."""
    types = [_JDBC_TYPES.get(kind, kind) if way == "jdbc" else kind for kind in plain["types"]]
    if (plain["names"], types, len(plain["rows"])) != (seen["names"], seen["types"], len(seen["rows"])):
        return different(plain, seen)
    if _VARYING.search(example.query):
        return not_judged("the value is random, or depends on the time or the user; the columns are equal")
    if matches(seen["rows"], plain["rows"]) if way in ("rest", "livy") else seen["rows"] == plain["rows"]:
        return EQUAL if types == plain["types"] else known(Known.JDBC_INTERVALS)
    if way == "rest" and matches(seen["rows"], plain["rows"], null_for_nan=True):
        return known(Known.NOT_FINITE)
    if way == "jdbc" and _is_nested_as_json(plain, seen, collected):
        return known(Known.JDBC_NESTED)
    return different(plain, seen)


def _is_nested_as_json(plain: Outcome, seen: Outcome, collected: Callable[[], Outcome]) -> bool:
    """Whether every cell that differs from the Thrift Server's is a nested value in valid JSON with the same content."""

    def same_content(row: int, column: int) -> bool:
        cell, expected = seen["rows"][row][column], plain["rows"][row][column]
        if cell == expected:
            return True
        if plain["types"][column] not in ("array", "map", "struct") or not isinstance(
            parsed(cell), (list, dict)
        ):
            return False
        if cell.replace('"', "") == (expected or "").replace('"', ""):
            return True
        return "rows" in collected() and matches(parsed(cell), collected()["rows"][row][column])

    return all(
        same_content(row, column)
        for row in range(len(plain["rows"]))
        for column in range(len(plain["types"]))
    )

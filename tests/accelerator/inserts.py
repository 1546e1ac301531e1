"""Stores generated literals with INSERT … VALUES in a real driver, and compares the files with those of a Parquet table.

Each statement runs twice on the stored table, because the second run may reuse the plan of the first instead of Spark's parser.
"""

from __future__ import annotations

import json
import tempfile
from collections import Counter
from collections.abc import Iterator
from dataclasses import dataclass
from pathlib import Path
from random import Random

from checkpoint.base import newest_good
from checkpoint.epoch import list_manifests
from tests.accelerator import tables
from tests.accelerator.tables import Column, quoted
from tests.integration.harness.inserts import outcome
from tests.integration.harness.table_context import Context

STATEMENTS_PER_TABLE = 10
_COLUMNS = (
    *tables.COLUMNS,
    Column("v", "str", "varchar(4)", lambda _: ("", "a", "abcd", "abcd  ", "😀é", "it's", "a" * 5)),
    Column("x", "binary", "binary", lambda _: ("", "00", "ff00", "c328")),
)
_SUFFIXES = {"int": ("", "", "", "L"), "dec": ("", "", "BD"), "dbl": ("", "D")}
_READ = """
    spark.conf.set("spark.sql.session.timeZone", "UTC")
    def contents(*folders):
        frame = spark.read.option("parquet.page.verify-checksum.enabled", "true").parquet(*folders)
        as_text = "hex({0})", "string({0})"
        items = [as_text[kind != "binary"].format(name) for name, kind in frame.dtypes]
        return frame.dtypes, [list(row) for row in frame.selectExpr(*items).collect()]
    return contents(*config["ours"]), contents(config["plain"])"""
_LAST_EXECUTION = """
    spark.sparkContext._jsc.sc().listenerBus().waitUntilEmpty()
    return spark._jsparkSession.sharedState().statusStore().executionsList().last().executionId()"""


@dataclass(frozen=True, slots=True)
class Statement:
    """`values` follows the table's name. With a time zone, it runs in a JDBC session, and otherwise as a SQL job."""

    values: str
    args: list[object]
    zone: str | None


def generate(random: Random) -> tuple[str, list[Statement]]:
    """The columns of a table, and statements that insert into it. Some have a value that does not fit."""
    columns = random.sample(_COLUMNS, random.randint(1, 6))
    zone = random.choice(list(tables.TRANSITIONS))
    statements = [
        _statement(random, columns, random.choice((None, zone))) for _ in range(STATEMENTS_PER_TABLE)
    ]
    return ", ".join(f"c{at} {each.type}" for at, each in enumerate(columns)), statements


def _statement(random: Random, columns: list[Column], zone: str | None) -> Statement:
    sources = [random.choice(_COLUMNS) if random.random() < 0.05 else each for each in columns]
    pools, args = [each.pool(random) for each in sources], list[object]()

    def value(column: Column, pool: list[object]) -> str:
        if random.random() < 0.1:
            return "null"
        chosen = random.choice(pool)
        if (
            zone is None
            and isinstance(chosen, int | float if column.kind != "str" else str)
            and random.random() < 0.3
        ):
            args.append(chosen)
            return "?"
        return _literal(random, column, str(chosen))

    rows = [", ".join(map(value, sources, pools)) for _ in range(random.choice((1, 1, 2, 5, 20)))]
    return Statement(f"values ({'), ('.join(rows)})", args, zone)


def _literal(random: Random, column: Column, text: str) -> str:
    if text.endswith(("NaN", "Infinity")) and column.kind == "dbl":
        return f"double('{text}')"
    if column.kind in _SUFFIXES:
        return text + random.choice(_SUFFIXES[column.kind])
    prefix = {"date": "date ", "ts": f"{column.type} ", "binary": "x"}.get(column.kind, "")
    return text if column.kind == "bool" else prefix + quoted(text)


def differences(seed: int, numbers: range, counts: Counter[str]) -> Iterator[str]:
    """Compares the tables with these numbers, each of which depends only on the seed and its number. Updates `counts`."""
    with tempfile.TemporaryDirectory(prefix="jobserver-inserts-") as folder:
        context = Context(Path(folder))
        try:
            for number in numbers:
                columns, statements = generate(Random(f"inserts {seed} {number}"))
                for found in _compare(context, f"t{number}", columns, statements, counts):
                    yield f"seed {seed}, table {number} ({columns}): {found}"
        finally:
            context.process.stop()


def _compare(
    context: Context, name: str, columns: str, statements: list[Statement], counts: Counter[str]
) -> Iterator[str]:
    def run(table: str, statement: Statement) -> object:
        return outcome(
            context, f"insert into {table} {statement.values}", statement.args, zone=statement.zone
        )

    plain = context.folder / name
    context.sql(
        f"create table {name} ({columns})",
        f"create table plain_{name} ({columns}) using parquet location '{plain}'",
        f"insert into plain_{name} table {name}",  # gives the folder a schema
    )
    for statement in statements:
        expected, first, executions = (
            run(f"plain_{name}", statement),
            run(name, statement),
            context.python(_LAST_EXECUTION),
        )
        second, failed = run(name, statement), isinstance(expected, tuple)
        counts["equal errors" if failed else "stored"] += 1
        counts["with a reused plan"] += not failed and context.python(_LAST_EXECUTION) == executions
        if any(each != expected if failed else isinstance(each, tuple) for each in (first, second)):
            yield f"{statement}\n  Spark: {expected}\n  stored table: {first}, then {second}"
    files = context.driver.files
    record = newest_good(files, "ctx-1", list_manifests(files, "ctx-1"), b"cluster secret").objects[name]
    folders = [str(context.checkpoint / path) for path in record.paths]
    (schema, rows), (sparks_schema, sparks_rows) = context.python(_READ, ours=folders, plain=str(plain))
    ours, theirs = Counter(map(json.dumps, rows)), Counter(map(json.dumps, sparks_rows * 2))
    counts["rows"] += len(sparks_rows)
    if schema != sparks_schema:
        yield f"Spark's schema: {sparks_schema}\n  stored table's: {schema}"
    if ours != theirs:
        yield f"only Spark: {list(theirs - ours)[:3]}\n  only the stored table: {list(ours - theirs)[:3]}"

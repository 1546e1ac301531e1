"""The 22 TPC-H queries at scale factors 0.1 and 10, over REST and in plain PySpark.

This workload is derived from the TPC-H benchmark of the Transaction Processing Performance Council. It does not follow the
rules of that benchmark, so its results are not comparable to published TPC-H results. `tpchgen-cli` generates the data.
"""

from __future__ import annotations

import re
import subprocess
import sys
import tempfile
from dataclasses import replace
from pathlib import Path
from statistics import geometric_mean, median

from benchmarks.cluster import cluster
from benchmarks.dashboard_sides import (
    ACCELERATED,
    CONTEXT,
    InDuckDb,
    InPySpark,
    OverRest,
    Response,
    check_equal,
    started,
)
from benchmarks.measure import Effort, Goal, GoalBasis, Section, Series
from benchmarks.memory_use import cap_accelerator, peak_memory
from benchmarks.plain import SETTINGS, Plain

SCALE = 0.1
"""The TPC-H scale factor of the small benchmark."""
LARGE_SCALE, LARGE_GIBIBYTES = 10, 2
LOAD_LIMIT = 3600.0
REST_ROWS = 10_000
"""The default row limit of a response. At the large scale, query 16 has more rows."""


def queries(scale: float = SCALE) -> dict[str, str]:
    """Returns the queries of `tpch_queries.sql`, by name."""
    text = (
        Path(__file__).with_name("tpch_queries.sql").read_text().replace("{fraction}", f"{0.0001 / scale:f}")
    )
    return dict(re.findall(r"^-- (Q\d+)\n(.*?);$", text, re.MULTILINE | re.DOTALL))


def generate(folder: Path, scale: float = SCALE) -> dict[str, Path]:
    """Writes the tables as Parquet files, and returns the file of each table."""
    command = [Path(sys.executable).with_name("tpchgen-cli"), "parquet", "--quiet"]
    subprocess.run([*command, f"--scale-factor={scale}", f"--output-dir={folder}"], check=True)
    return {file.stem: file for file in sorted(folder.glob("*.parquet"))}


def _small_tables(folder: Path) -> dict[str, str]:
    """Repartitions the tables, because Spark would otherwise process each of these small files on only one core."""
    return {
        name: f"select /*+ repartition(2) */ * from parquet.`{file}`"
        for name, file in generate(folder).items()
    }


def run(effort: Effort) -> Section:
    """Measures each query alternately over REST and in plain PySpark. Raises Refused if any rows or their order differ."""
    texts = queries()
    plain_series = [Series(f"{name}, plain PySpark") for name in texts]
    series = [
        Series(f"{name}, over REST", baseline=each) for name, each in zip(texts, plain_series, strict=True)
    ]
    with (
        tempfile.TemporaryDirectory() as folder,
        started(_small_tables(Path(folder)), 2) as (bench, plain),
    ):
        rest, warm_up = OverRest(bench, "&reuse=false"), effort.times(3, 0)
        for turn in range(warm_up + effort.rounds_of(3)):
            expected, responses = plain.run(list(texts.values())), rest.run(list(texts.values()))
            check_equal(responses, expected)
            if turn >= warm_up:
                for one, response in zip(plain_series + series, expected + responses, strict=True):
                    one.values.append(response.seconds)
        on_spark = [name for name, each in zip(texts, responses, strict=True) if each.engine != ACCELERATED]
    return Section(
        "Queries derived from TPC-H",
        f"The 22 queries at scale factor {SCALE} on cached tables, with the same values in every round and no result cache.",
        series,
        _notes(series, on_spark),
    )


def run_large(effort: Effort) -> Section:
    """Measures the first request of each query on tables that are larger than the accelerator's memory. Raises Refused."""
    scale, memory = SCALE if effort.quick else LARGE_SCALE, f"{LARGE_GIBIBYTES}GiB"
    texts, settings = (
        queries(scale),
        SETTINGS | {"spark.driver.memory": "4g", "spark.sql.shuffle.partitions": "16"},
    )
    with cluster(1, "cold") as bench, Plain(bench.folder, settings) as process:
        files = generate(bench.folder / "tpch", scale)
        bench.create_context(CONTEXT, {"accelerator-memory": memory})
        for name, file in files.items():
            bench.run(
                CONTEXT,
                "build_table",
                {"name": name, "text": f"select * from parquet.`{file}`"},
                limit=LOAD_LIMIT,
            )
            process.run("view_on_files", [{"name": name, "folder": str(file)}])
        OverRest(bench).run(["select count(*) from region"])  # starts the accelerator's process
        cap_accelerator(bench, LARGE_GIBIBYTES * 2**30)
        sides = OverRest(bench), InDuckDb(files, memory), InPySpark(process)
        found = [[side.run([text])[0] for side in sides] for text in texts.values()]
        memory_use = peak_memory(bench, f"scale factor {scale}")
    rest, duckdb, plain = map(list, zip(*found, strict=True))
    check_equal(rest, [replace(each, rows=each.rows[:REST_ROWS]) for each in plain])
    on_spark = [name for name, each in zip(texts, rest, strict=True) if each.engine != ACCELERATED]
    each_query = [
        Series(name, values=[own.seconds], baseline=Series("DuckDB alone", values=[theirs.seconds]))
        for name, own, theirs in zip(texts, rest, duckdb, strict=True)
    ]
    return Section(
        "Queries derived from TPC-H, on large tables",
        f"The first request of each query at scale factor {scale}. The accelerator and DuckDB alone have {memory}. "
        "DuckDB and plain PySpark read the generated Parquet files. The times over REST include copying the files.",
        [
            _total(rest, duckdb, "DuckDB alone", 1.5),
            _total(rest, plain, "plain PySpark", 1 / 5),
            *each_query,
            *memory_use,
        ],
        [f"All results equal those of plain PySpark. Executed by Spark: {', '.join(on_spark) or 'none'}."],
    )


def _total(ours: list[Response], theirs: list[Response], side: str, ratio: float) -> Series:
    baseline = Series(f"total, {side}", values=[sum(each.seconds for each in theirs)])
    goal = Goal(0.5, ratio, GoalBasis.RATIO)
    return Series(f"total, against {side}", "s", (goal,), baseline, [sum(each.seconds for each in ours)])


def _notes(series: list[Series], on_spark: list[str]) -> list[str]:
    times = [(median(each.baseline.values), median(each.values)) for each in series if each.baseline]
    plain, rest = (sum(each) for each in zip(*times, strict=True))
    return [
        f"All {len(series)} results equal those of plain PySpark.",
        f"Accelerated: {len(series) - len(on_spark)} of {len(series)}. Executed by Spark: {', '.join(on_spark) or 'none'}.",
        f"Geometric mean: {geometric_mean(theirs / ours for theirs, ours in times):.1f} times as fast as plain PySpark.",
        f"Sum of the medians: {rest:.2f} s over REST, {plain:.2f} s in plain PySpark.",
    ]

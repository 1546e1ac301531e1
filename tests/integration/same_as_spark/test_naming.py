"""Naming keeps a DataFrame's rows, order and values, and nothing writes through it. The oracle is the frame before naming."""

from __future__ import annotations

import os
import signal
from pathlib import Path

import pyspark

from tests.integration.harness.live_cluster import Live

CODE = """
SETTINGS = {
    "spark.sql.session.timeZone": "Asia/Tokyo",
    "spark.sql.legacy.timeParserPolicy": "LEGACY",
    "spark.sql.ansi.enabled": "false",
    "spark.sql.parquet.outputTimestampType": "TIMESTAMP_MILLIS",
    "spark.sql.parquet.datetimeRebaseModeInWrite": "LEGACY",
}

def rows(frame):
    numbers = {"timestamp": "unix_micros", "date": "unix_date"}  # as text, these would depend on the reader's settings
    casts = [f"{numbers.get(kind, 'string')}({name})" for name, kind in frame.dtypes]
    return [list(row) for row in frame.selectExpr(*casts).collect()]

def make(spark, env, config):
    for key, value in SETTINGS.items():
        spark.conf.set(key, value)
    uneven = spark.range(0, 60, 1, 6).where("id < 10 or id > 24").selectExpr(
        "id", "repeat(md5(string(id)), int(id)) h", "to_date('1/2/2026', 'MM/dd/yyyy') d",
        "date'1582-10-10' old", "timestamp'2026-01-01 00:00:00.000001' t")
    csv = lambda path: spark.read.schema("t timestamp, d date").option("dateFormat", "MM/dd/yyyy").csv(path)
    cases = {
        "naming_sync": (uneven, {}),
        "naming_files": (uneven, {"storage_level": "NONE", "force_computation": False}),
        "naming_async": (uneven, {"durability": "async"}),
        "naming_source": (csv(config["steady"]), {"strategy": "source"}),
        "naming_changing": (csv(config["changing"]), {"strategy": "source"}),
    }
    built = {name: rows(frame) for name, (frame, _) in cases.items()}
    for name, (frame, options) in cases.items():
        env.named_objects.update(name, lambda: frame, **options)
    return built

def read(spark, env, config):
    return {name: rows(env.named_objects.get(name)) for name in config["names"]}

def write(spark, env, config):
    accepted = []
    for name in config["names"]:
        env.named_objects.get(name).createOrReplaceTempView("own")
        empty = spark.createDataFrame([], spark.table("own").schema)
        for overwrite in (False, True):
            try:
                empty.write.insertInto("own", overwrite)
                accepted.append(name)
            except Exception as error:
                assert "UNSUPPORTED" in str(error) or "does not support" in str(error), error
    return accepted

def drop_views(spark, env, config):
    env.named_objects.update("naming_viewed", lambda: spark.range(5))
    frame = env.named_objects.get("naming_viewed")
    cached = []
    for create, drop in [(frame.createOrReplaceTempView, spark.catalog.dropTempView),
                         (frame.createOrReplaceGlobalTempView, spark.catalog.dropGlobalTempView)]:
        create("naming_view")
        cached += [drop("naming_view"), frame.storageLevel.useMemory]
    frame.createOrReplaceTempView("naming_view")
    spark.sql("create or replace temp view naming_view as select 1")
    frame.createOrReplaceTempView("naming_view")
    cached += [spark.catalog.isCached("naming_view"), spark.table("naming_view").sameSemantics(frame)]
    spark.sql("drop view naming_view")
    return [*cached, frame.storageLevel.useMemory]

def refuse(spark, env, config):
    starts = []
    for columns in config["selections"]:
        try:
            env.named_objects.update("naming_refused", lambda: spark.sql(f"select {columns}"))
        except ValueError as error:
            starts.append(str(error).split()[0])
    return starts
"""


def test_named_rows_stay_as_built_and_cannot_be_written(live: Live, context: str, tmp_path: Path) -> None:
    code = live.upload(CODE, name="naming")
    paths = {name: str(tmp_path / f"{name}.csv") for name in ("steady", "changing")}
    for path in paths.values():
        Path(path).write_text("2026-07-01 12:00:00,1/2/2026\n")
    built = live.value(code, "naming:make", context, paths)
    names = {"names": list(built)}
    assert built["naming_source"] == [[1782874800_000000, 20455]]
    assert live.value(code, "naming:write", context, names) == []
    assert live.value(code, "naming:read", context, names) == built

    def shown(name: str) -> dict[str, object]:
        return dict(live.get(f"/contexts/{context}/objects/{name}"))

    live.eventually(lambda: shown("naming_async")["checkpointed"], bool)
    versions = {name: shown(name)["version"] for name in built}
    Path(paths["changing"]).write_text("")
    os.kill(live.driver(context).pid, signal.SIGKILL)
    assert live.value(code, "naming:read", context, names) == {**built, "naming_changing": []}
    assert [name for name in built if shown(name)["version"] != versions[name]] == ["naming_changing"]


def test_dropping_a_view_of_a_named_dataframe_keeps_the_cache_that_jobs_share(
    live: Live, context: str
) -> None:
    assert live.value(live.upload(CODE, name="naming"), "naming:drop_views", context) == [True] * 7


def test_a_frame_that_cannot_be_stored_is_refused_with_the_remedy_first(live: Live, context: str) -> None:
    remedies = {"1 a, 2 A": "Rename", "make_interval(1, 2) c": "Cast"}
    if not pyspark.__version__.startswith("3."):  # Spark 3.5 cannot select an empty struct
        remedies["struct() c"] = "Drop"
    code = live.upload(CODE, name="naming")
    assert live.value(code, "naming:refuse", context, {"selections": list(remedies)}) == list(
        remedies.values()
    )

"""Scripts that configure and stop Spark. Each asserts what plain Spark does, or what is reported where that cannot be."""

import pytest

IMPORTS = """
import sys
from pyspark import SparkConf, SparkContext
from pyspark.sql import SparkSession
folder = sys.argv[1]
"""
AS_ON_PLAIN_SPARK = {
    "settings": """
conf = SparkConf().set("spark.sql.sources.partitionOverwriteMode", "dynamic").set("spark.own.key", "1")
conf.set("spark.sql.session.timeZone", "Asia/Tokyo").set("spark.hadoop.textinputformat.record.delimiter", ",")
open(f"{folder}/extra.py", "w").write("import os\\ndef get(_): return os.environ['COLOR']")
open(f"{folder}/text", "w").write("a,b")
sc = SparkContext(conf=conf, pyFiles=[f"{folder}/extra.py"], environment={"COLOR": "red"})
spark = SparkSession(sc)
for day in (1, 2):
    spark.sql(f"select 0 as n, {day} as day").write.mode("overwrite").partitionBy("day").parquet(f"{folder}/t")
assert spark.read.parquet(f"{folder}/t").count() == 2
assert spark.newSession().sql("select hour(timestamp_seconds(0))").first()[0] == 9
assert sc.getConf().get("spark.own.key") == "1"
assert sc.textFile(f"{folder}/text").collect() == ["a", "b"]
assert sc.parallelize([0], 1).map(lambda x: __import__("extra").get(x)).collect() == ["red"]
spark.range(1).createTempView("old")
spark.stop()
spark = SparkSession.builder.getOrCreate()
assert not spark.catalog.tableExists("old") and spark.conf.get("spark.own.key", None) is None
assert spark.sparkContext.textFile(f"{folder}/text").collect() == ["a,b"]
""",
    "docstrings": """
for method in (SparkSession.getActiveSession, SparkSession.stop, SparkContext.getOrCreate, SparkSession.Builder.getOrCreate):
    assert ".. versionadded::" in method.__doc__ and method.__module__.startswith("pyspark."), method
import ast, inspect
from pyspark import RDD, StatusTracker
from pyspark.sql import Catalog, DataFrame, DataFrameReader, DataFrameWriter
from pyspark.sql.streaming import DataStreamWriter
lost, sql_classes = [], (Catalog, DataFrame, DataFrameReader, DataFrameWriter, DataStreamWriter)
for owner in (SparkContext, SparkSession, RDD, StatusTracker, *sql_classes):
    for node in ast.parse(inspect.getsource(owner)).body[0].body:
        if isinstance(node, ast.FunctionDef) and not node.name.startswith("_") and (text := ast.get_docstring(node)):
            member = vars(owner)[node.name]
            if text.splitlines()[0] not in (getattr(member, "__func__", member).__doc__ or ""):
                lost.append(f"{owner.__name__}.{node.name}")
assert set(lost) <= {"SparkSession.builder"}, lost  # PySpark itself replaces that one
""",
    "rdds": """
from py4j.protocol import Py4JJavaError
sc = SparkContext()
assert sc.parallelize([("k", 1)], 1).partitionBy(2).lookup("k") == [1]
assert len(sc.statusTracker().getJobIdsForGroup()) == 1
assert set(sc.getJobTags()) == set()
try:
    sc.parallelize([0], 1).map(lambda x: 1 / x).collect()
except Py4JJavaError:
    pass
""",
}


def run(live, context, source, folder):
    name = live.upload(IMPORTS + source)
    reply = live.submit(name, "script:__main__", context, {"arguments": [str(folder)]}, timeout=120)
    return live.job(reply.json["jobId"])


@pytest.mark.parametrize("name", AS_ON_PLAIN_SPARK)
@pytest.mark.sample
def test_a_script_behaves_as_on_plain_spark(live, context, tmp_path, name):
    job = run(live, context, AS_ON_PLAIN_SPARK[name], tmp_path)
    assert (job["status"], job.get("warnings")) == ("FINISHED", None), job


def test_a_job_neither_stops_spark_nor_changes_the_hadoop_configuration_of_others(live, context):
    code = live.upload("""
def run(spark, env, config):
    hadoop = spark._jsc.hadoopConfiguration
    before = hadoop().get("left.over")
    hadoop().set("left.over", "yes")
    spark._jsc.stop()
    spark._jsparkSession.stop()
    spark._jsc.sc().stopInNewThread()
    return [before, hadoop().get("left.over"), spark.range(3).count()]
""")
    driver = live.driver(context)
    assert [live.value(code, "job:run", context) for _ in range(2)] == [[None, "yes", 3]] * 2
    assert live.driver(context) == driver


@pytest.mark.parametrize(
    ("builder", "key"),
    [
        ("config('spark.sql.warehouse.dir', folder)", "spark.sql.warehouse.dir"),
        ("enableHiveSupport()", "spark.sql.catalogImplementation"),
    ],
)
def test_an_ignored_setting_is_a_warning_and_a_misplaced_write_fails(live, context, tmp_path, builder, key):
    start = f"spark = SparkSession.builder.{builder}.getOrCreate()\n"
    job = run(live, context, start + "spark.sql('create temp view v as select 1')", tmp_path)
    assert job["status"] == "FINISHED", job
    assert [text.split()[0] for text in job["warnings"]] == [key]
    for write in (
        "range(1).write.saveAsTable('misplaced')",
        "sql('create table misplaced (a int) using csv')",
    ):
        failed = run(live, context, f"{start}spark.{write}", tmp_path)
        assert "This write is refused" in str(failed["result"]), failed
        assert failed["warnings"] == job["warnings"]


def test_a_failed_script_keeps_its_error_and_its_warnings(live, context, tmp_path):
    source = "SparkSession.builder.config('spark.executor.memory', '7g').getOrCreate()\nsys.exit(3)"
    job = run(live, context, source, tmp_path)
    assert job["status"] == "ERROR", job
    assert [text.split()[0] for text in job["warnings"]] == ["spark.executor.memory"]
    assert "3" in job["result"]["message"]
    assert "\x1e" not in job["result"].get("stack", "")


def test_stopping_a_streaming_context_ends_only_the_stream(live, context, tmp_path):
    source = """
import threading
from pyspark.streaming import StreamingContext
open(f"{folder}/runs", "a").write("x")
sc = SparkContext()
streaming, seen = StreamingContext(sc, 0.2), threading.Event()
streaming.queueStream([sc.parallelize([1], 1)]).foreachRDD(lambda rdd: seen.set())
streaming.start()
assert seen.wait(60)
streaming.stop()
"""
    driver = live.driver(context)
    for runs in ("x", "xx"):
        job = run(live, context, source, tmp_path)
        assert (job["status"], (tmp_path / "runs").read_text()) == ("FINISHED", runs), job
    assert live.driver(context) == driver


def test_concurrent_jobs_have_their_own_hadoop_configurations(live, context, tmp_path):
    (tmp_path / "text").write_text("a,b;c")
    code = live.upload("""
import pathlib, time
def run(spark, env, config):
    folder = pathlib.Path(config["folder"])
    spark._jsc.hadoopConfiguration().set("textinputformat.record.delimiter", config["mark"])
    (folder / f"ready{config['mark']}").touch()
    while len(list(folder.glob("ready*"))) < 2:
        time.sleep(0.02)
    return spark.sparkContext.textFile(str(folder / "text"), 1).collect()
""")
    jobs = [live.start(code, "job:run", context, {"folder": str(tmp_path), "mark": mark}) for mark in ",;"]
    assert [live.ended(job)["result"] for job in jobs] == [["a", "b;c"], ["a,b", "c"]]


@pytest.mark.parametrize("writer", ["write", "write.format('parquet')"], ids=["stored", "files"])
def test_with_another_warehouse_only_writes_to_managed_tables_fail(live, context, tmp_path, writer):
    made = run(
        live, context, f"SparkSession.builder.getOrCreate().range(2).{writer}.saveAsTable('kept')", tmp_path
    )
    assert made["status"] == "FINISHED", made
    source = """
spark = SparkSession.builder.config("spark.sql.warehouse.dir", f"{folder}/other").getOrCreate()
rows = spark.range(5)
for number, write in enumerate([
    lambda: rows.write.mode("overwrite").saveAsTable("kept"),
    lambda: rows.write.mode("append").saveAsTable("kept"),
    lambda: rows.write.insertInto("kept"),
    lambda: rows.writeTo("misplaced").using("parquet").create(),
    lambda: spark.sql("insert overwrite kept select 1"),
    lambda: spark.sql("create table misplaced like kept"),
    lambda: spark.sql("create database misplaced"),
    lambda: spark.sql("drop table if exists kept"),
    lambda: spark.sql("truncate table kept"),
    lambda: spark.sql("alter table kept rename to moved"),
    lambda: spark.newSession().sql("create table misplaced using parquet as select 1 as a"),
]):
    try:
        write()
    except Exception as error:
        assert "This write is refused" in str(error), (number, error)
    else:
        raise AssertionError(f"write {number} was not refused")
assert spark.table("kept").count() == 2
rows.write.parquet(f"{folder}/files")
rows.write.saveAsTable("located", path=f"{folder}/located")
spark.sql("insert into located select 1")
spark.sql(f"create table located_too using parquet location '{folder}/too' as select 1 as a")
assert spark.table("located").count() == 6
"""
    job = run(live, context, source, tmp_path)
    assert job["status"] == "FINISHED", job
    source = """
spark = SparkSession.builder.getOrCreate()
spark.sql("insert into kept select 1")
for table in ("kept", "located", "located_too"):
    spark.sql(f"drop table {table}")
"""
    later = run(live, context, source, tmp_path)
    assert later["status"] == "FINISHED", later

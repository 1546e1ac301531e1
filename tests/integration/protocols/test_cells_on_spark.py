"""What cells leave in Spark comes back in another driver. The fixture fills two sessions and kills their driver."""

import json
import lzma
import os
import signal
import uuid
from dataclasses import asdict
from functools import partial

import pyspark
import pytest

from jobserver.model import JobSpec, SqlQuery
from jobserver.model.jobs.cells import Cell, Language, closing_spec
from tests.frozen import FOLDER
from tests.integration.harness.driver_client import DriverProcess, Running, eventually

pytestmark = [pytest.mark.spark, pytest.mark.spark35, pytest.mark.rank(13)]

SPARK_4 = not pyspark.__version__.startswith("3.")
SALES = "def run(spark, env, config):\n    env.named_objects.update('sales', lambda: spark.range(0, config['n'], 1, 1))\n"
NOTEBOOK = """
from pyspark.sql import Window, functions as F
open(f"{here}/lines.csv", "w").write("1,a\\n2,b\\n")
open(f"{here}/gone.csv", "w").write("1\\n")
open(f"{here}/own_module.py", "w").write("FIVE = 5")
sc.addPyFile(f"{here}/own_module.py")
import own_module

huge = spark.range(10**15).groupBy(F.col("id") % 7).count()
local = spark.createDataFrame([(1, "x"), (2, "y")], "id int, word string")
csv = spark.read.csv(f"{here}/lines.csv", schema="id int, letter string")
joined = local.join(csv, "id").cache()
column, window, grouped = csv.id + 1, Window.partitionBy("letter").orderBy("id"), csv.groupBy()
uploaded = spark.read.json(sc.parallelize(['{"n": 6}'], 1), "n int")
ml = sc._jvm.org.apache.spark.ml  # pyspark.ml needs numpy
vectors = ml.feature.VectorAssembler().setInputCols(spark.range(1)._jdf.columns()).setOutputCol("features")
model = ml.regression.LinearRegression().setLabelCol("id").fit(vectors.transform(spark.range(0, 2, 1, 1)._jdf))
del ml, vectors
lines = spark.read.text(f"{here}/lines.csv")
lines.write.option("compression", "none").saveAsTable("copied")
first_sales = spark.read.table("sales")
spark.sql("create table prices as select id from range(0, 3, 1, 3)")
spark.sql("delete from prices where id = 0")
number = spark.sql("describe history prices").first().version
old_prices = spark.read.option("versionAsOf", number).table("prices")
old_prices.createTempView("as_frame")
spark.sql(f"create temporary view as_text as select * from prices version as of {number}")
spark.sql("delete from prices where id = 1")
chance = spark.range(1).select(F.rand())
drawn = chance.first()
shared, counted = sc.broadcast({"k": 2}), sc.accumulator(3)
words = sc.textFile(f"{here}/lines.csv", 1).map(lambda line: ("n", 1)).reduceByKey(lambda a, b: a + b, 1)
plus = spark.udf.register("plus", lambda n: n + own_module.FIVE, "int")
csv.select(plus("id").alias("id")).createTempView("more")
spark.range(4).createGlobalTempView("four")
spark.conf.set("spark.sql.session.timeZone", "Asia/Tokyo")
spark.sql("create table log (n int) using csv")
inserted = spark.sql("insert into log values (1)")
spark.conf.unset("posted")
factor = 2
scaled, scale = sc.parallelize([1], 1).map(lambda n: n * factor).cache(), F.udf(lambda n: n * factor, "int")
scale("id")
factor = 100

gone = spark.read.csv(f"{here}/gone.csv", schema="id int")
pinned = spark.range(1).localCheckpoint(eager=False)
pinned.createOrReplaceTempView("sales")
"""
LATE = """run = lambda spark, *_: spark.sql("insert into shop.visits values (2, 'tue')").columns"""
DBT = [
    "create database shop",
    "use shop",
    "create table orders using parquet partitioned by (day) as select 1 as id, 'mon' as day",
    "create table visits (id int, day string) using csv partitioned by (day)",
    "create table dropped (id int) using csv",
    "create view orders_seen as select * from orders",
    "create temporary view sold as select count(*) as n from default.sales",
    "set answer = 42",
    *(["declare seven = 7", "create temporary function twice(n int) returns int return 2 * n"] * SPARK_4),
]


class Sessions:
    """Runs cells as an owner does. The session `notebook` speaks Python, all others SQL."""

    def __init__(self, running, folder):
        self.running, self.folder = running, folder
        self.checkpoint = folder / "checkpoints/test/ctx-1"

    def send(self, spec, **more):
        job = str(uuid.uuid4())
        order = {"main_class": spec.main_class, "binaries": [], "config": spec.config, **more}
        assert self.running.client.ask("run", job_id=job, attempt=1, **order)["ok"]
        return job

    def start(self, code, session="notebook", **settings):
        language = Language.PYTHON if session == "notebook" else Language.SQL
        return self.send(Cell(session, 0, language, code, settings).spec(), in_turn=True)

    def answer(self, code, session="notebook", **settings):
        outcome = self.running.outcome(self.start(code, session, **settings), 300)
        assert outcome["kind"] == "finished", outcome["error"]["stack"] or outcome["error"]["message"]
        (answer,) = json.loads(outcome["result"], parse_float=str).values()
        return answer if session == "notebook" else answer["data"]

    def error(self, code, session="notebook", **settings):
        return self.running.outcome(self.start(code, session, **settings), 300)["error"]["message"]

    def unsaved(self):
        return self.running.client.ask("rest", seconds=30)["unsaved"]


@pytest.fixture(scope="module")
def sessions(tmp_path_factory):
    folder = tmp_path_factory.mktemp("cells")
    settings = {"checkpoint_root": str(folder / "checkpoints"), "result_limit": 2**20}
    process = DriverProcess(folder / "first", **settings)
    try:
        first = Sessions(Running(process, folder), folder)
        first.running.value(SALES, n=3)
        first.answer(f"here = {str(folder)!r}\n{NOTEBOOK}", posted="1")
        for text in DBT:
            first.answer(text, "dbt")
        unsaved = first.unsaved()
        first.running.value(LATE)
        os.kill(process.facts["jvm_pid"], signal.SIGKILL)
        process.stop()
        (folder / "gone.csv").unlink()
        tables = first.checkpoint / "warehouse/tables/shop.db"  # as if a statement had been interrupted
        (tables / "dropped").rename(tables / "half_made")
        (tables / "half_made/part-0.csv").write_text("1\n")
        process = DriverProcess(folder / "second", **settings)
        second = Sessions(Running(process, folder, epoch=2), folder)
        second.unsaved_before = unsaved
        second.seen_by_a_job = second.running.value(
            "run = lambda spark, *_: spark.catalog.tableExists('shop.orders')"
        )
        second.running.value(SALES, n=5)
        second.answer("pass", posted="1")
        yield second
    finally:
        process.stop()


@pytest.mark.parametrize(
    ("code", "answer"),
    [
        ("huge.columns", "['(id % 7)', 'count']"),
        (
            "sorted(map(tuple, joined.collect())), joined.storageLevel.useMemory",
            "([(1, 'x', 'a'), (2, 'y', 'b')], True)",
        ),
        ("sorted(map(tuple, csv.select(column, F.rank().over(window)).collect()))", "[(2, 1), (3, 1)]"),
        ("grouped.sum('id').first()[0]", "3"),
        ("uploaded.collect()", "[Row(n=6)]"),
        ("round(model.coefficients().apply(0)), model.hasSummary()", "(1, False)"),
        ("len(lines.union(spark.table('copied')).collect())", "4"),
        (
            "old_prices.count(), [spark.table(name).count() for name in ('as_frame', 'as_text', 'prices')]",
            "(2, [2, 2, 1])",
        ),
        ("chance.first() == drawn", "True"),
        ("words.foreach(lambda pair: counted.add(pair[1] * shared.value['k'])); counted.value", "7"),
        ("spark.sql('select plus(max(id)) as n from more').select(plus('n')).first()[0]", "17"),
        ("spark.conf.get('spark.sql.session.timeZone')", "'Asia/Tokyo'"),
        ("spark.conf.get('posted', 'unset')", "'unset'"),
        ("scaled.collect(), spark.range(1, 2).select(scale('id')).first()[0]", "([2], 2)"),
        ("inserted.collect(), sqlContext.table('log').collect()", "([], [Row(n=1)])"),
        ("for row in spark.table('global_temp.four').toJSON().take(2): print(row)", '{"id":0}\n{"id":1}'),
    ],
)
@pytest.mark.sample
def test_a_notebook_goes_on_in_the_next_driver(sessions, code, answer):
    assert sessions.answer(code) == answer


@pytest.mark.sample
def test_an_sql_session_goes_on_with_its_tables_views_and_settings(sessions):
    assert sessions.answer("select *, ${answer} from orders_seen, sold", "dbt") == [[1, "mon", 5, 42]]
    assert sessions.seen_by_a_job
    if SPARK_4:
        assert sessions.answer("select twice(seven)", "dbt") == [[14]]


def test_what_other_jobs_change_in_a_saved_catalog_is_saved_before_they_end(sessions):
    assert sessions.answer("select * from visits", "dbt") == [[2, "tue"]]
    before = set(sessions.checkpoint.glob("cells/catalog/*"))
    query = asdict(SqlQuery("alter table shop.visits add partition (day = 'wed')"))
    assert sessions.running.outcome(sessions.send(JobSpec("sql", ()), sql=query))["kind"] == "finished"
    assert set(sessions.checkpoint.glob("cells/catalog/*")) - before


def test_a_dataframe_keeps_the_version_of_named_data_that_it_read(sessions):
    sessions.running.value("run = lambda _, env, __: [env.progress.save(n) for n in range(50)]")
    sessions.unsaved()  # sweeps
    assert sessions.answer("first_sales.count()") == "3"


def test_what_cannot_come_back_fails_one_statement_by_its_name(sessions):
    assert "gone.csv no longer exists" in sessions.error("gone.count()")
    assert sessions.error("pinned").startswith("Could not restore `pinned`")
    assert sessions.error("spark.table('sales')").startswith("Could not restore view sales ")
    assert sessions.answer("spark.table('sales').count()") == "5"
    assert sessions.error("select * from dropped", "dbt").startswith("Could not restore table shop.dropped ")
    assert "Could not restore" not in sessions.error("select * from dropped", "dbt")


def test_what_is_not_saved_keeps_the_context_awake_and_saved_tables_do_not(sessions):
    kinds = dict(phrase.split(": ") for phrase in sessions.unsaved_before)
    assert kinds["unsaved variables of Livy sessions"] == "pinned, sales"
    assert kinds.keys().isdisjoint({"tables", "databases", "global views"})


def test_the_files_of_a_half_made_table_are_put_aside(sessions):
    assert sessions.answer("create table half_made (id int) using csv", "dbt") == []
    assert len(list(sessions.checkpoint.glob("warehouse/tables-left-*/shop.db/half_made/part-0.csv"))) == 1


def test_sql_answers_with_all_rows_and_digits_or_with_an_error(sessions):
    text = "select 12345678901234567890.12, date'2020-01-02', double('nan'), map(1, array(true, null))"
    assert sessions.answer(text, "dbt") == [
        ["12345678901234567890.12", "2020-01-02", "NaN", {"1": [True, None]}]
    ]
    assert len(sessions.answer("select * from range(12000)", "dbt")) == 12000
    assert "more than 1048576 bytes" in sessions.error(
        "select repeat('x', 999) from range(0, 1000000, 1, 200)", "dbt"
    )


def test_a_cancel_ends_the_spark_job_and_keeps_the_names(sessions):
    job = sessions.start("before = 1\nhuge.collect()")
    active = "run = lambda spark, *_: len(spark.sparkContext.statusTracker().getActiveJobsIds())"
    look = partial(sessions.running.client.ask, "look", job_id=job, attempt=1)
    assert eventually(lambda: look()["progress"]["jobs"]["active"], 120)
    sessions.running.client.ask("kill", job_id=job, attempt=1)
    assert sessions.running.outcome(job)["kind"] == "killed"
    assert sessions.answer("before, spark.range(2).count()") == "(1, 2)"
    assert eventually(lambda: not sessions.running.value(active), 120)


def test_a_session_has_its_own_settings_and_its_end_removes_what_it_saved(sessions):
    assert "spark.executor.memory" in sessions.error("select 1", "short", **{"spark.executor.memory": "9g"})
    assert sessions.answer("select ${mine}, current_database()", "short", mine="1") == [[1, "default"]]
    sessions.answer("set more = 2", "short")
    assert (sessions.checkpoint / "cells/short").exists()
    assert sessions.running.outcome(sessions.send(closing_spec("short")))["kind"] == "finished"
    assert not (sessions.checkpoint / "cells/short").exists()
    assert sessions.error("select 1", "short") == "The session was closed."


def test_a_session_is_saved_while_its_default_catalog_is_not_defined(sessions):
    assert sessions.answer("spark.conf.set('spark.sql.defaultCatalog', 'later'); n = 1") == ""
    assert sessions.answer("spark.conf.unset('spark.sql.defaultCatalog'); n") == "1"


def test_the_frozen_plan_opens_in_the_spark_that_wrote_it_and_no_other_takes_it(sessions):
    data = lzma.decompress((FOLDER / "cells_1_plan.xz").read_bytes())
    code = (
        f"from jobserver.job_process.livy import spark_values\nspark_values.java_object({data!r}, []).count()"
    )
    if pyspark.__version__.startswith("4.3."):
        assert sessions.answer(code) == "3"
    else:
        assert "java.io.IOException" in sessions.error(code)

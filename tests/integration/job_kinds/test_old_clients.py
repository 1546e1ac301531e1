"""Unchanged clients of the old Spark Job Server: their wheels, requests and context factories, on real drivers.

The jobs are written as its documentation shows them: classes, a `context` that all jobs of the context share, HOCON.
"""

from __future__ import annotations

import json
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pytest

from tests.integration.harness.bundles_by_hand import WHEEL, egg, wheel
from tests.integration.harness.live_cluster import Live, Reply
from tests.integration.job_kinds.asking import sql

FORM = {"Content-Type": "application/x-www-form-urlencoded"}
"""What curl says of a body that it is given with -d."""
PYTHON_FACTORY = "context-factory=spark.jobserver.python."

JOBS = {
    "old_jobs/__init__.py": "",
    "old_jobs/word_count.py": """
from sparkjobserver.api import SparkJob, build_problems

class WordCountSparkJob(SparkJob):
    def validate(self, context, runtime, config):
        lines = config.get("input.strings", None)
        return lines if lines else build_problems(["config input.strings not found"])

    def run_job(self, context, runtime, data):
        return context.parallelize(data).countByValue()

class WordCountSparkSessionJob(WordCountSparkJob):
    def run_job(self, context, runtime, data):
        return context.sparkContext.parallelize(data).countByValue()
""",
    "old_jobs/sql_average.py": """
from pyspark.sql import SQLContext
from sparkjobserver.api import SparkJob

class SQLAverageJob(SparkJob):
    def validate(self, context, runtime, config):
        return config.get("input.data")

    def run_job(self, context, runtime, data):
        context.parallelize(data).toDF(["name", "age", "salary"]).registerTempTable("people")
        rows = SQLContext.getOrCreate(context).sql("select age, avg(salary) from people group by age order by age").collect()
        return [(row[0], row[1]) for row in rows]
""",
    "old_jobs/sql_two_jobs.py": """
from sparkjobserver.api import SparkJob, build_problems

class Job1(SparkJob):
    def validate(self, context, runtime, config):
        return config.get("input.data")

    def run_job(self, context, runtime, data):
        context.createDataFrame(data, ["name", "age"]).registerTempTable("employees")
        context.udf.register("older", lambda age: age + 1, "int")
        context.sql("set spark.sql.shuffle.partitions = 7")
        return "done"

class Job2(SparkJob):
    def validate(self, context, runtime, config):
        return config.get("input.sql")

    def run_job(self, context, runtime, data):
        return [list(row) for row in context.sql(data).collect()]
""",
    "old_jobs/hive_support_job.py": """
from sparkjobserver.api import SparkJob

class HiveSupportJob(SparkJob):
    def validate(self, context, runtime, config):
        return None

    def run_job(self, context, runtime, data):
        context.sql("create table wages (name string, wage int) row format delimited fields terminated by '|'")
        context.sql("insert into wages values ('ann', 3)")
        return [context.sql("select * from wages").first()["wage"], runtime.contextConfig.get("colour")]
""",
    "old_jobs/failing_job.py": """
class FailingRunJob:
    def validate(self, context, runtime, config):
        return None

    def run_job(self, context, runtime, data):
        raise ValueError("on purpose")

class FailingValidateJob(FailingRunJob):
    def validate(self, context, runtime, config):
        raise ValueError("on purpose")
""",
    "old_jobs/custom_context_job.py": """
import rules_of_the_house
from pyspark import SparkContext

class HouseContext(SparkContext):
    def __init__(self, gateway, jvm_context, conf):
        SparkContext.__init__(self, gateway=gateway, jsc=jvm_context, conf=conf)

    def limited(self, numbers):
        return self.parallelize(numbers).filter(lambda number: number < 3).count()

class CustomContextJob:
    def build_context(self, gateway, jvmContext, sparkConf):
        return HouseContext(gateway, jvmContext, sparkConf)

    def validate(self, context, runtime, config):
        return context.master

    def run_job(self, context, runtime, data):
        return [data, context.limited(range(9)), rules_of_the_house.LIMIT]
""",
}
"""They are ours: only names and manners are those of the old server's examples."""

SHARING = """
import time

def streams(spark, env, config):
    rates = spark.readStream.format("rate").load()
    env.run_stream("mine", lambda at: rates.writeStream.format("noop").queryName("mine").start(checkpointLocation=at))

def waits(spark, env, config):
    rates = spark.readStream.format("rate").load()
    query = rates.writeStream.format("noop").queryName("other").start()
    while not spark.catalog.tableExists("go"):
        time.sleep(0.05)
    active, context = query.isActive, spark.sparkContext
    query.stop()
    group = context.getLocalProperty("spark.jobGroup.id")
    return [active, context.getLocalProperty("spark.scheduler.pool"), env.job_id in group]

def queries(spark, env, config):
    return sorted(query.name for query in spark.streams.active)

def go(spark, env, config):
    spark.range(1).createOrReplaceTempView("go")
"""


@pytest.fixture(scope="module")
def jobs(live: Live) -> str:
    return live.upload(wheel(JOBS, "old_jobs"), WHEEL, "old_jobs")


@pytest.fixture(scope="module")
def shared(live: Live, tmp_path_factory: pytest.TempPathFactory) -> Iterator[str]:
    """With a path that holds code of the house, and beside it an API that is not for this server."""
    paths = tmp_path_factory.mktemp("paths")
    (paths / "rules_of_the_house.py").write_text("LIMIT = 3")
    (paths / "sparkjobserver").mkdir()
    (paths / "sparkjobserver" / "__init__.py").write_text("raise ImportError('that of the old server')")
    body = f'spark.context-settings {{ colour = blue, python.paths = ["{paths}"] }}'
    reply = live.ask("POST", f"/contexts/py?{PYTHON_FACTORY}PythonSessionContextFactory", body, headers=FORM)
    assert (reply.status, reply.json) == (200, {"status": "SUCCESS", "result": "Context initialized"})
    yield "py"
    assert live.ask("DELETE", "/contexts/py").status == 200


def run(live: Live, binary: str, name: str, context: str, config: str = "") -> Reply:
    query = f"appName={binary}&classPath=old_jobs.{name}&context={context}&sync=true&timeout=60"
    return live.ask("POST", f"/jobs?{query}", config, headers=FORM)


PEOPLE = 'input.data = [["bob", 20], ["jon", 21]]'


@pytest.mark.parametrize(
    ("name", "config", "result"),
    [
        ("word_count.WordCountSparkSessionJob", 'input.strings = ["a", "b", "a"]', {"a": 2, "b": 1}),
        ("sql_two_jobs.Job1", PEOPLE, "done"),
        ("sql_two_jobs.Job2", 'input.sql = "select older(age) from employees order by 1"', [[21], [22]]),
        ("sql_two_jobs.Job2", 'input.sql = "set spark.sql.shuffle.partitions"', [["spark.sql.shuffle.partitions", "7"]]),
        ("hive_support_job.HiveSupportJob", "", [3, "blue"]),
        ("custom_context_job.CustomContextJob", "", ["local[2]", 3, 3]),
    ],
)  # fmt: skip
def test_a_wheel_of_the_old_server_runs_in_the_session_that_all_its_jobs_share(
    live: Live, jobs: str, shared: str, name: str, config: str, result: Any
) -> None:
    reply = run(live, jobs, name, shared, config)
    assert (reply.status, reply.json.get("result")) == (200, result), str(reply)


def test_no_answer_is_reused_where_any_job_may_change_what_a_name_means(live: Live, shared: str) -> None:
    code = "def run(spark, env, config):\n    env.named_objects.update('one', lambda: spark.range(1), strategy='none')"
    live.value(live.upload(code, name="naming"), "naming:run", shared)
    assert sql(live, shared, "select id from one").json["result"]["rows"] == [[0]]
    sql(live, shared, "create or replace temp view one as select 7 as id")
    assert sql(live, shared, "select id from one").json["result"]["rows"] == [[7]]


def test_what_goes_wrong_in_such_a_job_is_told_as_the_contract_says(
    live: Live, jobs: str, shared: str
) -> None:
    refused = run(live, jobs, "word_count.WordCountSparkSessionJob", shared)
    assert (refused.status, refused.json["status"]) == (400, "VALIDATION FAILED")
    for name in ("FailingRunJob", "FailingValidateJob"):
        failed = run(live, jobs, f"failing_job.{name}", shared)
        assert (failed.status, failed.json["status"]) == (200, "ERROR")
        assert failed.json["result"]["message"] == "on purpose"


def test_jobs_of_a_shared_session_run_side_by_side_and_a_kill_ends_one_of_them(
    live: Live, shared: str
) -> None:
    code = live.upload(SHARING, name="sharing")
    stays = live.start(code, "sharing:waits", shared, pool="batch")
    killed = live.start(code, "sharing:streams", shared)

    def queries() -> Any:
        return live.value(code, "sharing:queries", shared)

    live.eventually(queries, lambda found: found == ["mine", "other"])
    assert live.ask("DELETE", f"/jobs/{killed}").json == {"status": "KILLED"}
    live.eventually(queries, lambda found: found == ["other"])
    live.value(code, "sharing:go", shared)
    assert live.ended(stays)["result"] == [True, "batch", True]


def test_hives_metastore_lies_in_the_folder_of_its_driver(live: Live, jobs: str, shared: str) -> None:
    databases = run(live, jobs, "sql_two_jobs.Job2", shared, 'input.sql = "show databases"')
    assert databases.json.get("result") == [["default"]], str(databases)
    folder = Path(f"/proc/{live.driver(shared).pid}/cwd").resolve()
    assert folder.parent.name == "drivers"
    assert (folder / "metastore_db").is_dir()


def test_an_egg_for_a_sparkcontext_gets_one_and_its_sql_works_in_the_same_session(live: Live) -> None:
    binary = live.upload(egg(JOBS, "old_jobs"), "application/python-archive", "old_egg")
    query = f"{PYTHON_FACTORY}PythonSparkContextFactory"
    created = live.ask("POST", f"/contexts/sc?{query}", headers=FORM)
    assert created.status == 200, str(created)
    counted = run(live, binary, "word_count.WordCountSparkJob", "sc", 'input.strings = ["a", "b", "a"]')
    assert counted.json.get("result") == {"a": 2, "b": 1}, str(counted)
    people = json.dumps({"input": {"data": [["bob", 20, 1], ["jon", 21, 4], ["mary", 20, 2]]}})
    averages = run(live, binary, "sql_average.SQLAverageJob", "sc", people)
    assert averages.json.get("result") == [[20, 1.5], [21, 4.0]], str(averages)
    assert live.ask("DELETE", "/contexts/sc").status == 200

"""Each kind of job of the `spark.jobserver` API, jars with a main method, and jars that cannot run."""

import json
import subprocess
import sys

import pytest

from jobserver.jvm.build import api_jars, scala_version
from tests.integration.harness.jars_by_hand import jar
from tests.integration.harness.scala_jars import JAR, entries, package, packed

pytestmark = [pytest.mark.spark35, pytest.mark.usefixtures("jars")]


@pytest.mark.sample
def test_the_word_count_of_the_spark_job_server_runs_with_its_two_requests(live, first):
    form = {"Content-Type": "application/x-www-form-urlencoded"}  # what curl sends
    assert live.ask("POST", "/jars/demo", package(first, ""), headers=form).status == 200
    path = "/jobs?appName=demo&classPath=WordCountExample&sync=true&timeout=60"
    reply = live.ask("POST", path, "input.string = A lazy dog jumped mean dog", headers=form)
    assert reply.json["result"] == {"A": 1, "lazy": 1, "dog": 2, "jumped": 1, "mean": 1}, str(reply)


def test_the_example_loads_and_queries_a_named_rdd(live, local):
    assert live.value("examples", "LoadOrders", local, {"rows": 1000}) == 1000
    total = sum(10 * id for id in range(7, 1001, 100))
    assert live.value("examples", "CustomerTotal", local, {"customer": 7}) == {"orders": 10, "total": total}


@pytest.mark.parametrize(
    ("binary", "main", "message"),
    [
        ("examples", "WordCountExample", "One(SparkJobInvalid(input.string is missing))"),
        ("kinds", "kinds.Typed", "no n; really"),
    ],
)
@pytest.mark.sample
def test_an_invalid_configuration_is_refused_with_its_reasons(live, local, binary, main, message):
    reply = live.submit(binary, main, local)
    assert (reply.status, reply.json["status"]) == (400, "VALIDATION FAILED"), str(reply)
    assert message in reply.json["result"]["message"]


@pytest.mark.sample
def test_a_typed_job_gets_its_validated_input_and_its_environment(live, local):
    reply = live.submit("kinds", "kinds.Typed", local, {"n": 4})
    assert reply.json["result"] == {"sum": 10.0, "id": reply.json["jobId"], "team": "sales"}, str(reply)


def test_the_configuration_falls_back_on_the_context_and_on_the_jars_own_file(live, local, first):
    files = {
        **entries(package(first, "kinds")),
        "application.conf": b"a.b = default, wait = 1s, x = ${UNSET}",
    }
    name = live.upload(packed(files), JAR)
    team, master, *others = live.value(name, "kinds.Settings", local, "version = 1.10, wait = 2 minutes")
    assert (team, master.partition("[")[0], others) == ("sales", "local", ["1.10", "default", 120_000])


@pytest.mark.parametrize("main", ["Sql", "OldSql", "Hive", "OwnContextType"])
def test_sql_jobs_return_rows_as_text_like_the_spark_job_server(live, local, main):
    assert live.value("kinds", f"kinds.{main}", local, {"query": "select 1, 'x'"}) == ["[1,x]"]


def test_jobs_share_temporary_views_only_in_a_context_with_a_factory(live, local, shared):
    for context in (local, shared):
        live.value(
            "kinds,own", "kinds.Sql", context, {"query": "create temporary view left_over as select 5"}
        )
    query = {"query": "select * from left_over"}
    assert live.value("kinds,own", "kinds.OldSql", shared, query) == ["[5]"]
    assert (
        "TABLE_OR_VIEW_NOT_FOUND"
        in live.submit("kinds,own", "kinds.Sql", local, query).json["result"]["message"]
    )


@pytest.mark.sample
def test_a_job_reads_an_uploaded_data_file(live, local):
    name = live.ask("POST", "/data/notes", "hello").json["result"]["filename"]
    assert live.value("kinds", "kinds.DataFile", local, {"file": name}) == "hello"


def test_a_streaming_job_runs_again_after_a_kill_and_cannot_stop_the_context(live, local):
    driver = live.driver(local)
    endless = live.start("kinds", "kinds.Streams", local, {"forever": True})
    live.eventually(lambda: live.job(endless)["status"], lambda status: status == "RUNNING")
    assert live.ask("DELETE", f"/jobs/{endless}").json == {"status": "KILLED"}
    for _ in range(2):
        assert live.value("kinds", "kinds.Streams", local) == [["a", 2], ["b", 1]]
    assert live.driver(local) == driver


@pytest.mark.sample
def test_a_query_of_run_stream_resumes_after_a_failed_batch(live, local, tmp_path):
    for name in "abc":
        (tmp_path / name).write_text(name)
    assert live.value("kinds", "kinds.Ingests", local, {"folder": str(tmp_path)}) == [1, 2]


def test_a_query_outlives_a_job_that_returns_with_a_warning_but_not_one_that_fails(live, local, tmp_path):
    def run(then):
        return live.ended(
            live.start("kinds", "kinds.LeavesQuery", local, {"folder": str(tmp_path), "then": then})
        )

    (warning,) = run("return")["warnings"]
    assert warning.startswith("Streaming query left is still running, but will not be restarted")
    assert run("stop")["result"] is True
    assert run("fail")["status"] == "ERROR"
    assert run("await")["result"] is True


JAVA_JOBS = [
    """package jobs;
    import com.typesafe.config.Config;
    import org.apache.spark.api.java.JavaSparkContext;
    public class Old extends spark.jobserver.JavaSparkJob {
        public String invalidate(JavaSparkContext sc, Config config) { return config.hasPath("n") ? null : "no n"; }
        public Object runJob(JavaSparkContext sc, Config config) { return sc.sc().isLocal() + " " + config.getInt("n"); }
    }""",
    """package jobs;
    import com.typesafe.config.*;
    import org.apache.spark.api.java.JavaSparkContext;
    import spark.jobserver.api.JobEnvironment;
    public class Typed implements spark.jobserver.japi.JSparkJob {
        public Config verify(Object sc, JobEnvironment env, Config config) { return config.atKey("in"); }
        public Object run(Object sc, JobEnvironment env, Config data) {
            return ((JavaSparkContext) sc).sc().isLocal() + " " + data.getInt("in.n");
        }
    }""",
    """package jobs;
    import com.typesafe.config.Config;
    import org.apache.spark.sql.SparkSession;
    import spark.jobserver.api.JobEnvironment;
    public class Session extends spark.jobserver.japi.JSessionJob {
        public Config verify(SparkSession session, JobEnvironment env, Config config) { return config; }
        public Object run(SparkSession session, JobEnvironment env, Config data) {
            return "true " + session.range((long) data.getInt("n")).count();
        }
        public Config verify(Object sc, JobEnvironment env, Config config) { return super.verify(sc, env, config); }
        public Object run(Object sc, JobEnvironment env, Config data) { return super.run(sc, env, data); }
    }""",
]


@pytest.mark.sample
def test_the_java_job_classes_run(live, local, java):
    name = live.upload(jar(java, *JAVA_JOBS, libraries=api_jars(java)), JAR)
    for main in ("Old", "Typed", "Session"):
        assert live.value(name, f"jobs.{main}", local, {"n": 3}) == "true 3"
    assert "no n" in live.submit(name, "jobs.Old", local).json["result"]["message"]


def test_submit_runs_the_main_class_of_a_jar_with_arguments(live, local, first, tmp_path):
    manifest = {"META-INF/MANIFEST.MF": b"Manifest-Version: 1.0\r\nMain-Class: kinds.Program\r\n"}
    (file := tmp_path / "program.jar").write_bytes(packed({**manifest, **entries(package(first, "kinds"))}))
    words = ["submit", str(file), "--context", local, "--sync", "--url", live.cluster.url(live.ids[0])]
    command = [sys.executable, "-m", "jobserver.cli.main", *words, "--", "a b", "--class", "ü"]
    done = subprocess.run(command, capture_output=True, text=True, timeout=120)
    assert done.returncode == 0, done.stdout + done.stderr
    assert "words: Word(a b)|Word(--class)|Word(ü)" in done.stdout


def test_a_job_neither_stops_spark_nor_changes_the_hadoop_configuration_of_others(live, local):
    driver = live.driver(local)
    assert [live.value("kinds", "kinds.Stops", local) for _ in range(2)] == [["unset", "yes", 3]] * 2
    assert live.driver(local) == driver


def test_the_exit_of_a_main_method_fails_its_job_and_not_the_context(live, local):
    driver = live.driver(local)
    reply = live.submit("own,kinds", "kinds.Program", local, 'arguments = ["fail", 1.10]')
    assert reply.json["status"] == "ERROR", str(reply)
    assert "3" in reply.json["result"]["message"]
    assert "words: Word(fail)|Word(1.10)" in live.ask("GET", f"/jobs/{reply.json['jobId']}/log").body.decode()
    assert live.driver(local) == driver


def test_a_livy_batch_runs_a_main_method(live, first, tmp_path):
    (file := tmp_path / "program.jar").write_bytes(package(first, "kinds"))
    batch = {"file": f"local:{file}", "className": "kinds.Program", "args": ["x"]}
    reply = live.ask("POST", "/batches", json.dumps(batch))
    assert reply.status == 201, str(reply)
    path = f"/batches/{reply.json['id']}"
    state = live.eventually(
        lambda: live.get(f"{path}/state")["state"], lambda now: now in ("success", "dead")
    )
    assert (state, "words: Word(x)" in live.get(f"{path}/log?from=0&size=1000")["log"]) == ("success", True)


def test_a_missing_class_is_refused_with_the_classes_that_exist(live, local):
    reply = live.submit("kinds", "Typed", local)
    assert (reply.status, reply.json["result"]) == (404, "classPath Typed not found")
    assert reply.json["detail"].endswith("classes of kinds. Did you mean kinds.Typed?")


def test_a_class_that_is_no_job_is_refused_with_what_a_job_needs(live, local):
    reply = live.submit("kinds", "kinds.NoJob", local)
    assert (reply.status, reply.json["status"]) == (400, "JOB LOADING FAILED")
    assert "kinds.NoJob is not a job: it implements none of the job traits" in reply.json["result"]["message"]


def test_a_missing_library_is_named(live, local):
    message = live.submit("kinds", "kinds.NeedsLibrary", local).json["result"]["message"]
    assert message.startswith("own/Box")
    assert "add its jar to `cp`" in message


def test_a_jar_for_a_newer_java_is_refused(live, local, first):
    newer = {
        name: data[:7] + bytes([99 + 44]) + data[8:] for name, data in entries(package(first, "")).items()
    }
    reply = live.submit(live.upload(packed(newer), JAR), "WordCountExample", local)
    assert (reply.status, reply.json["status"]) == (400, "JOB LOADING FAILED")
    assert "compiled for Java 99, but the context runs Java" in reply.json["result"]["message"]


def test_a_jar_for_the_other_scala_is_refused(live, local, first):
    """tests/unit/model/test_jar_contents.py has class files from both compilers."""
    signatures = {"2.12": b"\0\0\0\3\5\0\0", "2.13": b"\0\0\0\3\5\2\0"}
    own = scala_version()
    (other,) = set(signatures) - {own}
    files = {
        name: data.replace(signatures[own], signatures[other])
        for name, data in entries(package(first, "")).items()
    }
    reply = live.submit(live.upload(packed(files), JAR), "WordCountExample", local)
    assert (reply.status, reply.json["status"]) == (400, "JOB LOADING FAILED")
    assert (
        f"compiled with Scala {other}, but the context's Spark uses Scala {own}"
        in reply.json["result"]["message"]
    )

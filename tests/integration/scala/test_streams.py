"""Streams that a Scala job leaves behind, as the API shows and stops them."""

import signal

import pytest

from jobserver.local.processes import send

pytestmark = [pytest.mark.spark35, pytest.mark.usefixtures("jars")]

PYTHON_DSTREAM = """
import os
from pyspark.streaming import StreamingContext

def run(spark, env, config):
    fail = os.path.join(config["folder"], "fail")
    def check(rdd):
        assert not os.path.exists(fail), "bad tick"
    streams = StreamingContext(spark.sparkContext, 0.2)
    streams.queueStream([], default=spark.sparkContext.parallelize([1], 1)).foreachRDD(check)
    streams.start()
    streams.awaitTermination()
"""


def test_a_query_that_outlives_its_job_is_listed_and_can_be_stopped(live, local, tmp_path):
    (tmp_path / "lines").write_text("a\nb\n")
    job = live.ended(
        live.start("kinds", "kinds.LeavesQuery", local, {"folder": str(tmp_path), "then": "return"})
    )
    path = f"/contexts/{local}/streams"
    [stream] = live.eventually(
        lambda: [one for one in live.get(path) if one["jobId"] == job["jobId"] and one["lastBatch"]], bool
    )
    assert (job["status"], stream["state"], stream["lastBatch"]["rows"]) == ("FINISHED", "RUNNING", 2)
    assert live.ask("DELETE", f"{path}/{stream['id']}").json["state"] == "STOPPED"
    assert (
        live.value("kinds", "kinds.LeavesQuery", local, {"then": "stop"}) is False
    )  # it was no longer active


def test_a_stream_restarts_while_its_old_query_is_still_stopping(live, local):
    create = "def run(spark, env, config): env.named_objects.update('slow', lambda: spark.range(0))"
    live.value(live.upload(create), "job:run", local)
    failed = live.ended(live.start("kinds", "kinds.SlowToStop", local, {"first": True}, maxAttempts=1))
    assert "the first run fails" in failed["result"]["message"]
    assert live.value("kinds", "kinds.SlowToStop", local, {"first": False}) is True


def test_a_receiver_from_the_jar_of_the_job_runs_at_the_batch_interval_of_the_context(live, local):
    assert live.value("kinds", "kinds.Receives", local) == ["received", 200]


def test_dstreams_are_listed_can_be_stopped_and_fail_with_their_job_or_driver(live, local, tmp_path):
    path, config = f"/contexts/{local}/streams", {"folder": str(tmp_path)}

    def stream_of(job, condition):
        [stream] = live.eventually(
            lambda: [one for one in live.get(path) if one["jobId"] == job],
            lambda found: found and found[0]["lastBatch"] and condition(found[0]),
        )
        return stream

    def stop(stream):
        assert live.ask("DELETE", f"{path}/{stream['id']}").json["state"] == "STOPPED"

    driver = live.driver(local)
    job = live.start("kinds", "kinds.Ticks", local, config)
    assert live.ended(job)["status"] == "FINISHED"
    stream = stream_of(job, lambda one: one["lastBatch"]["rows"])
    batch = stream["lastBatch"]
    assert (stream["name"], stream["state"], stream["error"]) == ("DStreams", "RUNNING", None)
    assert batch["inputRate"] == 1000
    assert batch["processingRate"] > 0
    (tmp_path / "hold").touch()
    stream_of(job, lambda one: one["lastBatch"]["backlog"] >= 2 * batch["rows"])
    (tmp_path / "hold").rename(tmp_path / "fail")
    failing = stream_of(job, lambda one: one["error"])
    assert failing["state"] == "RUNNING"
    assert "bad tick" in failing["error"]
    (tmp_path / "fail").unlink()
    stream_of(job, lambda one: one["error"] is None)
    stop(stream)

    # A JVM can have only one StreamingContext, so this job starts only if the first one has stopped.
    job = live.start(live.upload(PYTHON_DSTREAM), "job:run", local, config)
    stream_of(job, lambda one: one["state"] == "RUNNING")
    (tmp_path / "fail").touch()
    assert live.ended(job)["status"] == "ERROR"
    stream = stream_of(job, lambda one: one["state"] == "FAILED")
    assert "The job of this stream failed" in stream["error"]
    stop(stream)
    (tmp_path / "fail").unlink()
    assert live.driver(local) == driver

    job = live.start("kinds", "kinds.Ticks", local, config)
    assert live.ended(job)["status"] == "FINISHED"
    stream_of(job, lambda one: one["state"] == "RUNNING")
    send(driver, signal.SIGKILL)
    live.eventually(lambda: live.running(local)["driver"]["pid"], lambda pid: pid != driver.pid)
    stream = stream_of(job, lambda one: one["state"] == "FAILED")
    assert "lost with its driver" in stream["error"]
    stop(stream)

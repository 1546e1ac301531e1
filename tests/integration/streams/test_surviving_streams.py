"""A stream with default options on a real cluster survives more failures than an ordinary job has attempts."""

from __future__ import annotations

import json
import os
import signal
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pytest

from tests.integration.harness.live_cluster import Live

pytestmark = [
    pytest.mark.busy,
    pytest.mark.extended("tests/sim/test_streams.py and driver/test_live_streams.py"),
]

JOBS = """
import pathlib
def copy(spark, env, config):
    folder = pathlib.Path(config["folder"])

    def write(rows, number):
        if (folder / "broken").exists():
            (folder / "broken").unlink()
            raise OSError("the sink is down")
        rows.write.mode("overwrite").json(str(folder / "out" / str(number)))

    rows = spark.readStream.schema("id long").json(str(folder / "in"))
    env.run_stream("copy", lambda at: rows.writeStream.option("checkpointLocation", at).foreachBatch(write).start())

def wrong_schema(spark, env, config):
    rows = spark.readStream.format("rate").load()
    rows.writeStream.foreachBatch(lambda batch, number: batch.select("missing")).start().awaitTermination()

def ingest(spark, env, config):
    env.named_objects.get_or_create("events", lambda: spark.range(0))
    writer = spark.readStream.schema("id long").json(config["folder"]).writeStream.options(**config["options"])
    writer.trigger(availableNow=True).toTable("events").awaitTermination()
    return sorted(row.id for row in env.named_objects.get("events").collect())

def nothing(spark, env, config):
    return 1
"""


@pytest.fixture(scope="module")
def live(start_cluster: Any, tmp_path_factory: pytest.TempPathFactory) -> Iterator[Live]:
    with start_cluster(tmp_path_factory.mktemp("streams"), servers=2) as cluster:
        yield Live(cluster)


def test_a_stream_survives_four_driver_kills_a_failed_batch_and_a_move(live: Live, tmp_path: Path) -> None:
    binary, context = live.upload(JOBS, name="jobs"), live.context("streams")
    (tmp_path / "in").mkdir()
    job = live.start(binary, "jobs:copy", context, {"folder": str(tmp_path)})
    sent: list[int] = []

    def copied() -> list[int]:
        done = [marker.parent for marker in tmp_path.glob("out/*/_SUCCESS")]
        lines = [
            line for one in done for part in one.glob("part-*") for line in part.read_text().splitlines()
        ]
        return sorted(json.loads(line)["id"] for line in lines)

    def deliver() -> None:
        """Sends two rows, one after the other. The second can arrive only after the batch of the first has completed."""
        for _ in range(2):
            sent.append(len(sent))
            (tmp_path / "next").write_text(json.dumps({"id": sent[-1]}))
            (tmp_path / "next").rename(tmp_path / "in" / f"{sent[-1]}.json")
            live.eventually(copied, lambda rows: rows == sent, 120)

    deliver()
    for _ in range(4):
        os.kill(live.driver(context).pid, signal.SIGKILL)
        deliver()
    other = live.start(binary, "jobs:nothing", context)
    assert live.job(other).get("waitingFor", {}).get("reason") != "isolation"
    assert live.ended(other)["status"] == "FINISHED"

    (tmp_path / "broken").touch()
    deliver()
    assert not (tmp_path / "broken").exists()

    owner = live.running(context)["owner"]
    # The grace period exceeds the request's timeout, so the move must not wait for the stream to end.
    moved = live.ask("POST", f"/contexts/{context}/switchover?grace=300", timeout=120)
    assert moved.status == 200, str(moved)
    assert live.agreed(context)["owner"] != owner
    deliver()
    assert live.job(job)["status"] == "RUNNING"
    assert live.ask("DELETE", f"/jobs/{job}").json == {"status": "KILLED"}

    failed = live.ended(live.start(binary, "jobs:wrong_schema", context))
    assert failed["status"] == "ERROR"
    assert "UNRESOLVED_COLUMN" in failed["result"]["message"]


def test_after_a_reset_a_stream_starts_again_unless_its_offsets_remain(live: Live, tmp_path: Path) -> None:
    binary, context = live.upload(JOBS, name="jobs"), live.context("reset")
    (tmp_path / "in").mkdir()
    inside = {"folder": str(tmp_path / "in"), "options": {}}
    outside = {**inside, "options": {"checkpointLocation": str(tmp_path / "offsets")}}
    (tmp_path / "in" / "1.json").write_text('{"id": 1}')
    assert live.value(binary, "jobs:ingest", context, inside) == [1]
    assert live.value(binary, "jobs:ingest", context, outside) == [1, 1]

    assert live.ask("PUT", "/contexts?reset=reboot").status == 200
    live.context(context)
    assert live.get(f"/contexts/{context}/streams") == []
    (tmp_path / "in" / "2.json").write_text('{"id": 2}')
    refused = live.ended(live.start(binary, "jobs:ingest", context, outside))
    assert refused["status"] == "ERROR"
    assert "rows would be missing" in refused["result"]["message"]
    assert live.value(binary, "jobs:ingest", context, inside) == [1, 2]

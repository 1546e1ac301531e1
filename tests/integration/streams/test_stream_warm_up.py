"""The hot standby of a context with a stream runs streaming code in advance, and no client notices."""

from __future__ import annotations

import os
import signal
from pathlib import Path
from typing import Any

import pytest

from jobserver.driver.standby.stream_warm_up import REPEATS
from tests.integration.harness.live_cluster import Live

pytestmark = [
    pytest.mark.busy,
    pytest.mark.spark35_all,
    pytest.mark.extended("tests/unit/driver/standby/test_stream_warm_up.py"),
]

TIMEOUT = 240
JOBS = """
def ingest(spark, env, config):
    env.named_objects.get_or_create("ticks", lambda: spark.range(0))
    rows = spark.readStream.schema("id long").json(config["input"])
    rows.writeStream.queryName("ingest").trigger(processingTime="1 second").toTable("ticks").awaitTermination()

def ids(spark, env, config):
    ticks = env.named_objects.get("ticks")
    return [] if ticks is None else [row.id for row in ticks.collect()]
"""


def test_the_warm_up_leaves_no_query_and_no_files(start_cluster: Any, tmp_path: Path) -> None:
    (source := tmp_path / "in").mkdir()
    with start_cluster(tmp_path / "cluster", servers=2, ha={"standby": "cold"}) as cluster:
        live, root = Live(cluster), cluster.layout.root
        binary, context = live.upload(JOBS, name="jobs"), live.context(standby="hot")
        live.start(binary, "jobs:ingest", context, {"input": str(source)})

        def deliver(number: int) -> None:
            (tmp_path / "next").write_text(f'{{"id": {number}}}')
            (tmp_path / "next").rename(source / f"{number}.json")
            expected = list(range(number + 1))
            live.eventually(lambda: live.value(binary, "jobs:ids", context), expected.__eq__, TIMEOUT)

        def warmed_up() -> list[Path]:
            logs = root.glob("*/drivers/*/stderr")
            return [
                log.parent for log in logs if log.read_text().count("warmed up the streaming code") == REPEATS
            ]

        deliver(0)
        [standby] = live.eventually(warmed_up, bool, TIMEOUT)
        assert not (standby / "stream-warm-up").exists()
        os.kill(live.driver(context).pid, signal.SIGKILL)
        deliver(1)
        assert live.eventually(lambda: live.seen(context)["last_failover"], bool)["kind"] == "restored-hot"
        assert [stream["name"] for stream in live.get(f"/contexts/{context}/streams")] == ["ingest"]

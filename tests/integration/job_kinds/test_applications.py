"""Batches of Livy on real Spark. Jars, and the real clients with deaths in between, are in tests/clients."""

import json

SCRIPT = """
import sys
from pyspark.sql import SparkSession

print(sys.argv[1:], SparkSession.builder.getOrCreate().table("amounts").count())
"""


def ended(live, context, **batch):
    body = json.dumps({**batch, "conf": {"spark.jobserver.context": context}})
    path = f"/batches/{live.ask('POST', '/batches', body).json['id']}"
    state = live.eventually(
        lambda: live.get(f"{path}/state")["state"], lambda now: now in ("success", "dead")
    )
    return state, live.get(f"{path}/log")["log"][-1]


def test_a_script_at_an_address_runs_with_its_arguments_on_named_data(live, context, tmp_path):
    (file := tmp_path / "1st script.py").write_text(SCRIPT)
    assert ended(live, context, file=f"local:{file}", args=["a b", 2]) == ("success", "['a b', '2'] 100")


def test_a_script_that_spark_cannot_read_is_named(live, context):
    state, reason = ended(live, context, file="nofs:///a.py")
    assert state == "dead"
    assert "nofs:///a.py cannot be read" in reason

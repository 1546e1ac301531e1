"""An error leads with its cause over every protocol, and its stack trace remains available."""

import gzip
import json
import re
from importlib.metadata import version

import pytest

from tests.fakes.hive_client import HiveClient, HiveError
from tests.integration.job_kinds.asking import sql

SPARK_4 = not version("pyspark").startswith("3.")
CODE = """
def price(number):
    raise ValueError(f"no price for {number}")

def udf(spark, env, config):
    from pyspark.sql.functions import udf
    spark.range(1).select(udf(price)("id")).collect()

def stream(spark, env, config):
    writer = spark.readStream.text(config["folder"]).writeStream.queryName("damaged").format("noop")
    writer.option("checkpointLocation", config["checkpoint"]).start().awaitTermination()

def divide(spark, env, config):
    from pyspark.sql.functions import col
    quotient = 1 / col("id")
    spark.range(1).select(quotient).collect()
"""


@pytest.fixture
def file(tmp_path):
    packed = gzip.compress("".join(f"{number**2}\n" for number in range(5000)).encode())
    path = tmp_path / "logs" / "cut.log.gz"
    path.parent.mkdir()
    path.write_bytes(packed[: len(packed) // 2])
    return path


def assert_leads_with_the_cause(message):
    (line,) = message.splitlines()
    assert "java.io.EOFException: Unexpected end of input stream" in line[:100]
    assert not SPARK_4 or ("[FAILED_READ_FILE.NO_HINT]" in line and "cut.log.gz" in line)


def test_a_rest_query_names_the_file_and_the_cause(live, context, file):
    error = sql(live, context, f"select count(*) from text.`{file}`").json["result"]
    assert_leads_with_the_cause(error["message"])
    assert error["errorClass"] == "py4j.protocol.Py4JJavaError"
    assert error.get("sqlState") == ("KD001" if SPARK_4 else None)
    assert "\tat org.apache.hadoop.io.compress." in error["stack"]


async def test_a_jdbc_statement_names_the_file_and_the_cause(live, context, file):
    client = await HiveClient(f"{live.cluster.url(live.ids[0])}/jdbc/{context}").open()
    with pytest.raises(HiveError) as raised:
        await client.rows(f"select count(*) from text.`{file}`")
    assert_leads_with_the_cause(raised.value.args[0])
    await client.call("CloseSession", {1: client.session})


def test_a_livy_statement_names_the_file_and_the_cause(live, context, file):
    body = json.dumps({"kind": "pyspark", "conf": {"spark.jobserver.context": context}})
    session = live.ask("POST", "/sessions", body).headers["Location"]
    code = json.dumps({"code": f"spark.read.text('{file}').count()"})
    statement = live.ask("POST", f"{session}/statements", code).headers["Location"]
    output = live.eventually(lambda: live.get(statement)["output"], bool)
    live.ask("DELETE", session)
    assert_leads_with_the_cause(output["evalue"])
    assert any(line.startswith("\tat ") for line in output["traceback"])


def test_the_exception_of_a_udf_is_the_message_and_its_traceback_is_in_the_stack(live, context):
    code = live.upload(CODE)
    error = live.submit(code, f"{code}:udf", context).json["result"]
    assert error["message"] == "ValueError: no price for 0"
    assert "line 3, in price" in error["stack"]


@pytest.mark.skipif(not SPARK_4, reason="Spark 3.5 records no call sites")
def test_the_error_of_a_column_names_the_line_that_created_it(live, context):
    code = live.upload(CODE)
    error = live.submit(code, f"{code}:divide", context).json["result"]
    line = CODE.splitlines().index('    quotient = 1 / col("id")') + 1
    assert re.search(rf'"__rtruediv__" was called from\n\S*{code}\.py:{line}\b', error["stack"])


def test_a_stream_and_its_job_name_the_file_and_the_cause(live, context, file, tmp_path):
    code, config = live.upload(CODE), {"folder": str(file.parent), "checkpoint": str(tmp_path / "checkpoint")}
    job = live.ended(
        live.start(code, f"{code}:stream", context, {**config, "jobserver": {"max-attempts": 1}})
    )
    assert_leads_with_the_cause(job["result"]["message"])
    (stream,) = [one for one in live.get(f"/contexts/{context}/streams") if one["name"] == "damaged"]
    assert_leads_with_the_cause(stream["error"])
    assert live.ask("DELETE", f"/contexts/{context}/streams/{stream['id']}").status == 200

"""Statements and streams that write to named DataFrames. The differential suite compares casts and errors with plain Spark."""

import json
import shutil
import signal
from pathlib import Path

import pyspark
import pytest

from jobserver.local.processes import send
from tests.fakes.hive_client import HiveClient

CODE = """
def create(spark, env, config):
    empty = spark.createDataFrame([], config.get("schema", "id long"))
    env.named_objects.update(config["name"], lambda: empty, strategy=config.get("strategy", "auto"))

def execute(spark, env, config):
    try:
        exec(config["code"], {"spark": spark, "env": env})
    except Exception as error:
        return f"{type(error).__name__}: {error}"

def stream(spark, env, config):
    rows = spark.readStream.schema("id int").option("maxFilesPerTrigger", 1).json(config["folder"])
    if config.get("mode", "") in ("complete", "update"):
        rows = rows.groupBy("id").count()
    elif config.get("distinct", False):
        rows = rows.dropDuplicates()
    spark.conf.set("spark.sql.shuffle.partitions", 1)
    writer = rows.writeStream.outputMode(config.get("mode", "append")).options(**config.get("options", {}))
    try:
        writer.trigger(availableNow=True).toTable(config["name"]).awaitTermination()
    except Exception as error:
        return f"{type(error).__name__}: {error}"

def two_streams(spark, env, config):
    writer = spark.readStream.schema("id int").json(config["folder"]).writeStream
    first = writer.toTable(config["name"])
    first.processAllAvailable()
    try:
        writer.toTable(config["name"])
    except Exception as error:
        refusal = str(error)
    second = writer.queryName("second").toTable(config["name"])
    second.processAllAvailable()
    env.named_objects.destroy(config["name"])
    create(spark, env, config)
    open(config["folder"] + "/late.json", "w").write('{"id": 9}')
    try:
        first.awaitTermination()
    except Exception as error:
        return [refusal, str(error)]

def slow_to_stop(spark, env, config):
    import signal, time
    signal.signal(signal.SIGTERM, signal.SIG_IGN)
    spark.readStream.schema("id int").json(config["folder"]).writeStream.toTable(config["name"])
    time.sleep(600)  # keeps the job running until the test kills it

def load(spark, env, config):
    env.named_objects.append("loads", spark.range(1))
    env.named_objects.get_or_create("loaded_once", lambda: spark.range(1), strategy="recipe")

def retried(spark, env, config):
    import time
    if env.attempt in config["appends_in"]:
        env.named_objects.append(config["name"], spark.range(1))
    if env.attempt == 1:
        time.sleep(600)

def seeded_stream(spark, env, config):
    name = config["name"]
    if config["always"] or spark.table(name).isEmpty():
        env.named_objects.append(name, spark.range(1))
    writer = spark.readStream.schema("id long").json(config["folder"]).writeStream
    writer = writer.foreachBatch(lambda rows, number: rows.write.insertInto(name))
    env.run_stream(name, lambda at: writer.option("checkpointLocation", at).start())
"""


class Client:
    def __init__(self, live, context, code=None):
        self.live, self.context, self.code = live, context, code or live.upload(CODE)

    def job(self, function, **config):
        return self.live.value(self.code, f"{self.code}:{function}", self.context, config, timeout=200)

    def execute(self, code):
        """Runs Python code in a job, and returns its error or None."""
        return self.job("execute", code=code)

    def reply(self, text):
        path = f"/jobs?context={self.context}&sync=true&timeout=200"
        return self.live.ask("POST", path, json.dumps({"sql": text}), timeout=210)

    def rows(self, text):
        reply = self.reply(text).json
        assert "status" not in reply, reply
        return reply["result"]["rows"]

    def ids(self, name):
        return [row[0] for row in self.rows(f"select id from {name}")]


class Feed:
    """A folder of JSON files, and a stream that stores each file as one batch in a new named DataFrame."""

    def __init__(self, client, name, folder, schema="id long", **config):
        self.client, self.name, self.folder, self.config = client, name, folder / "input", config
        self.folder.mkdir()
        client.job("create", name=name, schema=schema)

    def send(self, *ids, **config):
        """Adds a file if there are IDs, runs the stream until it has read all files, and returns its error or None."""
        if ids:
            file = self.folder / f"{len(list(self.folder.iterdir()))}.json"
            file.write_text("".join(f'{{"id": {number}}}\n' for number in ids))
        return self.client.job("stream", name=self.name, folder=str(self.folder), **self.config | config)

    def ids(self):
        return self.client.ids(self.name)


@pytest.fixture(scope="module")
def client(live, context):
    return Client(live, context)


@pytest.mark.spark35
@pytest.mark.sample
def test_every_api_appends_in_order_and_a_cached_result_follows(client):
    client.job("create", name="Ways")
    writes = [
        "spark.sql('insert into ways values (0)')",
        "spark.sql('insert into global_temp.ways values (?)', args=[1])",
        "spark.range(2, 3).write.insertInto('default.WAYS')",
        "spark.range(3, 4).writeTo('ways').append()",
        "spark.newSession().range(4, 5).write.mode('append').saveAsTable('ways')",
        "spark.range(9).createTempView('ways'); env.named_objects.append('Ways', spark.sql('select 5 as ID'))",
    ]
    for count, write in enumerate(writes, start=1):
        assert client.execute(write) is None
        assert client.ids("ways") == list(range(count))
    assert client.rows("insert overwrite ways select id from ways where id > 3") == []
    assert client.ids("ways") == [4, 5]


async def test_an_insert_runs_each_time_and_its_session_sees_it(live, client):
    client.job("create", name="repeated")
    jdbc = await HiveClient(f"{live.cluster.url(live.ids[0])}/jdbc/{client.context}").open()
    for count in (2, 4):
        client.rows("insert into repeated values (1)")
        await jdbc.rows("insert into repeated values (1)")
        assert [list(row) for row in await jdbc.rows("select count(*) from repeated")] == [[count]]


@pytest.mark.skipif(pyspark.__version__ < "4.1", reason="SQL scripts are enabled from Spark 4.1")
def test_a_script_reads_its_own_insert(client):
    client.job("create", name="scripted")
    assert client.rows("begin insert into scripted values (1); select count(*) from scripted; end") == [[1]]


def test_statements_change_the_rows_and_columns_of_a_named_dataframe(client):
    client.job("create", name="changed")
    merge = "merge into changed t using (select 3 as id) s on t.id = s.id when not matched then insert *"
    for text, ids in (
        ("insert into changed values (0), (2)", [0, 2]),
        ("update changed set id = 1 where id = 2", [0, 1]),
        ("delete from default.changed c where c.id = 1", [0]),
        (merge, [0, 3]),
    ):
        client.rows(text)
        assert sorted(client.ids("changed")) == ids, text
    overwrite = "spark.range(4, 5).writeTo('changed').overwrite(col('id') > 0)"
    assert client.execute(f"from pyspark.sql.functions import col; {overwrite}") is None
    client.rows("alter table changed add columns (note string)")
    assert client.rows("select * from changed order by id") == [[0, None], [4, None]]
    client.rows("truncate table changed")
    assert client.ids("changed") == []


def test_a_write_to_a_wrong_target_names_the_cause(client):
    client.job("create", name="unstored", strategy="none")
    assert "AnalysisException" in (error := client.execute("spark.sql('insert into unstored values (1)')"))
    assert "strategy" in error
    assert "no named DataFrame absent" in client.execute("env.named_objects.append('absent', spark.range(1))")
    assert "TypeError" in client.execute("env.named_objects.append('unstored', [1])")
    assert "partitions" in client.execute(
        "spark.range(1).write.partitionBy('id').mode('append').saveAsTable('unstored')"
    )


def test_a_job_that_runs_again_as_a_recipe_does_not_append_again(live, client):
    client.job("create", name="loads")
    client.job("load")
    reply = live.ask("POST", f"/contexts/{client.context}/objects/loaded_once?refresh")
    assert reply.status == 200, str(reply)
    assert client.ids("loads") == [0]


@pytest.mark.spark35
@pytest.mark.sample
def test_a_resubmitted_stream_continues_and_a_repeated_batch_is_ignored(live, client, tmp_path):
    feed = Feed(client, "resumed", tmp_path, distinct=True)
    assert feed.send(1) is None
    assert feed.send(1, 2) is None
    (commit,) = Path(live.cluster.plan.directory).rglob("streaming/*resumed/commits/1")
    commit.unlink()  # as if the driver had died between the sink's commit and Spark's
    commit.with_name(".1.crc").unlink(missing_ok=True)
    assert feed.send(2, 3) is None
    assert feed.ids() == [1, 2, 3]


@pytest.mark.spark35
def test_the_faster_local_file_system_writes_the_same_files_as_hadoop(client, tmp_path):
    def files(name, options):
        (folder := tmp_path / name).mkdir()
        folder.chmod(0o2775)
        write = f"spark.range(0, 2, 1, 1).write.options(**{options}).parquet('{folder}/rows')"
        assert client.execute(write) is None
        return sorted(
            (path.suffix, path.stat().st_mode, path.is_file() and path.stat().st_size)
            for path in folder.rglob("*")
        )

    options = {"fs.file.impl.disable.cache": "true", "fs.permissions.umask-mode": "027"}
    assert files("ours", options | {"fs.file.impl": "jobserver.LocalFiles"}) == files("hadoop", options)


def test_complete_mode_replaces_the_rows(client, tmp_path):
    feed = Feed(client, "totals", tmp_path, schema="count int, id long", mode="complete")
    assert feed.send(1, 1) is None
    assert feed.send(1, 2) is None
    assert client.rows("select * from totals order by id") == [[3, 1], [1, 2]]


@pytest.mark.spark35
def test_a_named_dataframe_cannot_be_read_as_a_stream(client):
    client.job("create", name="unstreamable")
    for name in ("default.unstreamable", "global_temp.unstreamable"):
        error = client.execute(f"spark.readStream.table('{name}')")
        assert error.startswith(f"AnalysisException: {name} is ")
        assert "streaming" in error
    client.rows("insert into unstreamable values (1)")
    assert client.ids("unstreamable") == [1]


def test_a_wrong_mode_or_schema_is_refused_before_the_stream_starts(client, tmp_path):
    feed = Feed(client, "mismatched", tmp_path, options={"checkpointLocation": str(tmp_path / "offsets")})
    assert "append or complete" in feed.send(1, mode="update")
    assert feed.send(mode="complete").startswith("AnalysisException: [INSERT_COLUMN_ARITY_MISMATCH")
    assert not (tmp_path / "offsets").exists()
    assert feed.ids() == []


def test_a_stream_does_not_start_if_its_offsets_and_rows_disagree(client, tmp_path):
    offsets = tmp_path / "offsets"
    feed = Feed(client, "disagreeing", tmp_path, options={"checkpointLocation": str(offsets)})
    assert feed.send(1) is None
    shutil.copytree(offsets, tmp_path / "older")
    assert feed.send(2) is None
    offsets.rename(tmp_path / "newer")
    assert "offsets are gone" in feed.send()
    (tmp_path / "older").rename(offsets)
    assert "offsets end before it" in feed.send()
    assert feed.ids() == [1, 2]
    client.execute("env.named_objects.destroy('disagreeing')")
    client.job("create", name="disagreeing")
    assert "rows would be missing" in feed.send()
    assert feed.send(options={"queryName": "again"}) is None
    assert sorted(feed.ids()) == [1, 2]


def test_running_streams_neither_share_offsets_nor_continue_into_a_recreated_name(client, tmp_path):
    feed = Feed(client, "shared", tmp_path)
    (feed.folder / "0.json").write_text('{"id": 1}')
    refusal, failure = client.job("two_streams", name="shared", folder=str(feed.folder))
    assert "its own queryName" in refusal
    assert "shared" in failure
    assert feed.ids() == []


def test_a_stream_can_start_again_as_soon_as_its_job_is_killed(live, client, tmp_path):
    feed = Feed(client, "resubmitted", tmp_path)
    assert feed.send(1) is None
    (tmp_path / "next").write_text('{"id": 2}')
    (tmp_path / "next").rename(feed.folder / "next.json")
    config = {"name": feed.name, "folder": str(feed.folder)}
    job = live.start(client.code, f"{client.code}:slow_to_stop", client.context, config)
    live.eventually(feed.ids, lambda stored: stored == [1, 2], 180)
    assert "its own queryName" in feed.send()
    assert live.ask("DELETE", f"/jobs/{job}").status == 200
    assert feed.send(3) is None
    assert feed.ids() == [1, 2, 3]


def test_a_job_repeats_its_appends_after_a_driver_failure_only_if_it_may(live, client, tmp_path):
    def start(function, name, query=None, **config):
        client.job("create", name=name)
        config |= {"name": name, "folder": str(tmp_path)}
        return live.start(client.code, f"{client.code}:{function}", client.context, config, **query or {})

    def wait_for(name, *ids):
        live.eventually(lambda: set(client.ids(name)), lambda stored: stored == set(ids), 180)

    (tmp_path / "1.json").write_text('{"id": 1}')
    appended = start("retried", "appended", appends_in=[1, 2])
    not_yet = start("retried", "not_yet", appends_in=[2])
    allowed = start("retried", "allowed", {"onFailover": "rerun"}, appends_in=[1, 2])
    seeds_once = start("seeded_stream", "seeds_once", always=False)
    seeds_always = start("seeded_stream", "seeds_always", always=True)
    for name, ids in {"appended": [0], "allowed": [0], "seeds_once": [0, 1], "seeds_always": [0, 1]}.items():
        wait_for(name, *ids)
    send(live.driver(client.context), signal.SIGKILL)

    for job, name in ((appended, "appended"), (seeds_always, "seeds_always")):
        assert f"(rows written: 1 to '{name}')" in live.ended(job, 180)["result"]["message"]
        assert client.ids(name).count(0) == 1
    retried = live.ended(not_yet)
    assert (retried["status"], retried.get("warnings", []), client.ids("not_yet")) == ("FINISHED", [], [0])
    assert "may have written the same rows" in live.ended(allowed)["warnings"][0]
    assert client.ids("allowed") == [0, 0]
    (tmp_path / "_next").write_text('{"id": 2}')
    (tmp_path / "_next").rename(tmp_path / "2.json")
    wait_for("seeds_once", 0, 1, 2)
    assert client.ids("seeds_once").count(0) == 1
    assert live.ask("DELETE", f"/jobs/{seeds_once}").status == 200


@pytest.mark.extended("test_a_resubmitted_stream_continues_and_a_repeated_batch_is_ignored")
def test_a_stream_continues_after_a_failover_and_after_restore_from(live, client, tmp_path):
    source = Client(live, live.context(), client.code)
    feed = Feed(source, "events", tmp_path, distinct=True)
    assert feed.send(1) is None
    send(live.driver(source.context), signal.SIGKILL)
    assert feed.send(1, 2) is None
    source_id = live.get(f"/contexts/{source.context}")["id"]
    assert live.ask("DELETE", f"/contexts/{source.context}?keep-checkpoint=true").status == 200
    feed.client = Client(live, live.context(**{"restore-from": source_id}), client.code)
    assert feed.send(2, 3) is None
    assert feed.ids() == [1, 2, 3]
    assert live.ask("DELETE", f"/contexts/{feed.client.context}").status == 200


def test_a_filter_keeps_nan_in_the_cache_of_a_whole_dataframe_and_of_its_segments(client):
    """NaN is greater than every number, which the statistics of Spark's cache ignore."""
    values = "select id, double(x) as d, float(x) as f from values (1, '0'), (2, 'NaN') as given(id, x)"
    client.job("execute", code=f"env.named_objects.update('nans', lambda: spark.sql({values!r}).coalesce(1))")
    filters = ("d > 1", "f > 1 and id > 0", "d = double('NaN')", "f in (5, float('NaN'))")
    text = " union all ".join(f"select id from nans where {condition}" for condition in filters)
    path = f"/jobs?context={client.context}&sync=true&timeout=200&accelerate=false"

    def on_spark(text):
        return client.live.ask("POST", path, json.dumps({"sql": text}), timeout=210).json["result"]["rows"]

    for cache, appended in (("InMemoryRelation", "(3, 0, 0)"), ("cached segments", None)):
        client.live.eventually(
            lambda: str(on_spark(f"explain {text}")), lambda plan, cache=cache: cache in plan
        )
        assert on_spark(text) == [[2]] * len(filters)
        if appended:
            client.rows(f"insert into nans values {appended}")

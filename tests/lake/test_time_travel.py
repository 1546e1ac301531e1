"""Old versions of a stored table have the rows of a Delta table after the same statements. SEED and SEQUENCES select them."""

import os
from random import Random

import pytest

from benchmarks.failover_delta import DELTA
from tests.lake.recipes import PATIENCE
from tests.table_sequences.comparison import PARTITIONED
from tests.table_sequences.statements import TABLE, _Table

SEED, SEQUENCES = int(os.environ.get("SEED", "1")), int(os.environ.get("SEQUENCES", "3"))
JOB = """
from datetime import datetime, timezone
from pyspark.errors import PySparkException

def attempt(action):
    try:
        return action()
    except PySparkException as error:
        return str(error)

def rows(frame):
    return sorted(frame.toJSON().collect())

def sequence(spark, env, config):
    table, states = config["table"], []
    for text in config["statements"]:
        spark.sql(text)
        number = spark.sql(f"describe history {table} limit 1").first().version
        states.append((number, datetime.now(timezone.utc).isoformat()))
    read = lambda clause: attempt(lambda: rows(spark.sql(f"select * from {table} {clause}")))
    found = {
        "versions": [read(f"version as of {number}") for number, _ in states],
        "times": [attempt(lambda: rows(spark.read.option("timestampAsOf", at).table(table))) for _, at in states[:-1]],
    }
    spark.sql(f"restore table {table} to timestamp as of '{states[config['restored']][1]}'")
    return found | {"restored": read("")}

def statements(spark, env, config):
    return [attempt(lambda: [str(row[0]) for row in spark.sql(text).collect()]) for text in config["statements"]]
"""


def statements_of(seed):
    """The generator's statements that Delta Lake has, and the position of one whose result a DELETE replaces."""
    table = _Table(Random(seed), merges_fields=False)
    kinds = [
        table.insert, table.insert_own_rows, table.overwrite, table.replace_where, table.delete, table.update,
        table.upsert, table.merge_all_clauses, table.add_field,
    ]  # fmt: skip
    table.random.shuffle(kinds)
    texts = [kind()[0].text for kind in (table.create, *kinds)]
    return [*texts, f"delete from {TABLE}", table.insert()[0].text], len(texts) - 1


@pytest.fixture(scope="module")
def run(shared):
    context, binary = shared.context(**DELTA), shared.upload(JOB, name="travel")

    def result(function, **config):
        job = shared.ended(shared.start(binary, f"travel:{function}", context, config), PATIENCE)
        assert job["status"] == "FINISHED", job["result"]["message"]
        return job["result"]

    yield result
    shared.ask("DELETE", f"/contexts/{context}")


@pytest.mark.parametrize("seed", range(SEED, SEED + SEQUENCES))
def test_old_versions_have_the_rows_of_delta_or_are_refused(run, seed):
    (create, *others), restored = statements_of(seed)

    def results(table, clause):
        texts = [create.replace(f"{TABLE} as", f"{TABLE} {clause} as", 1), *others]
        return run(
            "sequence", table=table, restored=restored, statements=[t.replace(TABLE, table) for t in texts]
        )

    ours, theirs = (
        results(f"ours{seed}", PARTITIONED if seed % 2 else ""),
        results(f"theirs{seed}", "using delta"),
    )
    assert ours["restored"] == theirs["restored"]
    for kind, refusal in (("versions", "has no version"), ("times", "does not record appends")):
        answered = 0
        for step, (found, expected) in enumerate(zip(ours[kind], theirs[kind], strict=True)):
            assert found == expected or refusal in found, (kind, step)
            answered += found == expected
        assert answered >= 6, ours[kind]


def test_delta_keeps_its_own_statements(run):
    texts = [
        "create table lake using delta tblproperties (delta.enableChangeDataFeed = true) as select 1 id",
        "create table stored as select 1 id",
        "describe detail lake",
        "describe detail stored",
        "create table copy shallow clone lake",
        "select id from table_changes('copy', 0) union select id from table_changes('lake', 0)",
        "drop table stored",
        "show tables dropped",
    ]
    _, _, lake, stored, _, changes, _, dropped = run("statements", statements=texts)
    assert (lake, stored, changes, dropped) == (["delta"], ["jobserver"], ["1"], ["default"])
    refusals = run("statements", statements=["create table other deep clone lake", "begin"])
    assert all("not supported" in each for each in refusals), refusals


def test_the_cluster_by_of_deltas_parser_clusters_a_stored_table(run):
    texts = [
        "create table grouped as select 1 id, 2 k",
        "create or replace table grouped cluster by (k, id) as select 3 id, 4 k",
        "create or replace table grouped cluster by (absent) as select 5 id",
        "select id from grouped",
        "show create table grouped",
        "create table fresh cluster by (id) as select 6 id",
        "select id from fresh",
    ]
    _, created, refusal, rows, (definition,), _, others = run("statements", statements=texts)
    assert (created, rows, others) == ([], ["3"], ["6"])
    assert "absent" in refusal
    assert "USING jobserver" in definition
    assert '[["k"],["id"]]' in definition

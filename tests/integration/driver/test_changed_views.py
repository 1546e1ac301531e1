"""Materialized views after row changes and expiry. The oracle is each definition on Spark, on a table without retention."""

import pytest

from tests.integration.harness.driver_client import LIMIT, eventually

JOB = '''
def rows(spark, text):
    try:
        frame = spark.sql(text)
        return [frame.schema.simpleString(), *sorted(map(repr, frame.collect()))]
    except Exception as error:
        return str(error)[:600]

def run(spark, env, config):
    spark.conf.set("spark.sql.shuffle.partitions", 2)
    return [rows(spark, text) for text in config["texts"]]

def compare(spark, env, config):
    """The method of each view's refresh, or else its wrong rows."""
    spark.conf.set("spark.jobserver.accelerator", "false")
    spark.conf.set("spark.sql.shuffle.partitions", 2)
    found = {}
    for name, query in config["views"].items():
        actual, expected = rows(spark, f"table {name}"), rows(spark, query)
        method = dict(spark.sql(f"describe materialized view {name}").collect())["last_refresh"]
        found[name] = method if actual == expected else [actual, expected]
    return found
'''
ROWS = (
    "select id, nullif(int(id % 4), 3) k, id % 5 visitor, cast(id / 3 as decimal(9, 2)) price, "
    "timestamp_seconds(id % 3 * 86400 + id % 2 * 4000000000) at from range({}, 1, 1)"
)
"""The rows with an even ID are from 1970, and the others from 2096."""
VISITORS = "select to_date(at) day, k, count(distinct visitor) n, avg(price) mean, max_by(visitor, id) last from {} group by all"
VIEWS = {
    VISITORS: "groups",
    "select k, count_if(id > 9) a, bool_and(id > 0) b, bool_or(id = 21) filter (where id > 3) c, sum(price) d "
    "from {} group by k": "incremental",
    "select k, hll_sketch_estimate(hll_sketch_agg(id, 14)) a, bit_xor(id) b, bitmap_count(bitmap_construct_agg(id)) c "
    "from {} group by k having count(*) > 5": "incremental",
    "select window(at, '2 days').start, median(id) a, percentile_approx(id, 0.5) filter (where k > 0) b, count(*) n "
    "from {} group by window(at, '2 days') order by 1": "groups",
    "select k, approx_count_distinct(visitor) a, count(distinct id) filter (where visitor > 1) b from {} "
    "group by rollup(k)": "groups",
    "select count(distinct visitor) a, count(*) n from {}": "incremental",
    "select k, count(distinct visitor) a, count(distinct id % 7 / 2d) b from {} group by rollup(k)": "incremental",
    "select sum(distinct visitor) a from {}": "full",
    "select id, at from {} where k = 0": "incremental",
}


def run(running, *texts):
    results = running.value(JOB, texts=texts)
    assert not [each for each in results if isinstance(each, str)]
    return results


def order(running, name, do="show", **fields):
    return running.client.ask("object", name=name, do=do, seconds=10, **fields)["object"]


@pytest.mark.extended("test_history.py and test_generated_views.py")
def test_a_view_with_history_equals_its_definition_on_a_table_from_which_nothing_expired(running):
    raw, whole = "expiring", "unexpired"
    views = {f"{raw}_view{number}": query for number, query in enumerate(VIEWS)}
    oracles, found = {name: query.format(whole) for name, query in views.items()}, {}

    def change(text):
        run(running, text.format(raw), text.format(whole))

    def expire(count):
        order(running, raw, "retain", retention=f"{count}d", column="at")
        assert eventually(lambda: order(running, raw)["rows"] == count, LIMIT), run(
            running, "show materialized views"
        )
        order(running, raw, "retain", retention="none")

    change("create table {} as " + ROWS.format("0, 20"))
    create = "create materialized view {} tblproperties ('retention' = 'forever') as {}"
    run(running, *(create.format(name, query.format(raw)) for name, query in views.items()))
    steps = {
        "expiry": lambda: expire(10),
        "late rows": lambda: change("insert into {} " + ROWS.format("20, 26")),
        "second expiry": lambda: expire(13),
        "update": lambda: change("update {} set k = 7, visitor = 9 where id in (21, 23)"),
    }
    for step, action in steps.items():
        action()
        found[step] = running.value(JOB, "job:compare", views=oracles)
    regrouped = {name: "groups" if "group by" in query else "full" for name, query in views.items()}
    appended = {name: VIEWS[query] for name, query in views.items()}
    assert found == dict.fromkeys(steps, regrouped) | {"late rows": appended}

    view = f"materialized view {raw}_view0"
    refused = [
        f"refresh {view} full",
        f"drop {view}",
        f"alter {view} unset tblproperties ('retention')",
        f"create or replace {view} as select 1",
    ]
    assert all("DISCARD HISTORY" in each for each in running.value(JOB, texts=refused))
    run(running, f"alter {view} set tblproperties ('retention' = '365d')")
    assert eventually(lambda: order(running, f"{raw}_view0__history")["rows"] == 0, LIMIT)
    actual, expected = run(running, f"table {raw}_view0", VISITORS.format(raw))
    assert actual == expected
    run(running, *(f"drop materialized view {name} discard history" for name in views), f"drop table {raw}")
    assert run(running, f"show tables like '{raw}*'")[0][1:] == []

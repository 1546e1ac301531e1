"""Which answers may be kept: the lists of functions and of parts of plans, checked against the Spark in use."""

import os
from pathlib import Path

import pyspark
import pytest

from jobserver.driver.result_cache import functions

SPARK_4 = not pyspark.__version__.startswith("3.")
EXAMPLES = 99 if os.environ.get("REUSE_QUERIES") else 1
"""How many of Spark's examples of each function are judged."""
TIME = "a time parsed from a string that may have no year"
KEPT = [
    "select *, user, t.id, a[0], named_struct('x', id).x, map(1, s)[1], array(struct(id)).id from t",
    "select distinct s from t where id between 1 and 2 or s like any ('a%', 'b') or s is null order by 1 limit 2 offset 1",
    "select s, count(distinct id), sum(id) filter (where id > 1) from t group by 1 having count(*) > 0",
    "select s, count(*) from t group by all order by all",
    "select s, grouping(s), count(*) from t group by rollup(s), cube(id), grouping sets ((d), ())",
    "select /*+ broadcast(u) */ * from t left join t u using (id) cross join (select 1) v(x)",
    "with u as (select id from t) select id from u union select id from u intersect select 1 except all select 2",
    "select (select max(id) from t) from t where exists (select 1 from t u where u.id = t.id) and id in (select id from t)",
    "select rank() over w from t window w as (order by s)",
    "select sum(id) over (order by id rows between 1 preceding and unbounded following) from t",
    "select x, y from t lateral view outer explode(a) e as x lateral view explode(a) f as y",
    "select * from t, lateral (select t.id + 1), lateral explode(a) e(x)",
    "select posexplode(a) as (i, x) from t",
    "select * from t pivot (sum(id) for s in ('1', '2'))",
    "select * from t unpivot (v for k in (id, user))",
    "select id + 1 as x, x * 1.5, case id when 1 then 'a' end, transform(a, v -> -v), s || 'x' from t",
    "select d + 1, d - d, ts - ts from t where d > date'2020-01-01'",
    "select ts - interval 1 day, d + interval 1 month, ts + interval 1 year from t",
    "select date(s), year(s), to_timestamp(s, 'yyyy'), date_trunc('month', d) from t",
    "select * from t where ts between '2020-01-01' and '2021-01-01 10:00'",
    "select timestampadd(hour, 1, ts), timestampdiff(day, ts, ts), extract(second from ts), (ts - ts) * 2 / 3 from t",
    "select window.start, count(*) from t group by window(ts, '1 hour')",
    "select percentile_cont(0.5) within group (order by id), percentile_disc(0.5) within group (order by id) from t",
    "select /*+ coalesce(1) */ * from t cluster by id",
]
NOT_KEPT = [
    *(
        f"select {value} from t"
        for value in (
            *(
                "current_timestamp",
                "current_date",
                "current_user",
                "now()",
                "unix_timestamp()",
                "current_timezone()",
            ),
            *(
                "rand()",
                "rand(1)",
                "uuid()",
                "shuffle(a)",
                "aes_encrypt(s, '0123456789abcdef')",
                "input_file_name()",
            ),
            *(
                "mine(id)",
                "reflect('java.lang.System', 'nanoTime')",
                "transform(a, v -> v + unix_timestamp())",
            ),
            *(
                "timestamp'now'",
                "TIMESTAMP_NTZ\nR'now'",
                'date -- \n "today"',
                "date 'today'",
                "date /* '2020' */ 'tod\\u0061y'",
                "timestamp'12:00:00'",
                "d < 'yesterday'",
            ),
            *(
                "date('to' || 'day')",
                "date(nvl(null, 'today'))",
                "to_date('today')",
                "to_timestamp('now')",
                "timestamp(s)",
            ),
            *(
                "to_timestamp(s)",
                "try_to_timestamp(s)",
                "hour(s)",
                "cast(array(s) as array<timestamp>)",
                "nullif(ts, s)",
            ),
            *(
                "from_json(s, 'x timestamp')",
                "(select now())",
                "sum(id) over (order by now())",
                "max(id) filter (where ts < now())",
            ),
        )
    ),
    "select * from t tablesample (50 percent)",
    "select * from t, values (current_date)",
    "select * from t, range(3)",
    "select * from t pivot (sum(id) for d in (current_date))",
    "select * from t pivot (sum(id) for ts in ('12:00'))",
    "with u as (select now()) select * from t, u",
    "select * from identifier('t' || '')",
    "select * from t, global_temp.judged",
    "select * from t, judged_view",
    "select * from t where id in (select id from judged_table)",
    "select * from view_of_table",
    "select * from view_of_clock",
    "select transform(id) using 'cat' from t",
    "describe t",
    "explain select * from t",
    "create temp view other as select * from t",
]
if SPARK_4:
    KEPT += [
        "select * except (s), id::string from t",
        "from t |> where id > 1 |> extend id + 1 as x |> aggregate sum(x) group by s",
    ]
    NOT_KEPT += [
        "select judged_function(id) from t",
        "select judged_variable from t",
        "execute immediate 'select * from t'",
        "begin select * from t; end",
        "select variant_get(parse_json(s), '$', 'timestamp') from t",
    ]
BEFORE = [
    "create global temp view judged as select 1",
    "create view judged_view as select 1 as one",
    "create table judged_table (id long) using parquet",
    "create temp view view_of_table as select * from judged_table",
    "create temp view view_of_clock as select now()",
    "create function judged_function(x long) returns long return x + 1",
    "declare judged_variable = 1",
]
AFTER = [
    "drop view global_temp.judged",
    "drop view judged_view",
    "drop table judged_table",
    "drop function if exists judged_function",
]


@pytest.fixture(scope="module")
def judged(live, context):
    code = live.upload(Path(__file__).with_name("judging.py").read_text(), name="judging")
    config = {"queries": KEPT + NOT_KEPT, "before": BEFORE, "after": AFTER, "examples": EXAMPLES}
    return live.value(code, "judging:run", context, config, timeout=280)


@pytest.fixture(scope="module")
def objections(judged):
    return judged["objections"]


@pytest.fixture(scope="module")
def examples(judged):
    return judged["examples"]


def test_the_answers_of_ordinary_queries_may_be_kept(objections):
    assert {text: objections[text] for text in KEPT if objections[text] != ""} == {}


def test_what_depends_on_more_than_named_data_is_never_kept(objections):
    assert {text: objections[text] for text in NOT_KEPT if not objections[text]} == {}


def test_every_function_of_this_spark_is_in_exactly_one_class(examples):
    listed = " ".join([functions.REPEATABLE, *functions.DEPENDING_ON.values()]).split()
    assert len(examples) > 400
    assert [name for name in examples if listed.count(name) != 1] == []


def test_no_example_of_a_function_that_depends_on_more_is_kept(examples):
    names = " ".join(functions.DEPENDING_ON.values()).split()
    assert [
        text for name in names for text, objection in examples.get(name, {}).items() if objection == ""
    ] == []


def test_spark_finds_repeatable_functions_deterministic_and_makes_only_listed_parts_of_them(examples):
    judged = {
        text: objection
        for name in functions.REPEATABLE.split()
        for text, objection in examples.get(name, {}).items()
    }
    # examples may use more than their function
    excused = {
        "",
        None,
        TIME,
        "CurrentTimestamp",
        "CurrentTimeZone",
        "LocalRelation",
        "UnresolvedInlineTable",
    }
    excused |= {f"the function {name}" for name in " ".join(functions.DEPENDING_ON.values()).split()}
    assert set(judged.values()) - excused == set()
    assert list(judged.values()).count("") > 0.8 * len(judged)

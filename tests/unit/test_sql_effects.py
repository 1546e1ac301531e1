"""Which statements may run twice."""

import pytest

from jobserver.model.sql_effects import Effect, effect_of

STATEMENTS = {
    Effect.QUERY: [
        "select 1",
        "((SELECT 1) union (select 2))",
        'with a as (select \'insert\', `update`, "it\\" delete") select * from a -- merge',
        "from t select x",
        "explain insert into t values (1)",
        "show tables",
        "describe t",
    ],
    Effect.STATE: [
        "set a.b=1",
        "SET TIME ZONE 'UTC'",
        "set var x = 1",
        "reset",
        "use other",
        "declare x int",
        "create or replace temporary view v as select 1",
        "create /* a */ temp view v as select 1",
        "drop temporary function f",
        "cache table c as select 1",
        "add jar 'a.jar'",
    ],
    Effect.WRITE: [
        "insert into t select 1",
        "with a as (select 1) insert into t select * from a",
        "with a as (select r'\\') insert into t select '' from a",
        "with a as (select '--', '/*') merge into t using a on true when matched then delete",
        "from t insert into u select x",
        "create table temp as select 1",
        "create global temp view v as select 1",
        "drop view v",
        "execute immediate 'select 1'",
        "begin select 1; end",
        "user",
        "",
    ],
}


@pytest.mark.parametrize(
    "before", ["", " -- select\n", "-- a\\\nselect\r", "/* /* select */ select */", "/* /*+ set */"]
)
@pytest.mark.parametrize("effect", Effect)
def test_the_effect_is_found_behind_comments_and_between_quotes(before, effect):
    assert [text for text in STATEMENTS[effect] if effect_of(before + text) is not effect] == []


@pytest.mark.parametrize("text", ["set", "SET -v", "set spark.sql.shuffle.partitions"])
def test_a_look_at_settings_changes_nothing(text):
    assert effect_of(text) is Effect.QUERY

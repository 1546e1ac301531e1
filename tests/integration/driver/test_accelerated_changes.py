"""The accelerator's copy of a table whose rows, columns and name change. Spark is the oracle."""

import pyspark
import pytest

from jobserver.jvm.build import accelerator_jar
from tests.integration.harness.driver_client import LIMIT, eventually
from tests.integration.harness.table_context import Context

pytestmark = [pytest.mark.spark35, pytest.mark.extended("test_changes_of_a_table_give_the_rows_of_iceberg")]


@pytest.fixture(scope="module")
def context(java, tmp_path_factory):
    accelerator_jar(java)
    made = Context(tmp_path_factory.mktemp("accelerated-changes"))
    yield made
    made.process.stop()


def accelerated(context, query):
    plan, rows, _, expected = context.results(
        f"explain {query}", query, "set spark.jobserver.accelerator = false", query
    )
    assert plan[0][0].endswith("== Engine ==\nDuckDB\n"), plan
    assert rows == expected
    return rows


def copies(context, count):
    """Waits until the accelerator has `count` files, and returns their identities."""

    def paths():
        return list(context.process.folder.glob("local/*/accelerator-*/*.parquet"))

    assert eventually(lambda: len(paths()) == count, LIMIT), paths()
    return {(path.stat().st_ino, path.stat().st_mtime_ns) for path in paths()}


def test_a_change_copies_only_its_new_files_and_erases_the_replaced_ones(context):
    context.sql("create table t as select id, 1 v from range(0, 9, 1, 3)")
    assert accelerated(context, "select sum(v) from t") == [[9]]
    for statement, name, total, kept in [
        ("delete from t where id = 4", "t", 8, 2),
        ("update t set v = 2 where id = 0", "t", 9, 2),
        ("merge into t using (select 8 k) on k = id when matched then update set v = 5", "t", 13, 2),
        ("alter table t rename to moved", "moved", 13, 3),
    ]:
        before = copies(context, 3)
        context.sql(statement)
        assert accelerated(context, f"select sum(v) from {name}") == [[total]]
        assert len(before & copies(context, 3)) == kept, statement
    context.sql("drop table moved")
    copies(context, 0)


def test_files_that_lack_added_columns_give_their_defaults(context):
    context.sql(
        "create table added as select id, named_struct('a', id) p from range(3)",
        r"""alter table added add columns (n int first, s string default 'it\'s é' after id, e string default '',
            d decimal(18, 2) default -1.5, f float default 0.1, b boolean default true, day date default date'1500-01-02',
            at timestamp default timestamp'2020-01-02 03:04:05.678', m map<string, int>, unused binary)""",
        "alter table added alter column s set default 'later'",
        "insert into added (id, n, d) values (3, 4, null)",
    )
    assert (
        len(accelerated(context, "select n, id, s, e, d, f, b, day, at, m['x'] from added where id > 0")) == 3
    )
    assert accelerated(context, "select count(*) from added where n is not null") == [[1]]
    context.sql(
        "alter table added add columns (xs array<int> default array(7, null), raw binary default x'01')"
    )
    assert accelerated(context, "select sum(get(xs, 0)), count(get(xs, 1)) from added") == [[28, 0]]
    assert context.sql("select distinct hex(raw) from added") == [["01"]]
    context.sql("alter table added add column wide decimal(19, 2) default -1.5")
    assert accelerated(context, "select distinct wide from added") == [["-1.50"]]


def test_char_and_varchar_columns_are_accelerated(context):
    context.sql(
        "create table codes (c char(3), v varchar(3))",
        "insert into codes values ('é', 'a '), ('abc', ''), (null, null)",
    )
    assert accelerated(context, "select c, v from codes where c = 'é'") == [["é  ", "a "]]
    assert len(accelerated(context, "select c, max(length(v)) from codes group by c")) == 3
    add = "alter table codes add column d char(2) default 'x'"
    if pyspark.__version__.startswith("3."):
        assert "INVALID_DEFAULT_VALUE.DATA_TYPE" in context.error(add), "as in plain Spark 3.5"
    else:
        context.sql(add)
        assert accelerated(context, "select distinct d from codes") == [["x "]]

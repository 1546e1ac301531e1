"""Parquet tables are accelerated by their list of files. `tests/lake` has the same checks for Delta Lake and Iceberg."""

from __future__ import annotations

import os
import shutil

import pyarrow
import pyarrow.parquet
import pytest

from tests.integration.harness.lake_tables import ROWS, TOTALS, TableChecks, applications


@pytest.fixture(scope="module")
def apps(tmp_path_factory):
    with applications(tmp_path_factory.mktemp("parquet"), {}) as both:
        yield both


def write_file(path, **columns):
    pyarrow.parquet.write_table(pyarrow.table(columns), path, compression="none")


class TestParquet(TableChecks):
    @pytest.fixture
    def table(self, apps, tmp_path):
        table = f"parquet.`{tmp_path}/t`"
        self.write(apps, table, ROWS.format(0, 1000), "overwrite")
        return table

    def write(self, apps, table, rows, mode):
        apps.change(
            code=f"spark.sql({rows!r}).write.partitionBy('part').parquet({table.split('`')[1]!r}, {mode!r})"
        )

    def delete(self, apps, table):
        shutil.rmtree(f"{table.split('`')[1]}/part=2")

    def change_schema(self, apps, table):
        self.write(apps, table, f"select id, part, id % 3 as k from ({ROWS.format(0, 100)})", "overwrite")

    def test_a_partitioned_table_of_the_catalog_follows_its_partitions(self, apps, table):
        create = f"create table sales using parquet location '{table.split('`')[1]}'"
        apps.query("msck repair table sales", f"spark.sql({create!r})")
        apps.change(create, "msck repair table sales")
        apps.assert_accelerated("select sum(id) from sales where part = 2")
        self.write(apps, table, ROWS.format(1000, 1100), "append")
        apps.query("alter table sales drop partition (part = 3)")
        apps.change("alter table sales drop partition (part = 3)")
        apps.assert_accelerated(TOTALS.format("sales"))


def test_a_file_that_is_rewritten_with_the_same_name_size_and_time_is_read_again(apps, tmp_path):
    path = tmp_path / "one.parquet"
    write_file(path, n=[1, 2, 3])
    sql, before = f"select sum(n) from parquet.`{path}`", path.stat()
    apps.assert_accelerated(sql)
    write_file(path, n=[4, 5, 6])
    os.utime(path, ns=(before.st_atime_ns, before.st_mtime_ns))
    assert path.stat().st_size == before.st_size
    assert apps.query(sql)[0] == [["15"]]
    apps.assert_accelerated(sql)


def test_schemas_options_and_settings_of_a_read_get_their_own_copies(apps, tmp_path):
    write_file(tmp_path / "a.parquet", N=[1, 2])
    write_file(tmp_path / "b.parquet", N=[10, 20])
    read = f"spark.read.schema('n long').{{}}parquet('{tmp_path}').createOrReplaceTempView('v')"
    cases = (
        (read.format(""), {}, "33"),
        (read.format("option('pathGlobFilter', 'a*')."), {}, "3"),
        (read.format(""), {"spark.sql.caseSensitive": "true"}, "None"),
        (read.format("").replace("n long", "x long, n long"), {}, "33"),
    )
    for code, settings, total in cases:
        apps.assert_accelerated("select sum(n) from v", code, settings)
        assert apps.query("select sum(n) from v", code, settings)[0] == [[total]]


def test_a_table_beyond_the_disk_limit_stays_on_spark(apps, tmp_path):
    rows = 5000
    write_file(tmp_path / "wide.parquet", n=range(rows), text=[os.urandom(8000).hex() for _ in range(rows)])
    assert apps.settle(f"select sum(n) from parquet.`{tmp_path}/wide.parquet`")["reasons"] == [
        "wide.parquet does not fit into accelerator-disk"
    ]


@pytest.mark.parametrize("mode", ["LEGACY", "CORRECTED"])
def test_old_dates_keep_the_calendar_that_spark_reads(apps, tmp_path, mode):
    write = f"""
for kind in "datetime", "int96":
    spark.conf.set(f"spark.sql.parquet.{{kind}}RebaseModeInWrite", "{mode}")
spark.sql("select date'1001-01-01' as d, timestamp'1001-01-01 01:02:03' as t").write.parquet("{tmp_path}/t")"""
    apps.change(code=write)
    apps.assert_accelerated(f"select unix_date(max(d)), unix_micros(max(t)) from parquet.`{tmp_path}/t`")


def test_a_table_that_is_only_read_once_or_written_elsewhere_is_not_loaded(apps, tmp_path):
    write_file(tmp_path / "in.parquet", n=[1, 2, 3])
    table = f"parquet.`{tmp_path}/in.parquet`"
    etl = f"for _ in range(4): spark.sql('select sum(n) as n from {table}').write.parquet('{tmp_path}/out', 'append')"
    assert apps.query(f"select sum(n) from {table}", etl) == ([["6"]], None)


def test_a_named_dataframe_displaces_a_lake_table_and_is_not_displaced_by_it(apps, tmp_path):
    """Each has 27 MiB of random numbers, and the accelerator has 48 MiB of disk for tables."""
    rows = (
        "select xxhash64(id, 1) as a, xxhash64(id, 2) as b, xxhash64(id, 3) as c from range(0, 1200000, 1, 2)"
    )
    named = f"env.named_objects.update('noise', lambda: spark.sql({rows!r}))"
    apps.change(code=f"{named}; spark.sql({rows!r}).write.parquet('{tmp_path}/t')")
    lake, own = (
        f"select max(a), max(b), max(c) from {name}" for name in (f"parquet.`{tmp_path}/t`", "noise")
    )
    apps.assert_accelerated(lake)
    apps.query("select 1", named)
    apps.assert_accelerated(own)
    assert apps.settle(lake)["reasons"] == ["the accelerator's disk has no room for t"]
    assert apps.query(own)[1]["reasons"] == []

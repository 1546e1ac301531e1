"""Plain Spark finds in the accelerator's files what it would have written itself."""

from dataclasses import replace

import pytest
from pyarrow import parquet

from jobserver.driver.spark.stored_rows import FILE_ROWS
from jobserver.model.contexts.accelerator import DUCKDB, MIXED, SPARK
from tests.accelerator import cases
from tests.accelerator.comparison import Verdict
from tests.accelerator.engines import generated_comparisons
from tests.accelerator.queries import Query
from tests.accelerator.tables import Table

extended = pytest.mark.extended("test_stored_edge_values_equal_those_that_spark_writes")
WHOLE = [(None, DUCKDB)]
EDGES = Table(
    "t",
    """select * from values
    (1, timestamp'0001-01-01 00:00:00.000001', timestamp_ntz'1500-01-01 01:02:03', date'0001-01-01', 1.25, -123456789012345.678,
     12345678901234567890.01, double('NaN'), -0.0F, repeat('é', 300), 1Y, 7S, true, named_struct('A', 1, 'b', array(1.5, null)),
     map('k', array(date'1582-10-10'), 'a', null)),
    (2, timestamp'9999-12-31 23:59:59.999999', null, date'1582-10-10', -9.99, 0.001, -0.01, -0.0D, 1F, 'z', -128Y, -7S, false,
     named_struct('A', null, 'b', array()), map()),
    (3, null, null, null, null, null, null, 1.5D, null, '', null, null, null, null, null)
    t(id, `At`, ntz, `a.b`, small, medium, wide, d, f, `it's`, tiny, short, truth, s, m)""",
    cached=False,
)


def rows_of(engines, folder, condition="true"):
    frame = engines._spark.read.parquet(str(folder)).where(condition)
    return frame.schema, sorted(each.toString() for each in frame._jdf.collectAsList())


def both_ways(engines, text, folder, reports=WHOLE):
    assert engines.write(text, folder / "ours") == reports
    assert engines.write(text, folder / "sparks", accelerate=False) == [
        ("spark.jobserver.accelerator is not true", SPARK)
    ]
    assert rows_of(engines, folder / "ours") == rows_of(engines, folder / "sparks")


def test_stored_edge_values_equal_those_that_spark_writes(engines, tmp_path):
    engines.use([EDGES])
    both_ways(engines, "select *, 'ü' a, 1e300 b, 1.50 c, int(null) e, map(1, array(2L)) g from t", tmp_path)


@extended
def test_statistics_skip_no_matching_rows(engines, tmp_path):
    engines.use([EDGES])
    both_ways(engines, "select * from t", tmp_path)
    conditions = "wide = -0.01; d > 2; f = 1; `it's` > 'z'; tiny < 0; s.A is null; s.A = 1; `a.b` < '1000-01-01'; not truth"
    for condition in conditions.split(";"):
        found = rows_of(engines, tmp_path / "ours", condition)
        assert found[1], condition
        assert found == rows_of(engines, tmp_path / "sparks", condition)


@extended
@pytest.mark.parametrize(
    ("text", "reports"),
    [
        ("select * from t where id > 5", WHOLE),
        ("select truth, hash(count(*)) h from t group by 1", WHOLE),
        ("select truth, hash(count(*)) h from t where id > 5 group by 1", WHOLE),
        (
            "select max(hash(n)) h from (select count(*) n from t group by truth)",
            [("it uses hash in a way that is not supported", MIXED)],
        ),
        ("select max(hash(id)) h from t", [("it uses hash in a way that is not supported", SPARK)]),
    ],
)
def test_spark_computes_what_the_accelerator_cannot(engines, tmp_path, text, reports):
    engines.use([EDGES])
    both_ways(engines, text, tmp_path, reports)


@extended
@pytest.mark.parametrize("in_memory", [False, True])
def test_large_results_keep_their_order_in_files_with_checksums_and_statistics(engines, tmp_path, in_memory):
    count = FILE_ROWS + 200_000
    engines.use(
        [Table("t", f"select -id as id from range(0, {count}, 1, 3)", cached=False)], in_memory=in_memory
    )
    for rest, expected in [
        ("", range(0, -count, -1)),
        ("where -id % 14 in (0, 2, 4, 6, 8, 10, 12)", range(0, -count, -2)),
        ("order by id", range(1 - count, 1)),
    ]:
        before = engines.spark_jobs()
        assert engines.write(f"select id from t {rest}", tmp_path) == WHOLE
        assert engines.spark_jobs() == before
        paths = sorted(tmp_path.glob("*.parquet"))
        files = [parquet.ParquetFile(path, page_checksum_verification=True) for path in paths]
        assert [each for file in files for each in file.read()["id"].to_pylist()] == list(expected)
        assert all(file.metadata.num_rows <= FILE_ROWS for file in files)
        assert all(file.metadata.row_group(0).column(0).statistics.has_min_max for file in files)
    assert engines._spark.read.parquet(str(tmp_path)).selectExpr("sum(id)").head()[0] == sum(expected)
    damaged = bytearray(paths[0].read_bytes())
    damaged[1000] ^= 1
    paths[0].write_bytes(damaged)
    with pytest.raises(OSError, match="CRC"):
        parquet.ParquetFile(paths[0], page_checksum_verification=True).read()


def test_generated_queries_store_sparks_rows(engines):
    found = [each for _, each in generated_comparisons(engines, 1, range(12), stored=True)]
    assert not [str(each) for each in found if each.verdict is Verdict.DIFFERENT]
    assert sum(each.verdict is Verdict.ROWS for each in found) >= len(found) / 2


@extended
def test_the_fixed_cases_store_sparks_rows(engines):
    engines.use(cases.TABLES)
    found = [engines.compare(replace(each, stored=True)) for each in cases.TRAPS]
    assert not [str(each) for each in found if each.verdict is Verdict.DIFFERENT]


def test_extremes_from_statistics_ignore_the_rows_of_later_versions(engines):
    engines.use([])
    first, second = (
        engines.segment(
            f"select id, nullif(id, 2) n, date_from_unix_date(int(id)) d from range({ids})", cached=False
        )
        for ids in ("-2, 3", "3, 9")
    )
    engines.register("t", "older", [first])
    assert engines.load(engines.register("t", "newer", [first, second], "older")) is None
    for name in ("older", "newer"):
        for items in ("count(*), count(id), min(n), max(n), year(max(d))", "count(n), max(id)"):
            assert (
                engines.compare(Query(f"select {items} from {name}", defaults=True)).verdict is Verdict.ROWS
            )

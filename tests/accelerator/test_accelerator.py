"""The accelerator's outcomes equal plain Spark's. `python -m tests.accelerator` runs more generated queries."""

from __future__ import annotations

import math
import re
import statistics
from collections import defaultdict
from collections.abc import Iterable
from random import Random

import psutil
import pytest

from jobserver.driver.accelerator.accelerator import ENGINE
from tests.accelerator import cases, tpcds
from tests.accelerator.comparison import Comparison, Outcome, Tally, Verdict, difference, within_tolerance
from tests.accelerator.engines import Engines, generated_comparisons
from tests.accelerator.queries import Query
from tests.accelerator.tables import COLUMNS, Table, rows_of
from tests.memory_cap import memory_cap

SEED, QUERIES = 1, 120


def _listed(comparisons: Iterable[Comparison]) -> str:
    return "\n".join(map(str, comparisons))


@pytest.fixture(scope="class")
def fixed_tables(engines: Engines) -> None:
    engines.use(cases.TABLES)


@pytest.mark.smoke
@pytest.mark.usefixtures("fixed_tables")
class TestFixedCases:
    def test_every_translated_operation_is_accelerated_and_returns_sparks_rows(
        self, engines: Engines
    ) -> None:
        failed = _listed(
            each for each in map(engines.compare, cases.TRANSLATED) if each.verdict is not Verdict.ROWS
        )
        assert not failed, failed

    @pytest.mark.sample
    def test_cases_that_a_naive_translation_gets_wrong_have_sparks_outcome(self, engines: Engines) -> None:
        passed = (Verdict.ROWS, Verdict.ERRORS, Verdict.SPARK)
        failed = _listed(each for each in map(engines.compare, cases.TRAPS) if each.verdict not in passed)
        assert not failed, failed

    @pytest.mark.sample
    def test_windows_subqueries_and_divisions_run_wholly_in_duckdb(self, engines: Engines) -> None:
        found = map(engines.compare, cases.WITHOUT_STEPS)
        failed = _listed(
            each for each in found if each.verdict is not Verdict.ROWS or each.reason or each.steps
        )
        assert not failed, failed

    @pytest.mark.sample
    def test_a_query_that_spark_runs_in_part_reports_why(self, engines: Engines) -> None:
        found = engines.compare(
            Query("select count(*) from a where hash(s) > 0 and k = (select max(k) from b)")
        )
        assert (found.verdict, found.reason) == (Verdict.ROWS, "it uses hash in a way that is not supported")

    @pytest.mark.sample
    def test_the_driver_projects_only_the_first_rows_of_a_large_table(self, engines: Engines) -> None:
        found = engines.compare(Query("select i, hash(i) from large where k > 0 limit 10"))
        assert (found.verdict, found.reason, found.steps) == (Verdict.ROWS, None, True)

    @pytest.mark.sample
    def test_a_result_that_is_too_large_blocks_its_values_and_only_then_its_shape(
        self, engines: Engines
    ) -> None:
        def fits(bound: int) -> bool:
            text = f"select sum(hash(i)) from (select distinct i from large where i > {bound})"
            return engines.plan(text)()[1] != ["it needs more than 100000 rows from the accelerator"]

        few = 2**31 - 10**5
        assert [fits(each) for each in (0, few, 0, few)] == [False, True, False, True]
        assert (fits(1), fits(2)) == (False, False)
        assert [fits(few) for _ in range(18)] == [False] * 16 + [True] * 2


@pytest.mark.extended("TestFixedCases")
def test_tpcds_queries_are_wholly_accelerated_and_return_sparks_rows(engines: Engines) -> None:
    tables, texts = tpcds.workload()
    engines.use(tables)
    tally = Tally()
    for name, text in texts.items():
        # Which of several equal rows pass the final limit is undefined, so all rows are compared.
        unlimited = re.sub(r"LIMIT\s+100\s*$", "", text, flags=re.IGNORECASE)
        found = engines.compare(Query(unlimited, order=(), tolerance=1e-12))
        tally.add(found)
        print(name, found.verdict, found.reason or "", "with steps" if found.steps else "", found.detail)
    print(tally)
    assert not tally.differences, _listed(tally.differences)
    assert tally.accelerated >= 100, str(tally)


_DOUBLES = {
    "amount": "hash(id) % 100000 / 100D",
    "shifted": "1e9D + hash(id) / 977e9D",
    "small_groups": "if(id % 1000 = 1, 1e15D, 1e-3D) * hash(id) / 977e6D",
    "wide": "hash(id) / 977D * pow(10, hash(id, 1) % 35)",
}


@pytest.fixture(scope="class")
def large_table(engines: Engines) -> None:
    items = ", ".join(f"{text} as {name}" for name, text in _DOUBLES.items())
    engines.use([Table("t", f"select id, id % 1000 as k, {items} from range(0, 260000, 1, 3)", cached=True)])


@pytest.mark.usefixtures("large_table")
class TestRoundingErrors:
    """DuckDB scans the 260,000 rows as three row groups."""

    @pytest.mark.parametrize("column", sorted(_DOUBLES))
    def test_sums_and_variances_are_within_a_few_last_digits_of_the_exact_result(
        self, engines: Engines, column: str
    ) -> None:
        groups = defaultdict(list)
        for key, number in engines.accelerated_rows(f"select k, {column} from t where k < 40"):
            groups[key].append(float(str(number)))
        for key, total in engines.accelerated_rows(f"select k, sum({column}) from t where k < 40 group by k"):
            exact = math.fsum(groups[key])
            assert abs(float(str(total)) - exact) <= math.ulp(exact) * (4 if column == "wide" else 0)
        for key, variance in engines.accelerated_rows(
            f"select k, variance({column}) from t where k < 40 group by k"
        ):
            # The mean is rounded, which adds the square of its error.
            exact, mean = statistics.variance(groups[key]), statistics.fmean(groups[key])
            assert abs(float(str(variance)) - exact) <= 4 * math.ulp(exact) + 2 * math.ulp(mean) ** 2

    def test_the_variance_of_a_rare_flag_is_within_a_few_last_digits(self, engines: Engines) -> None:
        """All terms but one are tiny and equal, so their rounding errors add up."""
        ((variance,),) = engines.accelerated_rows("select variance(if(id = 5, 1, 0)) from t")
        assert abs(float(str(variance)) - 1 / 260000) <= 4 * math.ulp(1 / 260000)

    @pytest.mark.parametrize(
        "function", ["corr", "covar_pop", "covar_samp", "regr_r2", "regr_slope", "regr_intercept", "regr_sxy"]
    )
    def test_covariances_run_on_spark(self, engines: Engines, function: str) -> None:
        found = engines.compare(Query(f"select {function}(if(id = 5, 1, 0), if(id = 9, 1, 0)) from t"))
        assert (found.verdict, found.reason) == (
            Verdict.SPARK,
            f"it uses {function} in a way that is not supported",
        )

    def test_the_digits_do_not_depend_on_the_order_of_rows(self, engines: Engines) -> None:
        items = ", ".join(f"sum({each}), avg({each}), stddev({each})" for each in _DOUBLES)
        results = [
            engines.accelerated_rows(
                f"select {items} from (select * from t order by {order} limit 260000) where k < 99"
            )
            for order in ("id", "id desc", "amount")
        ]
        assert results[0] == results[1] == results[2]


@pytest.fixture(scope="class")
def documents(engines: Engines) -> None:
    texts = (
        "select id, repeat(md5(string(id)), if(id < 2, 32768, 1)) as text, array(id) as tags from range(4)"
    )
    engines.use(
        [Table("documents", texts, cached=True), Table("reads", "select id from range(300)", cached=True)]
    )


@pytest.mark.usefixtures("documents")
class TestFetchedColumns:
    """Two of the four documents have a megabyte of text."""

    def test_a_few_rows_with_long_strings_are_refused_before_they_are_copied(self, engines: Engines) -> None:
        run = engines.plan("select hash(text, r.id) from reads r join documents d on r.id % 2 = d.id")
        children = (
            each
            for each in psutil.Process().children(recursive=True)
            if each.status() != psutil.STATUS_ZOMBIE
        )
        (engine,) = (child for child in children if ENGINE[-1] in child.cmdline())
        with memory_cap(engine.pid, 200 * 2**20):
            assert run()[1] == [f"it needs more than {2**30 // 64} bytes from the accelerator"]

    @pytest.mark.parametrize("string", ["upper(text)", "trim(text)", "repeat(left(text, 9), 9000)"])
    def test_duckdb_does_not_compute_long_strings(self, engines: Engines, string: str) -> None:
        found = engines.compare(Query(f"select max({string}) from documents"))
        assert (found.verdict, found.reason) == (Verdict.SPARK, "a string may become too long")

    def test_duckdb_does_not_compute_many_strings_that_are_long_in_total(self, engines: Engines) -> None:
        def found(count: int):
            columns = ", ".join(f"max(repeat(left(text, 7), {4000 + n}))" for n in range(count))
            return engines.compare(Query(f"select {columns} from documents"))

        assert (found(8).verdict, found(8).reason) == (Verdict.SPARK, "a string may become too long")
        assert found(1).verdict is not Verdict.SPARK

    def test_the_driver_does_not_collect_long_strings_either(self, engines: Engines) -> None:
        run = engines.plan("select id from reads order by repeat(string(id), 100000) desc limit 1")
        assert run() == ("[[99]]", [f"it needs more than {2**25} bytes from the accelerator"])

    @pytest.mark.parametrize(
        "text",
        [
            "select r.id, text from reads r left join documents d on r.id = d.id and d.id > 0 order by 1 desc",
            "select upper(left(text, 9)), max(text) from documents where id > 1 group by 1 order by 1",
            "select id, (select max(text) from documents where id > 1) from reads where id / (id - 400) < 0",
        ],
    )
    def test_a_small_result_from_a_column_with_long_strings_is_accelerated(
        self, engines: Engines, text: str
    ) -> None:
        found = engines.compare(Query(text))
        assert (found.verdict, found.reason, found.steps) == (Verdict.ROWS, None, False), str(found)

    @pytest.mark.parametrize(
        "text",
        [
            "select md5(text) from documents where id = 2",
            "select md5(text) from documents where id > 1 limit 1",
            "select id + 1 from documents where hash(text) % 2 = 0 or id = 3 order by hash(id)",
            "select 1 from documents where id > 1 and hash(id) <> 0",
        ],
    )
    def test_steps_in_the_driver_do_not_fetch_unused_columns(self, engines: Engines, text: str) -> None:
        found = engines.compare(Query(text))
        assert (found.verdict, found.reason, found.steps) == (Verdict.ROWS, None, True), str(found)


def _numbers(first: int, end: int, partitions: int = 1) -> str:
    """Rows whose sum of `d` depends on the order of addition."""
    return f"select id, hash(id) / 977D as d, 'k' || id % 7 as k from range({first}, {end}, 1, {partitions})"


def _assert_accelerated(engines: Engines, *versions: str) -> None:
    texts = (
        "select count(*), count(k), max(id), sum(d), avg(d) from {}",
        "select id, k from {} where id % 97 = 3",
    )
    queries = (
        Query(text.format(each), defaults=True, in_spark_order=True) for each in versions for text in texts
    )
    found = map(engines.compare, queries)
    failed = _listed(each for each in found if each.verdict is not Verdict.ROWS)
    assert not failed, failed


class TestAppends:
    @pytest.mark.parametrize(("cached", "in_memory"), [(True, True), (False, True), (False, False)])
    def test_every_version_has_sparks_rows_after_appends_and_a_compaction(
        self, engines: Engines, cached: bool, in_memory: bool
    ) -> None:
        engines.use([])
        segments, versions = [], []
        for bounds in ((0, 5000, 3), (5000, 5700, 2), (5700, 5700), (5700, 5800)):
            segments.append(engines.segment(_numbers(*bounds), cached=cached))
            version = f"v{len(segments)}"
            frame = engines.register("t", version, segments, *versions)
            if not in_memory:
                engines.keep_in_files(frame)
            assert engines.load(frame) is None
            assert engines.is_in_memory(frame) == in_memory
            versions.append(version)
        merged = [segments[0], engines.segment(_numbers(5000, 5800, 3), cached=cached)]
        assert engines.load(engines.register("t", "merged", merged, *versions)) is None
        _assert_accelerated(engines, "v1", "v3", "v4", "merged")

    @pytest.mark.matrix
    def test_small_segments_of_all_types_are_loaded_without_a_spark_job(self, engines: Engines) -> None:
        engines.use([])
        texts = (rows_of(Random(rows), rows) for rows in (1, 0, 3100))
        segments = [
            engines.segment(f"select binary(string(id)) as unsupported, * from ({text})") for text in texts
        ]
        version = engines.register("t", "v1", segments)
        before = engines.spark_jobs()
        assert engines.load(version) is None
        assert engines.spark_jobs() == before
        query = Query(
            f"select id, {', '.join(column.name for column in COLUMNS)} from v1 where id <> 7", defaults=True
        )
        found = engines.compare(query)
        assert found.verdict is Verdict.ROWS, found

    def test_the_rows_of_segments_without_a_supported_column_are_counted(self, engines: Engines) -> None:
        engines.use([])
        segments = [
            engines.segment(f"select binary(string(id)) as ids from range({rows})") for rows in (3, 2500)
        ]
        assert engines.load(engines.register("t", "v1", segments)) is None
        assert engines.plan("select count(*) from v1")() == ("[[2503]]", [None])

    def test_a_large_segment_is_loaded_after_the_rows_that_are_present(self, engines: Engines) -> None:
        engines.use([])
        assert engines.load(engines.register("t", "v1", [engines.segment(_numbers(0, 1500))])) is None
        segments = [engines.segment(_numbers(0, 150_000, 3))]
        assert engines.load(engines.register("t", "v9", segments, "v1")) is None
        _assert_accelerated(engines, "v1", "v9")

    def test_a_version_that_is_restored_twice_during_a_takeover_keeps_its_copy(
        self, engines: Engines
    ) -> None:
        engines.use([])
        version = engines.register("t", "v1", [engines.segment(_numbers(0, 100))])
        assert engines.load(version) is None
        release = engines.register_again("t", "v1", version)
        release()
        assert engines.plan("select count(*), max(id) from v1")() == ("[[100,99]]", [None])

    def test_rows_that_are_loaded_are_not_read_again(self, engines: Engines) -> None:
        engines.use([])
        assert engines.load(engines.register("t", "v1", [engines.segment(_numbers(0, 100))])) is None
        # A real compaction keeps the rows. This one does not, which shows where the accelerator's rows come from.
        segments = [engines.segment(_numbers(500, 600)), engines.segment(_numbers(100, 110))]
        assert engines.load(engines.register("t", "v2", segments, "v1")) is None
        # A maximum would come from the statistics of the files.
        assert engines.plan("select count(*), sum(id) from v2")() == (f"[[110,{sum(range(110))}]]", [None])

    def test_a_standby_that_skipped_versions_continues_inside_a_merged_segment(
        self, engines: Engines
    ) -> None:
        engines.use([])
        assert engines.load(engines.register("t", "v1", [engines.segment(_numbers(0, 1500))])) is None
        segments = [engines.segment(_numbers(0, 3000, 3)), engines.segment(_numbers(3000, 3010))]
        assert engines.load(engines.register("t", "v9", segments, "v1", "v8")) is None
        _assert_accelerated(engines, "v1", "v9")

    def test_two_versions_that_extend_the_same_version_keep_their_own_rows(self, engines: Engines) -> None:
        engines.use([])
        base = engines.segment(_numbers(0, 100))
        assert engines.load(engines.register("t", "v1", [base])) is None
        for version, first in (("lost", 100), ("kept", 200)):
            segments = [base, engines.segment(_numbers(first, first + 50))]
            assert engines.load(engines.register("t", version, segments, "v1")) is None
        _assert_accelerated(engines, "lost", "kept")

    def test_a_query_does_not_see_rows_that_arrive_after_it_was_planned(self, engines: Engines) -> None:
        engines.use([])
        base = engines.segment(_numbers(0, 100))
        assert engines.load(engines.register("t", "v1", [base])) is None
        run = engines.plan("select count(*), max(id) from v1")
        assert (
            engines.load(engines.register("t", "v2", [base, engines.segment(_numbers(100, 150))], "v1"))
            is None
        )
        assert run() == ("[[100,99]]", [None])

    def test_the_first_query_loads_its_version_even_if_that_was_replaced(self, engines: Engines) -> None:
        engines.use([])
        engines.register("t", "old", [engines.segment(_numbers(0, 100))])
        engines.register("t", "new", [engines.segment(_numbers(0, 10))])
        assert engines.plan("select count(*) from old")() == ("[[100]]", [None])
        assert engines.plan("select count(*) from new")() == ("[[10]]", [None])

    def test_a_planned_query_survives_a_compaction_of_its_files(self, engines: Engines) -> None:
        engines.use([])
        first = engines.register(
            "t", "v1", [engines.segment(_numbers(0, 60)), engines.segment(_numbers(60, 100))]
        )
        engines.keep_in_files(first)
        run = engines.plan("select count(*), max(id) from v1")
        assert engines.load(engines.register("t", "v2", [engines.segment(_numbers(0, 150))], "v1")) is None
        assert run() == ("[[100,99]]", [None])

    def test_new_rows_outside_the_loaded_ranges_have_sparks_outcome(self, engines: Engines) -> None:
        engines.use([])
        columns = "t(i, divisor, l, nan, zero, s, late, gone)"
        old = f"select * from values (1, 2, 3L, 1.5D, 1D, 'a', int(null), 4) {columns}"
        new = f"""select * from values
            (2147483647, 0, 9223372036854775807L, double('NaN'), double('-0.0'), 'Straße', 5, int(null)) {columns}"""
        overflow, irregular = "a computation may overflow", "it computes with NaN, an infinity or -0.0"
        expected = {
            "max(i + 1)": overflow,
            "max(6 div divisor)": "its values might cause an error, such as a division by zero",
            "sum(l)": overflow,
            "max(floor(nan))": irregular,
            "median(zero)": irregular,
            "max(late + 2147483647)": overflow,
            "max(i), min(upper(s)), max(length(s)), max(10 div late), count(gone), max(8 div gone)": None,
        }

        def reasons(version: str) -> dict[str, str | None]:
            found = {
                items: engines.compare(Query(f"select {items} from {version}", defaults=True))
                for items in expected
            }
            failed = _listed(each for each in found.values() if each.verdict is Verdict.DIFFERENT)
            assert not failed, failed
            return {items: each.reason for items, each in found.items()}

        base = engines.segment(old)
        assert engines.load(engines.register("t", "v1", [base])) is None
        assert reasons("v1") == dict.fromkeys(expected)
        assert engines.load(engines.register("t", "v2", [base, engines.segment(new)], "v1")) is None
        assert reasons("v2") == expected

    def test_new_text_that_is_not_utf_8_excludes_only_its_column(self, engines: Engines) -> None:
        engines.use([])
        base = engines.segment("select 'a' as s, 'b' as other")
        assert engines.load(engines.register("t", "v1", [base])) is None
        invalid = engines.segment("select string(x'ff') as s, 'c' as other")
        assert engines.load(engines.register("t", "v2", [base, invalid], "v1")) is None
        reason = "it reads a column with text that is not valid UTF-8"
        assert engines.plan("select count(distinct s) from v2")() == ("[[2]]", [reason])
        assert engines.plan("select max(other) from v2")() == ("[[c]]", [None])


@pytest.mark.sample
def test_generated_queries_have_sparks_outcome_and_most_are_accelerated(engines: Engines) -> None:
    tally = Tally()
    for _, comparison in generated_comparisons(engines, SEED, range(QUERIES)):
        tally.add(comparison)
    assert not tally.differences, _listed(tally.differences)
    assert not [text for reason, text in tally.examples.items() if re.search("Binder|Parser", reason)]
    assert tally.accelerated > QUERIES / 2, f"{tally}: {tally.reasons.most_common(5)}"
    assert tally.verdicts[Verdict.INVALID] <= QUERIES / 50, str(tally)


@pytest.mark.parametrize(
    ("other", "order", "differs"),
    [
        (Outcome("s", [["0.0", "b"], ["0.0", "a"], ["1.0", "c"]]), (0,), False),
        (Outcome("s", [["0.0", "b"], ["0.0", "a"], ["1.0", "c"]]), None, True),
        (Outcome("s", [["1.0", "c"], ["0.0", "a"], ["0.0", "b"]]), (), False),
        (Outcome("s", [["1.0", "c"], ["0.0", "a"], ["0.0", "b"]]), (0,), True),
        (Outcome("s", [["-0.0", "a"], ["0.0", "b"], ["1.0", "c"]]), (), True),
        (Outcome("s", [["0.0", "a"], ["0.0", "b"], ["1.0", "c"], ["1.0", "c"]]), (), True),
        (Outcome("t", [["0.0", "a"], ["0.0", "b"], ["1.0", "c"]]), (), True),
        (Outcome("s", error="DIVIDE_BY_ZERO"), (), True),
    ],
)
def test_the_comparison_ignores_only_an_order_that_spark_does_not_define(
    other: Outcome, order: tuple[int, ...] | None, differs: bool
) -> None:
    expected = Outcome("s", [["0.0", "a"], ["0.0", "b"], ["1.0", "c"]])
    assert (difference(expected, other, order) is not None) == differs


@pytest.mark.parametrize(
    ("row", "differs"),
    [
        (["1.0001", "7"], False),
        (["1.01", "7"], True),
        (["1.0", "7.0001"], True),
        (["NaN", "7"], True),
        ([None, "7"], True),
    ],
)
def test_a_tolerance_applies_only_to_doubles_that_are_close(row: list[str | None], differs: bool) -> None:
    schema = '{"fields": [{"type": "double"}, {"type": "decimal(9,4)"}]}'
    expected = Outcome(schema, [["1.0", "7"]])
    assert (
        difference(expected, within_tolerance(expected, Outcome(schema, [row]), 1e-3), None) is not None
    ) == differs

"""Kept answers: their bounds, one run for many who ask, and what a kill or a failure of that run does."""

import itertools
import queue
import threading
from concurrent.futures import ThreadPoolExecutor

import pytest
from hypothesis import HealthCheck, given, settings
from hypothesis import strategies as st

from jobserver.driver.queries.sql_jobs import result_cache_memory
from jobserver.driver.result_cache import hit_counts
from jobserver.driver.result_cache.entries import ENTRY_SIZE_DIVISOR, CacheKey, ResultCache
from jobserver.driver.threads.jobthreads import RunningAttempt
from jobserver.model import AttemptRef, ResultFormat, SqlQuery
from jobserver.model.contexts.settings import ContextSettings
from jobserver.model.errors import BadRequest
from jobserver.results.frames import Columns

LIMIT = 60.0
MEMORY = 80_000
_numbers = itertools.count()


def question(text="q", version=1, form=ResultFormat.JSON, **more):
    return CacheKey(SqlQuery(text, **more), form, frozenset({version}))


class Attempt(RunningAttempt):
    """`waits` is set when it looks whether it was killed, as an attempt does that waits for another."""

    def __init__(self, pool="interactive"):
        super().__init__(AttemptRef(f"job-{next(_numbers)}", 1), "group", pool)
        self.waits = threading.Event()

    @property
    def killing(self):
        self.waits.set()
        return super().killing


class Crowd:
    """One attempt that runs until the test ends it, and three that wait for it."""

    def __init__(self, threads):
        self.answers, self.end, self.other_runs = ResultCache(MEMORY), queue.SimpleQueue(), []
        self.first, self.others, self._runs = Attempt(), [Attempt() for _ in range(3)], threading.Event()
        self.of_first = threads.submit(self.answers.get_or_compute, question(), self.first, self._run)
        assert self._runs.wait(LIMIT)
        self.of_others = [
            threads.submit(self.answers.get_or_compute, question(), each, self.other) for each in self.others
        ]
        assert all(each.waits.wait(LIMIT) for each in self.others)

    def _run(self):
        self._runs.set()
        if isinstance(end := self.end.get(timeout=LIMIT), Exception):
            raise end
        return end

    def other(self):
        self.other_runs.append(None)
        return "other"

    def results(self):
        return [each.result(LIMIT) for each in self.of_others]


@pytest.fixture
def crowd():
    with ThreadPoolExecutor(4) as threads:
        made = Crowd(threads)
        yield made
        made.end.put("over")


def test_many_who_ask_at_once_cause_one_run(crowd):
    assert crowd.answers.contains(question(), Attempt())
    crowd.end.put(iter(["fir", "st"]))
    assert [crowd.of_first.result(LIMIT), *crowd.results()] == ["first"] * 4
    assert [each.query.cached for each in (crowd.first, *crowd.others)] == [False, True, True, True]
    assert crowd.answers.summary()["reused"] == 3


def test_one_takes_the_place_of_a_killed_run_without_waiting_for_its_end_and_nobody_gets_its_rows(crowd):
    crowd.first.claim("killer")
    assert (crowd.results(), len(crowd.other_runs)) == (["other"] * 3, 1)
    crowd.end.put("cut short")
    crowd.of_first.result(LIMIT)
    assert crowd.answers.get_or_compute(question(), Attempt(), pytest.fail) == "other"


def test_a_waiting_job_can_be_killed_and_the_others_wait_on(crowd):
    crowd.others[0].claim("killer")
    assert isinstance(crowd.of_others.pop(0).exception(LIMIT), InterruptedError)
    crowd.end.put("first")
    assert crowd.results() == ["first"] * 2


def test_a_failure_is_neither_shared_nor_kept(crowd):
    crowd.end.put(OSError("an executor is lost"))
    assert isinstance(crowd.of_first.exception(LIMIT), OSError)
    assert (crowd.results(), len(crowd.other_runs)) == (["other"] * 3, 3)
    assert not crowd.answers.contains(question(), Attempt())


def test_an_answer_that_is_too_large_is_handed_on_piece_by_piece_and_nobody_waits_for_it(crowd):
    crowd.end.put(f"{number:01000}" for number in itertools.count())
    assert crowd.results() == ["other"] * 3
    assert [int(piece) for piece in itertools.islice(crowd.of_first.result(LIMIT), 99)] == list(range(99))


def test_nobody_waits_for_a_run_on_other_versions_or_in_another_pool(crowd):
    assert crowd.answers.get_or_compute(question(version=2), Attempt(), crowd.other) == "other"
    assert crowd.answers.get_or_compute(question(), Attempt("batch"), crowd.other) == "other"


@pytest.mark.parametrize("size", [1, MEMORY])
def test_rows_in_another_format_come_whole_with_their_description(size):
    answers, form = ResultCache(MEMORY), ResultFormat.ARROW
    for attempt in (Attempt(), Attempt()):
        got = answers.get_or_compute(
            question(form=form), attempt, lambda: Columns(form, iter([b"a" * size, b"b"]), lambda: "{}")
        )
        assert (got.format, b"".join(got.pieces), got.shown()) == (form, b"a" * size + b"b", "{}")
    assert attempt.query.cached == (size == 1)


def test_the_answer_that_was_not_used_for_the_longest_time_goes_first():
    answers = ResultCache(MEMORY)
    for text in "abcdefghai":
        answers.get_or_compute(question(text), Attempt(), lambda: "x" * (MEMORY // ENTRY_SIZE_DIVISOR - 1000))
    assert [text for text in "abcdefghi" if not answers.contains(question(text), Attempt())] == ["b"]


def test_a_new_answer_takes_the_place_of_that_on_older_data():
    answers = ResultCache(MEMORY)
    for version in range(3):
        answers.get_or_compute(question(version=version), Attempt(), lambda: "rows")
    assert answers.summary()["kept"] == 1


QUESTIONS = st.builds(
    question,
    st.sampled_from("ab"),
    st.integers(1, 2),
    st.sampled_from(ResultFormat),
    args=st.sampled_from(["[1]", "[1.0]"]),
    limit=st.integers(0, 1),
)


@settings(deadline=None, derandomize=True, max_examples=30, suppress_health_check=list(HealthCheck))
@given(st.lists(st.tuples(QUESTIONS, st.sampled_from([0, 9_000, 20_000])), min_size=40))
def test_each_question_gets_its_own_answer_and_the_memory_is_never_exceeded(asked):
    answers = ResultCache(MEMORY)
    for each, size in asked:
        rows = repr(each).ljust(size)
        assert answers.get_or_compute(each, Attempt(), lambda rows=rows: rows).rstrip() == repr(each)
        assert 0 <= answers.summary()["bytes"] <= MEMORY


def test_repeats_are_told_once_and_only_the_last_plans_are_remembered():
    counted, queries = (
        hit_counts.HitCounts(),
        [SqlQuery(str(number)) for number in range(hit_counts.MAX_PLANS + 1)],
    )
    for query in queries:
        counted.ran(query, query.text)
    for query in queries[:2] * 3:
        counted.reused(query)
    assert (counted.take(), counted.take()) == ([("1", 3)], [])


@pytest.mark.parametrize(
    ("value", "memory"), [(None, 64 * 2**20), (0, 0), ("0B", 0), ("1KiB", 1024), ("much", 0)]
)
def test_the_context_says_how_much_its_driver_keeps(value, memory):
    assert result_cache_memory({"reuse-memory": value}) == memory


@pytest.mark.parametrize("text", ["64", "-1MiB", "false", ""])
def test_a_memory_that_is_no_size_is_refused(text):
    with pytest.raises(BadRequest, match=r"reuse-memory is .* it must be 0, or a size with its unit"):
        ContextSettings.parse({"reuse-memory": text})

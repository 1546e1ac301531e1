"""When a streaming job is restarted, and what its record stores."""

from dataclasses import replace
from datetime import UTC, datetime, timedelta

import pytest

from jobserver.model import AttemptOutcome, ErrorInfo, JobRecord, JobSpec, JobState, OnFailover, OutcomeKind
from jobserver.model.history import JobMove
from jobserver.model.messages.values import outcome_message, outcome_of
from jobserver.model.streams import StreamHistory, StreamStatus
from jobserver.owner.jobs import restart_policy as policy
from jobserver.owner.jobs.recovery_plan import Fail, Rerun, plan
from jobserver.owner.jobs.suspects import DIED, Evidence, Schedule, examine, isolation
from jobserver.store.rows import job_values, spec_of
from tests.frozen import FOLDER

NOW = datetime(2030, 1, 1, tzinfo=UTC)
QUERIES = (("q1", "orders"),)
FAILED = StreamStatus(QUERIES, failed=True)
FAILED_LATER = replace(FAILED, healthy=True)
OUTAGE = ErrorInfo("connection refused", "OSError")
NO_PATH = ErrorInfo("[PATH_NOT_FOUND] Path does not exist", "pyspark.errors.AnalysisException")


def job(attempt=1, history=None, **options):
    spec = JobSpec("m:f", (), stream=history, **options)
    return JobRecord("j", "c", "ctx", spec, JobState.RUNNING, NOW, attempt=attempt)


def restarted(attempt=2, **options):
    """A stream whose first attempt was healthy."""
    return job(attempt, StreamHistory(QUERIES, last_healthy=1), **options)


def failure(record, status, error=OUTAGE, kind=OutcomeKind.FAILED):
    outcome = AttemptOutcome("j", record.attempt, kind, error=error, stream=status)
    return policy.after_failure(record, outcome_of(outcome_message(outcome)))


def crashes(attempts, apart=timedelta(seconds=5)):
    moves = [
        JobMove(number, JobState.RESTARTING, NOW - (max(attempts) - number + 1) * apart, "s", number, DIED)
        for number in attempts
    ]
    return Evidence({"j": moves}, NOW)


def after_crash(record, evidence, *, server_lost=False):
    (decision,) = plan([record], None, None, examine([record], evidence, server_lost))
    return decision


@pytest.mark.parametrize(
    ("record", "status", "error"),
    [
        pytest.param(job(), FAILED_LATER, OUTAGE, id="a later batch"),
        pytest.param(job(), FAILED_LATER, NO_PATH, id="an analysis error in a later batch"),
        pytest.param(job(), FAILED, OUTAGE, id="the first batch"),
        pytest.param(restarted(500), FAILED, OUTAGE, id="a long outage"),
        pytest.param(restarted(), None, OUTAGE, id="an outage before the query starts"),
        pytest.param(restarted(), None, NO_PATH, id="a source folder that is missing after a failover"),
        pytest.param(restarted(), StreamStatus(QUERIES, active=True), OUTAGE, id="before the second query"),
        pytest.param(restarted(), None, replace(NO_PATH, message="[FAILED_JDBC.CONNECTION]"), id="JDBC"),
        pytest.param(
            job(), StreamStatus(QUERIES, True, True), ErrorInfo("", "JobProcessEnded"), id="its process died"
        ),
        pytest.param(restarted(max_attempts=5), FAILED, OUTAGE, id="within an explicit limit"),
    ],
)
def test_a_stream_is_restarted_after(record, status, error):
    assert failure(record, status, error) is not None


@pytest.mark.parametrize(
    ("record", "status", "error"),
    [
        pytest.param(job(), None, OUTAGE, id="no query"),
        pytest.param(job(), replace(FAILED, analysis_error=True), OUTAGE, id="a wrong schema"),
        pytest.param(job(2, StreamHistory(QUERIES)), FAILED, NO_PATH, id="a source that never existed"),
        pytest.param(
            restarted(), None, replace(NO_PATH, message="[UNRESOLVED_COLUMN]"), id="a dropped column"
        ),
        pytest.param(job(3, StreamHistory(QUERIES)), FAILED, OUTAGE, id="it has never worked"),
        pytest.param(job(), StreamStatus(QUERIES, healthy=True), OUTAGE, id="the code after the query"),
        pytest.param(restarted(), StreamStatus(QUERIES), OUTAGE, id="the code after an empty query"),
        pytest.param(restarted(3, attempts_given=True), FAILED_LATER, OUTAGE, id="maxAttempts=3"),
        pytest.param(job(on_failover=OnFailover.FAIL), FAILED_LATER, OUTAGE, id="onFailover=fail"),
    ],
)
def test_the_error_ends_the_job_for(record, status, error):
    assert failure(record, status, error) is None


@pytest.mark.parametrize("kind", sorted(set(OutcomeKind) - {OutcomeKind.FAILED}))
def test_only_a_failure_is_followed_by_a_restart(kind):
    assert failure(restarted(), FAILED_LATER, kind=kind) is None


def test_nothing_grows_or_overflows_in_thousands_of_restarts():
    record, backoffs, sizes = restarted(), [], []
    for attempt in range(2, 5000):
        returned = (*record.spec.returned_attempts, attempt)
        record = replace(record, attempt=attempt, spec=replace(record.spec, returned_attempts=returned))
        record = failure(record, FAILED)
        backoffs.append(policy.backoff_of(record))
        sizes.append(len(job_values(record)["spec"]))
    assert backoffs[:7] == [2, 4, 8, 16, 32, 60, 60]
    assert max(backoffs) == 60
    assert sizes[-1] == sizes[1200]
    record = failure(replace(record, attempt=5000), FAILED_LATER)
    assert (policy.backoff_of(record), record.spec.returned_attempts) == (1, ())


def test_a_healthy_stream_is_restarted_at_once_and_is_no_suspect_whatever_its_history():
    record = job(1000, StreamHistory(QUERIES, healthy=True, last_healthy=990))
    evidence = crashes(range(991, 1000))
    decision = after_crash(record, evidence)
    assert isinstance(decision, Rerun)
    assert decision.job.spec.stream == StreamHistory(QUERIES, last_healthy=1000)
    assert examine([record], evidence).running == ()
    assert isolation([record], evidence, 30) == isolation([decision.job], evidence, 30) == Schedule()


def test_an_interrupted_recovery_does_not_turn_a_healthy_stream_into_a_suspect():
    """The spec is stored before the job becomes RESTARTING, and the owner may fail in between."""
    stored = policy.after_crash(job(7, StreamHistory(QUERIES, healthy=True)))
    assert after_crash(stored, crashes(range(1, 7))).job == stored


@pytest.mark.parametrize("apart", [timedelta(seconds=5), timedelta(hours=2)])
def test_the_fifth_crash_without_progress_stops_a_stream(apart):
    assert isinstance(after_crash(restarted(5), crashes(range(1, 5), apart)), Rerun)
    decision = after_crash(restarted(6), crashes(range(1, 6), apart))
    assert isinstance(decision, Fail)
    assert decision.error.message.startswith("Streaming query orders was stopped")


def test_lost_hosts_and_crashes_that_other_jobs_caused_weigh_less():
    assert isinstance(after_crash(restarted(6), crashes(range(1, 6)), server_lost=True), Rerun)
    assert isinstance(after_crash(restarted(11), crashes(range(1, 11)), server_lost=True), Fail)
    assert isinstance(after_crash(restarted(6, returned_attempts=(2, 3)), crashes(range(1, 6))), Rerun)


def test_the_stored_form_of_a_streaming_job_stays_readable():
    text = (FOLDER / "job_spec_stream_1.json").read_text().strip()
    spec = spec_of(text, 0)
    assert spec.stream == StreamHistory((("q1", "orders"), ("q2", None)), True, 4, 2, 1.0)
    assert (spec.unlimited, spec.last_attempt) == (False, 5)
    assert job_values(replace(job(), spec=spec))["spec"] == text

"""Formats jobs for HTTP responses. Pure.

A result is JSON text from the driver. It is inserted into the body unchanged, and is never parsed.
"""

from __future__ import annotations

from dataclasses import asdict, replace
from datetime import tzinfo

from jobserver.api.envelopes import (
    JSON,
    HttpResponse,
    dumps,
    duration,
    encoded,
    error_response,
    error_value,
    exception,
    failed,
    job_time,
    json_response,
    validation_failed,
)
from jobserver.model import ErrorInfo, JobRecord, JobState, ListedJob, OutcomeKind, listed
from jobserver.model.affected_rows import counts_and_result
from jobserver.model.errors import TimedOut
from jobserver.model.jobs.stored_results import stored_result
from jobserver.model.jobs.unrecorded import is_unrecorded
from jobserver.service.jobs import Submitted

_NO_ERROR = ErrorInfo("")
_WITH_ERROR = (JobState.ERROR, JobState.KILLED, JobState.RESTARTING)


def report(job: JobRecord, zone: tzinfo | None = None) -> dict[str, object]:
    """Describes a job without its result. Existing clients expect the keys in this order."""
    return in_list(listed(job), zone) | _engine(job) | _warnings(job) | _scheduling(job)


def _scheduling(job: JobRecord) -> dict[str, object]:
    shown: dict[str, object] = {"waitingFor": asdict(job.waiting)} if job.waiting else {}
    if job.spec.returned_attempts:
        shown["returnedAttempts"] = list(job.spec.returned_attempts)
    return shown


def _engine(job: JobRecord) -> dict[str, object]:
    return {"engine": job.engine.shown()} if job.engine else {}


def _replica(job: JobRecord) -> dict[str, object]:
    return {"replica": job.replica} if job.replica else {}


def _warnings(job: JobRecord) -> dict[str, object]:
    return {"warnings": list(job.warnings)} if job.warnings else {}


def in_list(job: ListedJob, zone: tzinfo | None = None) -> dict[str, object]:
    """Describes a job as an entry of a list."""
    shown: dict[str, object] = _head(job, zone)
    shown["duration"] = duration(job.started_at or job.submitted_at, job.ended_at)
    shown["status"] = job.state.value
    if job.principal != "anonymous":
        shown["user"] = job.principal
    if job.reused:
        shown["reused"] = True
    if job.engine:  # omit why this engine was chosen: the reasons may quote a private job's statement
        shown["engine"] = job.engine.summary()
    if job.replica:
        shown["replica"] = job.replica
    if job.state in _WITH_ERROR and job.error is not None:
        shown["result"] = error_value(job.error)
    return shown


def _head(job: ListedJob, zone: tzinfo | None) -> dict[str, object]:
    return {
        "jobId": job.id,
        "startTime": job_time(job.started_at or job.submitted_at, zone),
        "classPath": job.main_class,
        "context": job.context_name or "<<ad-hoc>>",
        "contextId": job.context_id,
    }


def single(job: JobRecord, zone: tzinfo | None = None) -> HttpResponse:
    """Returns the response to GET /jobs/<id>. It includes the result of a finished job, unless the result has been removed."""
    text = dumps(report(job, zone))
    if job.state is JobState.FINISHED:
        text = f"{text[:-1]}{_result(job)}}}"
    return HttpResponse(200, encoded(text), JSON)


def _result(job: JobRecord) -> str:
    """The last members of a finished job's JSON object."""
    counts, result = counts_and_result(job)
    affected = f',"affectedRows":{dumps(counts)}' if counts else ""
    return "" if result is None else f'{affected},"result":{result}'


def submitted(outcome: Submitted, *, sync: bool, zone: tzinfo | None = None) -> HttpResponse:
    """Returns the response to POST /jobs, which depends on the job's state when the client's wait ended."""
    response = _submitted(outcome, sync, zone)
    if is_unrecorded(outcome.job):
        return replace(response, headers={**response.headers, "X-Recorded": "false"})
    return response


def _submitted(outcome: Submitted, sync: bool, zone: tzinfo | None) -> HttpResponse:
    job = outcome.job
    error = job.error or _NO_ERROR
    match outcome.outcome_kind:
        case OutcomeKind.INVALID:
            return validation_failed(error.message, is_sql=job.spec.sql is not None)
        case OutcomeKind.NOT_FOUND:
            return _class_not_found(job.spec.main_class, error)
        case OutcomeKind.WRONG_TYPE:
            return failed(400, "Invalid job type for this context")
        case OutcomeKind.LOADING_FAILED:
            return exception(400, "JOB LOADING FAILED", error)
        case OutcomeKind.FAILED:
            return ended(job)
        case _:
            return ended(job) if sync else _started(job, zone)


def _class_not_found(name: str, error: ErrorInfo) -> HttpResponse:
    """Returns 404. The JVM's error message goes into `detail`, because existing clients depend on the exact text of `result`."""
    detail = {"detail": error.message} if error.error_class == "java.lang.ClassNotFoundException" else {}
    return json_response({"status": "ERROR", "result": f"classPath {name} not found", **detail}, 404)


def _started(job: JobRecord, zone: tzinfo | None) -> HttpResponse:
    """Returns 202 for an accepted job. The status is STARTED even if the job has already ended."""
    shown = _head(listed(job), zone)
    return json_response({**shown, "duration": duration(job.submitted_at, None), "status": "STARTED"}, 202)


def ended(job: JobRecord) -> HttpResponse:
    """Returns the response for a client that waited: 200 with the job's result or error, or a timeout if it has not ended."""
    if job.state is JobState.FINISHED:
        warnings = f',"warnings":{dumps(list(job.warnings))}' if job.warnings else ""
        engine = f',"engine":{dumps(job.engine.shown())}' if job.engine else ""
        replica = f',"replica":{dumps(job.replica)}' if job.replica else ""
        return HttpResponse(
            200,
            encoded(f'{{"jobId":{dumps(job.id)}{engine}{replica}{warnings}{_result(job)}}}'),
            JSON,
            ({"X-Reused": "true"} if job.reused else {})
            | ({"X-Engine": job.engine.name} if job.engine else {})
            | ({"X-Replica": job.replica} if job.replica else {}),
        )
    if not job.state.final:
        return error_response(TimedOut(f"job {job.id} has not ended yet", job.id))
    return json_response(
        {"jobId": job.id, "status": job.state.value, "result": error_value(job.error or _NO_ERROR)}
        | _engine(job)
        | _replica(job)
        | _warnings(job)
    )


def without_stored(job: JobRecord) -> JobRecord:
    """Replaces a large result with the text `<Stream result>`, because requests to a job's `callbackUrl` omit large results."""
    return job if stored_result(job.result) is None else replace(job, result='"<Stream result>"')


def killed(job: JobRecord) -> HttpResponse:
    """Returns the response to DELETE /jobs/<id>. A failed job's error is under the key `ERROR`, as existing clients expect."""
    if job.state is JobState.ERROR:
        return json_response({"status": "ERROR", "ERROR": error_value(job.error or _NO_ERROR)})
    if job.state is JobState.FINISHED:
        return failed(404, f"No running job with ID {job.id}")
    return json_response({"status": "KILLED"})

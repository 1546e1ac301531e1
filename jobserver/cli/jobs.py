"""Implements the commands submit, jobs, contexts and binaries, with human-readable or JSON output.

Results go to stdout, and everything else to stderr. Exit codes: 0 if the job finished, 1 if the request was rejected or no server
responded, 3 if the job failed, 4 if it was killed, and 5 if the wait timed out while the job is still running.
"""

from __future__ import annotations

import codecs
import json
import re
import shutil
import sys
import tempfile
from collections.abc import Callable, Iterator, Mapping, Sequence
from contextlib import contextmanager
from dataclasses import replace
from pathlib import Path
from typing import Any, NoReturn

from rich.console import Console
from rich.progress import BarColumn, Progress, SpinnerColumn, TextColumn, TimeElapsedColumn

from jobserver.cli import engines, failures, shown
from jobserver.cli.logs import Output
from jobserver.cli.scripts import is_script
from jobserver.cli.told import CommandOutput
from jobserver.client import CSV, EndedJob, JobClient, Refused, Work
from jobserver.client.core import ARROW, JSON, PARQUET, laid_over
from jobserver.model import JobState
from jobserver.model.errors import BadRequest, TimedOut
from jobserver.model.jobs.code_names import is_address
from jobserver.model.jobs.csv_export import struct_namer

CODES = {"FINISHED": 0, "ERROR": 3, "KILLED": 4}
TIME_OVER = 5
CONTEXT_START_TIMEOUT = 180.0
"""How long to wait for a context to start or stop, in seconds."""
FORMATS = {".csv": CSV, ".parquet": PARQUET, ".arrow": ARROW, ".arrows": ARROW, ".json": JSON}
"""The result format for each file extension."""
COLUMNS = ("jobId", "status", "classPath", "context", "startTime", "duration")
ALWAYS = 4
"""The number of leading `COLUMNS` that are shown even on a narrow terminal."""
OWN_SETTINGS = "spark.context-settings."
"""If a context is created just for one job, the job's configuration keys with this prefix configure that context."""
_OWN_CONTEXT = re.compile(r"\b[0-9a-f]{8}(?:-[0-9a-f]{4}){3}-[0-9a-f]{12}-")
_UNKNOWN = re.compile(r"appName (.*) not found")
_INVALID = re.compile(r"(?:One|Many)\(SparkJobInvalid\((.*)\)\)", re.DOTALL)


def submit(
    client: JobClient,
    code: str,
    work: Work,
    *,
    key: str | None = None,
    sync: bool,
    seconds: float | None,
    as_json: bool,
) -> int:
    """Submits a job, waits for it if `sync` is set, and returns the exit code.

    `code` is a file to upload first, the name of an uploaded binary, or a URL. For `key`, see `JobClient.submit`.
    """
    if key is not None and re.fullmatch("[ -~]{1,255}", key) is None:
        raise BadRequest(f"--key must be 1 to 255 printable ASCII characters, not {key!r}")
    name = client.upload(code) if Path(code).is_file() else code
    if "/" in name and not is_address(name):  # binary names have no slash, so `code` was meant as a path
        raise BadRequest(f"file not found: {code}")
    return run(client, _with_binary(work, name), key=key, sync=sync, seconds=seconds, as_json=as_json)


def run(
    client: JobClient,
    work: Work,
    *,
    key: str | None = None,
    sync: bool,
    seconds: float | None,
    as_json: bool,
) -> int:
    """Submits a job and returns the exit code. With `sync`, waits for the job and shows its progress, or a script's output."""
    with plain_refusals():
        job_id = client.submit(work, key=key)
    if not sync:
        print(json.dumps({"jobId": job_id}) if as_json else job_id)
        return 0
    try:
        if is_script(work.main) and not as_json:
            return _end_of_script(client, job_id, seconds)
        with progress_bar(job_id) as told:
            job = client.end(job_id, seconds=seconds, progress=told)
    except TimedOut as error:
        print(error.message, file=sys.stderr)
        return TIME_OVER
    show_end(job, as_json=as_json)
    return CODES[job.status]


def _end_of_script(client: JobClient, job_id: str, seconds: float | None) -> int:
    """Streams a script's output until the job ends, and returns the exit code. The output includes the details of any error."""
    output = Output(client, job_id)

    def told(_progress: Mapping[str, Any]) -> None:
        output.show()

    job = client.end(job_id, seconds=seconds, progress=told)
    output.show()
    _show_warnings(job)
    engines.show(job)
    if job.error is not None:
        print(shown.harmless(f"job {job_id} {job.status}: {job.error.get('message')}"), file=sys.stderr)
    return CODES[job.status]


def for_file(work: Work, file: Path, *, escape: bool) -> Work:
    """Makes a query produce the format that the file's extension selects. Raises BadRequest."""
    accept = FORMATS.get(file.suffix.lower())
    if accept is None:
        raise BadRequest(f"'{file}' has an unsupported file extension; expected one of {', '.join(FORMATS)}")
    if not file.parent.is_dir():
        raise BadRequest(f"directory not found: {file.parent}")
    if accept in (JSON, CSV) and work.parameters.get("limit") is None:  # overrides the default row limit
        work = replace(work, parameters={**work.parameters, "limit": "all"})
    if accept == CSV and not escape:
        accept += "; escape=false"
    return replace(work, accept=accept)


def save(client: JobClient, job: EndedJob, file: Path, accept: str, *, as_json: bool) -> None:
    """Writes the rows of a finished query to a file. `accept` is their media type."""
    with (
        tempfile.TemporaryFile() as rows
    ):  # use a temporary file, so that an interrupted download leaves no partial output
        client.download(job.id, rows, accept)
        size = rows.seek(0, 2)
        rows.seek(0)
        with file.open("wb") as out:
            shutil.copyfileobj(rows, out)
    told = {"jobId": job.id, "status": job.status, "file": str(file), "bytes": size, **engines.field(job)}
    engines.show(job)
    CommandOutput(f"Wrote {size} bytes to {file}.", told).show(as_json=as_json)
    _warn_if_cut(job.value)


@contextmanager
def plain_refusals() -> Iterator[None]:
    """Replaces cryptic legacy error messages with clear ones. Servers keep the legacy text because older clients match it."""
    try:
        yield
    except Refused as refused:
        if unknown := _UNKNOWN.fullmatch(refused.message):
            raise BadRequest(f"no file or uploaded binary is named {unknown[1]}") from refused
        if invalid := _INVALID.fullmatch(refused.message):
            raise BadRequest(invalid[1].replace("), SparkJobInvalid(", "\n")) from refused
        raise


def pairs(texts: Sequence[str], option: str = "--conf expects key=value") -> dict[str, str]:
    """Parses `key=value` strings. For a malformed string, raises BadRequest with a message that starts with `option`."""
    found = {}
    for text in texts:
        key, equals, value = text.partition("=")
        if not equals or not key.strip():
            raise BadRequest(f"{option}, not '{text}'")
        found[key.strip()] = value
    return found


def arguments(given: Sequence[str]) -> dict[str, Any]:
    """Parses the parameters of a SQL statement from `name=value` strings. Raises BadRequest."""
    return {name: _value(text) for name, text in pairs(given, "--arg expects name=value").items()}


def _value(text: str) -> Any:
    """Parses a value as JSON, or returns it as a string if it is not valid JSON."""
    try:
        return json.loads(text, parse_constant=_no_constant)
    except ValueError:
        return text


def _no_constant(name: str) -> NoReturn:
    raise ValueError(f"{name} is not JSON")


def configuration(
    file: Path | None, given: Sequence[str], context: str | None, script: Sequence[str] = ()
) -> str:
    """Builds a job's configuration from a HOCON or JSON file, plus `key=value` pairs that override the file. Raises BadRequest.

    `script` holds a script's arguments. If `context` is None, the `spark.*` pairs configure the context created for the job.
    Otherwise, `spark.*` pairs cause a warning, because they cannot reconfigure a running context.
    """
    text = "" if file is None else decoded(file.read_bytes(), file)
    values = {key: _hocon(value) for key, value in pairs(given).items()}
    if script:
        values["arguments"] = json.dumps(script)
    for_spark = [key for key in values if key.startswith("spark.") and not key.startswith(OWN_SETTINGS)]
    if context is None:
        values |= {f"{OWN_SETTINGS}{key}": values[key] for key in for_spark}
    elif for_spark:
        print(
            f"warning: Spark ignores {', '.join(for_spark)} because context {context} is already configured; "
            "the job can still read the values. Pass Spark settings to `jobserver create`, or call "
            "spark.conf.set in the job.",
            file=sys.stderr,
        )
    return laid_over(text, values)


def decoded(data: bytes, source: object) -> str:
    """Decodes a file as UTF-8, or as UTF-16 if it starts with a UTF-16 byte order mark. Raises BadRequest."""
    marked = data.startswith((codecs.BOM_UTF16_LE, codecs.BOM_UTF16_BE))
    try:
        return data.decode("utf-16" if marked else "utf-8-sig")
    except UnicodeDecodeError as error:
        raise BadRequest(f"{source} is not valid UTF-8 (at byte {error.start})") from error


def _hocon(value: str) -> str:
    """Formats a value as HOCON. Valid JSON is left unchanged, and anything else is quoted as a string."""
    try:
        json.loads(value)
    except ValueError:
        return json.dumps(value)
    return value


def _with_binary(work: Work, name: str) -> Work:
    return replace(work, binaries=(name,))


@contextmanager
def progress_bar(job_id: str) -> Iterator[Callable[[Mapping[str, Any]], None] | None]:
    """Yields a function that draws a job's progress on stderr. Yields None if stderr is not a terminal."""
    if not sys.stderr.isatty():
        yield None
        return
    columns = (
        SpinnerColumn(),
        TextColumn("{task.description}", markup=False),
        BarColumn(),
        TimeElapsedColumn(),
    )
    with Progress(*columns, console=Console(stderr=True), transient=True) as bar:
        task = bar.add_task(f"job {job_id}", total=None)

        def told(progress: Mapping[str, Any]) -> None:
            fraction, message = drawn(progress)
            bar.update(task, total=1.0 if fraction is not None else None, completed=fraction or 0.0)
            bar.update(task, description=shown.harmless(message) or f"job {job_id}")

        yield told


def drawn(progress: Mapping[str, Any]) -> tuple[float | None, str]:
    """Returns the fraction done and a label for the progress bar: why the job is waiting, its message, or its task counts."""
    if waiting := progress.get("waitingFor"):
        return None, str(waiting["message"])
    tasks = progress.get("tasks") or {}
    total, done = tasks.get("total", 0), tasks.get("done", 0)
    words = str(progress.get("message") or (f"{done} of {total} tasks" if total else ""))
    fraction = progress.get("fraction")
    if fraction is None and total:
        fraction = done / total
    return fraction, words


def _show_warnings(job: EndedJob) -> None:
    for text in job.warnings:
        print(shown.harmless(f"warning: {text}"), file=sys.stderr)


def show_end(job: EndedJob, *, as_json: bool) -> None:
    """Prints the result or the error of a job, and its warnings."""
    _show_warnings(job)
    engines.show(job)
    if as_json:
        given = {"warnings": job.warnings, "affectedRows": job.affected_rows}
        end = {"jobId": job.id, "status": job.status, **{key: one for key, one in given.items() if one}}
        print(
            json.dumps(
                {**end, **engines.field(job), "result": job.value if job.error is None else dict(job.error)}
            )
        )
        _warn_if_cut(job.value)
    elif job.status == "FINISHED" and _is_rows(job.value):
        _show_rows(job.value)
    elif job.status == "FINISHED":
        value = job.value
        shown.say(value if isinstance(value, str) else json.dumps(value, indent=2, ensure_ascii=False))
    else:
        print(shown.harmless(failures.describe(job.id, job.status, job.error)), file=sys.stderr)


def _is_rows(value: Any) -> bool:
    return isinstance(value, dict) and set(value) == {"schema", "rows", "truncated"}


def _is_about_rows(value: Any) -> bool:
    """Whether a result only describes a DataFrame, without its rows. Servers omit the rows if they are not stored as JSON."""
    return isinstance(value, dict) and set(value) == {"schema", "format", "rowCount", "truncated"}


def _warn_if_cut(value: Any) -> None:
    if (_is_rows(value) or _is_about_rows(value)) and value["truncated"]:
        count = len(value["rows"]) if "rows" in value else value["rowCount"]
        print(f"The result was truncated to the first {count} rows.", file=sys.stderr)
    elif value == {"format": CSV, "truncated": True}:
        print("The result was truncated at the row limit.", file=sys.stderr)


def _show_rows(value: Mapping[str, Any]) -> None:
    """Prints the rows of a DataFrame as a table, and warns if they were truncated."""
    names = [str(column["name"]) for column in value["schema"]]
    namers = [struct_namer(str(column.get("type"))) for column in value["schema"]]
    rows = [
        [_cell(namer(cell) if namer else cell) for namer, cell in zip(namers, row, strict=True)]
        for row in value["rows"]
    ]
    shown.show_rows(names, rows)
    _warn_if_cut(value)


def _cell(value: Any) -> str:
    return value if isinstance(value, str) else json.dumps(value, ensure_ascii=False)


def show_jobs(
    client: JobClient, limit: int, status: str | None, *, as_json: bool, user: str | None = None
) -> None:
    """Prints the newest jobs, with a notice on stderr if more jobs exist. Raises BadRequest for an unknown status."""
    if status and status.upper() not in list(JobState):
        raise BadRequest(f"unknown job status '{status}'; expected one of {', '.join(JobState)}")
    jobs = client.read("/jobs", limit=limit, status=status, user=user)
    names = (*COLUMNS[:ALWAYS], "user", *COLUMNS[ALWAYS:]) if any("user" in job for job in jobs) else COLUMNS
    rows = [[str({"user": "-", **job, "context": _of_context(job)}[name]) for name in names] for job in jobs]
    _show(jobs, *engines.with_column(jobs, rows, names), as_json=as_json, always=ALWAYS)
    if jobs and client.read("/jobs", limit=1, offset=len(jobs), status=status, user=user):
        print(f"Showing only the newest {len(jobs)} jobs. Use --limit to list more.", file=sys.stderr)


def kill(client: JobClient, job: str | None, user: str | None, context: str | None) -> CommandOutput:
    """Kills `job`, or all jobs that match the filters `user` and `context`. Raises BadRequest if given both or neither."""
    if (job is None) == (user is None and context is None):
        raise BadRequest("specify either the ID of a job, or --user, --context or both")
    if job is not None:
        client.kill(job)
        return CommandOutput(f"Job {job} was killed.", {"jobId": job, "status": "KILLED"})
    killed = client.kill_jobs(user=user, context=context)
    counted = "1 job was" if len(killed) == 1 else f"{len(killed)} jobs were"
    return CommandOutput(f"{counted} killed.", {"status": "KILLED", "jobs": killed})


def show_contexts(client: JobClient, *, as_json: bool) -> None:
    """Prints the running contexts with their state and owner. The owner is a dash during a takeover."""
    found = client.read("/cluster")["contexts"]
    names = ("name", "state", "owner", "epoch")
    rows = [["-" if each[name] is None else str(each[name]) for name in names] for each in found]
    _show(found, rows, names, as_json=as_json)


def show_binaries(client: JobClient, *, as_json: bool) -> None:
    found = client.read("/binaries")
    rows = [[name, each["binary-type"], each["upload-time"]] for name, each in sorted(found.items())]
    _show(found, rows, ("name", "kind", "uploaded"), as_json=as_json)


def _of_context(job: Mapping[str, Any]) -> str:
    """The name of a job's context, or a dash if the context was created for this job and has a generated name."""
    return "-" if _OWN_CONTEXT.search(job["context"]) else str(job["context"])


def _show(
    value: Any,
    rows: Sequence[Sequence[str]],
    names: Sequence[str],
    *,
    as_json: bool,
    always: int | None = None,
) -> None:
    """Prints `value` as JSON, or `rows` as a table. If `always` is N, columns after the first N are shown only if they fit."""
    if as_json:
        print(json.dumps(value, indent=2))
        return
    count = len(names) if always is None else shown.fitting(names, rows, always)
    shown.show(shown.table(names[:count], [row[:count] for row in rows]))

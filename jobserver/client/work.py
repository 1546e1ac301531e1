"""What a client submits and gets back: a job, its code and configuration, and its outcome."""

from __future__ import annotations

import re
from collections.abc import Mapping, Sequence
from dataclasses import dataclass, field
from pathlib import Path
from typing import Any

JSON = "application/json"
ARROW = "application/vnd.apache.arrow.stream"
"""The media type of results in the Arrow IPC stream format."""
PARQUET = "application/vnd.apache.parquet"
"""The media type of results in the Parquet format."""
CSV = "text/csv"
"""The media type of results as CSV. Append `; escape=false` to leave text that resembles a formula unchanged."""
FINAL = ("FINISHED", "ERROR", "KILLED")
TYPES = {
    ".whl": "application/python-wheel",
    ".egg": "application/python-egg",
    ".zip": "application/zip",
    ".py": "text/x-python",
    ".jar": "application/java-archive",
}
"""The content type for each file extension of uploaded code."""
_OPENING = re.compile(r"(?>\s|#.*|//.*)*+\{")
"""Matches the start of a configuration that is enclosed in braces: any leading comments, then the opening brace."""


@dataclass(frozen=True, slots=True)
class Work:
    """A job to submit: either an entry point in uploaded binaries, or a SQL statement.

    * `main`: The entry point, such as `package.module:function` or `package.module.Class`. Use `module:__main__` to
      run a script, whose output becomes the job's log.
    * `binaries`: The names of the uploaded binaries that the job needs.
    * `sql`: A SQL statement to run instead of `main`.
    * `context`: The name of a running context. By default, a new context is created for this job.
    * `config`: The job configuration, as a mapping or as a HOCON or JSON string. A script receives the list under the
      key `arguments` as its command-line arguments.
    * `parameters`: Additional query parameters for `POST /jobs`.
    * `accept`: The media type in which a DataFrame result is stored: JSON (the default), `CSV`, `ARROW` or `PARQUET`.
    * `accelerate`: Set to `False` to have Spark run all of the job's queries, without the accelerator or the result
      cache.
    """

    main: str | None = None
    binaries: Sequence[str] = ()
    sql: str | None = None
    context: str | None = None
    config: Mapping[str, Any] | str = field(default_factory=dict)
    parameters: Mapping[str, Any] = field(default_factory=dict)
    accept: str = JSON
    accelerate: bool = True


@dataclass(frozen=True, slots=True)
class EndedJob:
    """The outcome of a job that has ended.

    * `id`: The job ID.
    * `status`: `FINISHED`, `ERROR` or `KILLED`.
    * `value`: The job's result if the status is `FINISHED`.
    * `error`: For any other status, the error details, such as `message`, `errorClass` and `stack`.
    * `warnings`: Warnings about the job, such as Spark settings that had no effect.
    * `engine`: Which engine ran the job's queries on named DataFrames, or `None` if it ran no such query. The keys are
      `name` (`duckdb`, `spark` or `mixed`), the query counts `accelerated` and `spark`, and the `reasons` why queries
      were not accelerated. `mixed`, if present, counts the queries that ran partly on each engine.
    * `replica`: The server whose replica ran the query, or `None` if the context's owner ran it.
    * `affected_rows`: The numbers of rows that a SQL statement has `inserted`, `updated` and `deleted`, and its update
      count `total`. It is `None` if they are unknown.
    """

    id: str
    status: str
    value: Any = None
    error: Mapping[str, Any] | None = None
    warnings: tuple[str, ...] = ()
    engine: Mapping[str, Any] | None = None
    replica: str | None = None
    affected_rows: Mapping[str, int] | None = None


def ended(job: Mapping[str, Any]) -> EndedJob:
    details = tuple(job.get("warnings", ())), job.get("engine"), job.get("replica")
    if job["status"] == "FINISHED":
        return EndedJob(job["jobId"], "FINISHED", job.get("result"), None, *details, job.get("affectedRows"))
    return EndedJob(job["jobId"], job["status"], None, job.get("result"), *details)


def laid_over(text: str, values: Mapping[str, str]) -> str:
    """Appends overriding keys to a HOCON or JSON configuration. The keys and values must be valid HOCON."""
    opening = _OPENING.match(text)
    # Remove the outer braces, if any, because HOCON allows no keys after the closing brace.
    if opening and "}" in text:
        text = text[opening.end() :].rpartition("}")[0]
    return text + "".join(f"\n{key} = {value}" for key, value in values.items())


def upload_names(file: Path, name: str | None) -> tuple[str, ...]:
    """The names under which a file is uploaded. The first is the primary name.

    A wheel gets two names: its distribution name, and its file name without the extension. Existing programs refer to wheels by
    the second name, which also lets several versions of a wheel coexist.
    """
    if name is not None:
        return (name,)
    if file.suffix.lower() != ".whl":
        return (file.stem,)
    return tuple(dict.fromkeys((file.stem.partition("-")[0], file.stem)))

"""Derived DataFrames: materialized views and streaming tables. The server and the driver share these values. Pure."""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import dataclass, field
from enum import StrEnum
from typing import Any

from jobserver.model.stream_problems import Problems

STREAM_JOB = "streaming table"
"""The main class of the job that fills a streaming table. Its configuration is `{"table": name, "stream": token}`."""
UPKEEP = "upkeep."
"""A manifest stores each unconfirmed `Upkeep` among its job progress entries, under a key that starts with this prefix."""
_PUBLIC_KEYS = ("kind", "mode", "comment")


class DerivedKind(StrEnum):
    VIEW = "materialized view"
    TABLE = "streaming table"


class StatementRefused(Exception):
    """A statement is invalid or cannot be executed. The client gets the message in an AnalysisException."""


class ViewFailed(Exception):
    """A view could not be brought up to date. `detail` may quote hidden rows, so the message has it only with `explain`."""

    def __init__(self, name: str, detail: str, *, explain: bool = False) -> None:
        ending = f": {detail}" if explain else "."
        super().__init__(f"The materialized view {name} could not be brought up to date{ending}")
        self.detail = detail


@dataclass(frozen=True, slots=True)
class ScheduleClause:
    """The SCHEDULE clause of a view, as the arguments of `schedule_times.timing_of`."""

    every: str | None = None
    cron: str | None = None
    time_zone: str | None = None

    def __str__(self) -> str:
        if self.cron is None:
            return f"EVERY {self.every}"
        return f"CRON '{self.cron}' AT TIME ZONE '{self.time_zone or 'UTC'}'"


@dataclass(frozen=True, slots=True)
class Description:
    """The definition and the state of a derived DataFrame.

    * `created_by`: the ID of the job that created it.
    * `mode`: `incremental`, `groups`, `full` or `snapshot` for a view, and `streaming` for a table. `reason` explains the mode.
    * `stream`: identifies the run of a table's stream. Each new token gets one job. `origin` describes its files or topics.
    * `last_refresh`: whether a view's last refresh was `incremental`, `groups` or `full`.
    """

    kind: DerivedKind
    query: str
    created_by: str
    comment: str | None = None
    sources: tuple[str, ...] = ()
    mode: str = ""
    reason: str = ""
    error: str | None = None
    properties: Mapping[str, str] = field(default_factory=dict)
    schedule: ScheduleClause | None = None
    stream: str | None = None
    last_refresh: str | None = None
    problems: Problems | None = None
    origin: str | None = None

    def shown(self) -> dict[str, Any]:
        """The value of the key `derived` in the description of a named object."""
        return {
            "kind": self.kind.value,
            "definition": self.query,
            "comment": self.comment,
            "sources": list(self.sources),
            "mode": self.mode,
            "reason": self.reason,
            "schedule": self.schedule and str(self.schedule),
            "properties": dict(self.properties),
            "error": self.error,
            **({"last_refresh": self.last_refresh} if self.last_refresh else {}),
            **(self.problems.shown() if self.problems else {}),
        }


def public_part(shown: Mapping[str, Any]) -> dict[str, Any]:
    """The part of `Description.shown` for the access level `query`. The rest may quote values that a view hides."""
    return {key: shown[key] for key in _PUBLIC_KEYS}


@dataclass(frozen=True, slots=True)
class Upkeep:
    """The schedule and the stream job that the DataFrame `name` needs. The driver reports it until the owner confirms `key`.

    A new job or schedule gets the user of the job `job_id`.
    """

    key: str
    name: str
    job_id: str
    schedule: ScheduleClause | None = None
    stream: str | None = None

"""The timeline: failovers and moves of contexts, servers that join or leave, and rewinds of the database. Pure.

Its entries are `Operation` records without a user. They are stored and deleted together with the audit log.
"""

from __future__ import annotations

from collections.abc import Callable, Mapping, Sequence
from dataclasses import replace
from datetime import datetime
from enum import StrEnum
from typing import Any

from ha.coordination import ServerInfo
from ha.events import (
    DriverLost,
    Event,
    OwnerDead,
    OwnerSeen,
    OwnerVanished,
    Reconfigure,
    Rewound,
    TakeOverAsked,
)
from jobserver.model import Failover, JobRecord
from jobserver.model.history import NOBODY, Operation


class Kind(StrEnum):
    """The type of a timeline entry. A server is LOST if it left without announcing that it was stopping."""

    FAILOVER = "failover"
    MOVE = "move"
    JOINED = "joined"
    STOPPED = "stopped"
    LOST = "lost"
    REWIND = "rewind"


OF_SERVERS = (Kind.JOINED, Kind.STOPPED, Kind.LOST)
_JOBS = "jobs"
_DIED = "the process of the context's server exited"
_VANISHED = "the owner stopped, released the context, or lost its ZooKeeper session"


def cause_after(cause: str | None, event: Event) -> str | None:
    """Returns the reason to record for a context's takeover. `cause` is the reason that was known before `event` occurred."""
    match event:
        case OwnerDead():
            return _DIED
        case TakeOverAsked(node=node):
            return f"{node.server} handed over the context"
        case OwnerVanished():
            return _DIED if cause == _DIED else _VANISHED
        case DriverLost(why=why):
            return f"the driver was lost: {why}"
        case Rewound():
            return "the database has lost its last transactions"
        case Reconfigure():
            return "a change of the context's settings was requested"
        case OwnerSeen():
            return None
    return cause


def is_server_loss(cause: str | None) -> bool:
    """Whether the takeover reason `cause` is that the previous owner disappeared without handing the context over."""
    return cause in (_DIED, _VANISHED)


def of_context(name: str, failover: Failover, source: str | None, cause: str | None) -> Operation:
    """Returns the timeline entry for a failover or move of context `name`. `source` is the server that owned it before."""
    kind = Kind.MOVE if failover.kind.startswith("moved-") else Kind.FAILOVER
    detail = {
        "from": source,
        "how": failover.kind,
        "why": cause or "the context had no owner",
        "seconds": failover.seconds,
        "steps": dict(failover.steps),
        "damage": list(failover.damage),
    }
    return Operation(failover.at, NOBODY, kind.value, name, detail)


def with_suspects(entry: Operation, running: Sequence[JobRecord], culprit: JobRecord | None) -> Operation:
    """Adds to `entry` the jobs that were running when a driver died. `culprit` is the job known to have killed the driver."""
    if not running:
        return entry
    jobs = [{"id": job.id, "team": job.team} for job in running]
    return replace(
        entry, detail={**entry.detail, _JOBS: jobs, **({"culprit": culprit.id} if culprit else {})}
    )


def detail_for(entry: Operation, may_read: Callable[[str | None], bool]) -> dict[str, Any]:
    """Returns the details of `entry` for a user. For jobs of teams that `may_read` rejects, a count replaces the job IDs."""
    detail = dict(entry.detail)
    if jobs := detail.pop(_JOBS, None):
        detail["suspects"] = visible = [job["id"] for job in jobs if may_read(job["team"])]
        if hidden := len(jobs) - len(visible):
            detail["hiddenSuspects"] = hidden
        if "culprit" in detail and detail["culprit"] not in visible:
            detail["culprit"] = None
    return detail


def with_drain(entry: Operation, living: Mapping[str, ServerInfo]) -> Operation:
    """If the timeline entry is a move away from a draining server, returns a copy whose cause is the drain."""
    source = living.get(entry.detail["from"]) if entry.action == Kind.MOVE else None
    if source is None or not source.draining:
        return entry
    return replace(entry, detail={**entry.detail, "why": f"{source.id} was being drained"})


def of_server(kind: Kind, server: ServerInfo, at: datetime) -> Operation:
    return Operation(
        at, NOBODY, kind.value, server.id, {"url": server.url, "incarnation": server.incarnation}
    )


def missing(entries: Sequence[Operation], living: Mapping[str, ServerInfo], at: datetime) -> list[Operation]:
    """Returns the LOST and JOINED entries that the timeline lacks, given the running servers. `entries` are newest first."""
    latest = _latest(entries)
    same = {
        name
        for name, entry in latest.items()
        if name in living and entry.detail["incarnation"] == living[name].incarnation
    }
    lost = [
        Operation(at, NOBODY, Kind.LOST.value, name, entry.detail)
        for name, entry in latest.items()
        if name not in same and entry.action == Kind.JOINED
    ]
    joined = [
        of_server(Kind.JOINED, server, at)
        for name, server in sorted(living.items())
        if name not in same or latest[name].action == Kind.LOST
    ]
    return lost + joined


def gone(entries: Sequence[Operation], living: Mapping[str, ServerInfo]) -> list[Operation]:
    """Returns the latest entry of each server that has left and not rejoined. `entries` are server events, newest first."""
    last = _latest(entries).values()
    return [entry for entry in last if entry.target not in living and entry.action != Kind.JOINED]


def _latest(entries: Sequence[Operation]) -> dict[str, Operation]:
    """A stop is final. If a server stops right after its start, the leader can record JOINED with a later time."""
    latest: dict[str, Operation] = {}
    for entry in entries:
        newest = latest.setdefault(entry.target, entry)
        if entry.action == Kind.STOPPED and entry.detail == newest.detail:
            latest[entry.target] = entry
    return latest

"""What drills and servers tell each other: the faults that can be asked for, and the scorecard."""

from __future__ import annotations

from collections.abc import Iterable, Mapping
from dataclasses import dataclass
from enum import StrEnum
from typing import Any

CONTEXT = "jobserver-drill"
"""The name of a drill's context, and how the names of its further ones begin. Servers break the drivers of no others."""
LONGEST_OUTAGE = 300.0
"""Seconds for which something may be frozen, cut off or taken away."""


class Fault(StrEnum):
    """What a server does when a drill asks for it. "Both" is the server and a driver on its machine."""

    KILL_SERVER = "kill-server"
    KILL_DRIVER = "kill-driver"
    KILL_BOTH = "kill-both"
    KILL_STANDBY = "kill-standby"
    STOP_SERVER = "stop-server"
    FREEZE_SERVER = "freeze-server"
    FREEZE_DRIVER = "freeze-driver"
    FREEZE_BOTH = "freeze-both"
    CUT_SERVER = "cut-server"
    KILL_ZOOKEEPER = "kill-zookeeper"
    FREEZE_ZOOKEEPER = "freeze-zookeeper"
    FREEZE_DATABASE = "freeze-database"
    STOP_STORE = "stop-store"


class Verdict(StrEnum):
    """Whether a promise held. UNKNOWN: neither was seen, mostly because the time was over."""

    OK = "ok"
    UNKNOWN = "unknown"
    FAILED = "failed"


def worst(verdicts: Iterable[Verdict]) -> Verdict:
    """The verdict of a whole. Where nothing was judged, it is unknown."""
    return max(verdicts, key=list(Verdict).index, default=Verdict.UNKNOWN)


@dataclass(frozen=True, slots=True)
class Check:
    """One verdict, and what was seen that leads to it."""

    name: str
    verdict: Verdict
    evidence: str


@dataclass(frozen=True, slots=True)
class Score:
    """How one drill went. Times are seconds. `data`: the verdict on named data and progress alone."""

    name: str
    round: int
    promise: str
    broken: str
    seconds: float
    requests: int
    failed_requests: int
    repeated_requests: int
    longest_wait: float
    data: Verdict
    verdict: Verdict
    checks: tuple[Check, ...]


@dataclass(frozen=True, slots=True)
class Scorecard:
    """How all drills of one command went. Ids sort by time. `skipped`: drills that this cluster cannot have, with the reason."""

    id: str
    began: str
    seconds: float
    seed: int
    version: str
    verdict: Verdict
    skipped: dict[str, str]
    drills: tuple[Score, ...]


def scorecard_of(plain: Mapping[str, Any]) -> Scorecard:
    """The scorecard in a server's answer. Keys of later releases are left out."""
    drills = tuple(
        _made(Score, one, data=Verdict(one["data"]), checks=tuple(_made(Check, c) for c in one["checks"]))
        for one in plain["drills"]
    )
    card: Scorecard = _made(Scorecard, plain, drills=drills)
    return card


def _made(kind: Any, plain: Mapping[str, Any], **parts: Any) -> Any:
    return kind(
        **{key: plain[key] for key in kind.__slots__} | parts | {"verdict": Verdict(plain["verdict"])}
    )

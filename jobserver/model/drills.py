"""Values that drills and servers exchange: the faults that a drill can request, and the scorecard."""

from __future__ import annotations

from collections.abc import Iterable, Mapping
from dataclasses import dataclass
from enum import StrEnum
from typing import Any

CONTEXT = "jobserver-drill"
"""The name of a drill's main context, and the prefix of all drill context names. Only `KILL_MACHINE` kills other drivers."""
LONGEST_OUTAGE = 300.0
"""Maximum duration of an injected freeze, partition or outage, in seconds."""


class Fault(StrEnum):
    """A fault that a drill can ask a server to inject. The `_BOTH` faults affect the server and a driver on the same machine.

    `KILL_MACHINE` kills the server and all processes of all drivers that it has started.
    """

    KILL_SERVER = "kill-server"
    KILL_DRIVER = "kill-driver"
    KILL_BOTH = "kill-both"
    KILL_STANDBY = "kill-standby"
    KILL_MACHINE = "kill-machine"
    STOP_SERVER = "stop-server"
    FREEZE_SERVER = "freeze-server"
    FREEZE_DRIVER = "freeze-driver"
    FREEZE_BOTH = "freeze-both"
    CUT_SERVER = "cut-server"
    KILL_ZOOKEEPER = "kill-zookeeper"
    FREEZE_ZOOKEEPER = "freeze-zookeeper"
    FREEZE_DATABASE = "freeze-database"
    STOP_STORE = "stop-store"
    ADD_SECRET = "add-secret"
    SWAP_SECRETS = "swap-secrets"
    REMOVE_SECRET = "remove-secret"
    FILL_STORE = "fill-store"


class Verdict(StrEnum):
    """Whether a guarantee held. UNKNOWN means that the check was inconclusive, usually because it timed out."""

    OK = "ok"
    UNKNOWN = "unknown"
    FAILED = "failed"


def worst(verdicts: Iterable[Verdict]) -> Verdict:
    """Returns the worst of the verdicts, or UNKNOWN if there are none."""
    return max(verdicts, key=list(Verdict).index, default=Verdict.UNKNOWN)


@dataclass(frozen=True, slots=True)
class Check:
    """The verdict of one check. `evidence` describes what the check observed."""

    name: str
    verdict: Verdict
    evidence: str


@dataclass(frozen=True, slots=True)
class Score:
    """The result of one drill. Times are in seconds. `data` is the verdict on named objects and job progress only."""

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
    """The results of one run of drills. IDs sort by time. `skipped` gives the reason for each drill that could not run."""

    id: str
    began: str
    seconds: float
    seed: int
    version: str
    verdict: Verdict
    skipped: dict[str, str]
    drills: tuple[Score, ...]


def scorecard_of(plain: Mapping[str, Any]) -> Scorecard:
    """Parses a scorecard from a server's response, ignoring keys that later releases add."""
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

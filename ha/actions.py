"""The actions of the ownership machine (`ownership.py`): its output. Values only. The keeper carries them out, in order."""

from __future__ import annotations

from dataclasses import dataclass

from ha.coordination import OwnerNode


@dataclass(frozen=True, slots=True)
class Wait:
    """Wait for so many seconds, then report `WaitOver`."""

    seconds: float


@dataclass(frozen=True, slots=True)
class AskIncumbent:
    """Ask the owner that SQL has on record whether it is alive."""


@dataclass(frozen=True, slots=True)
class Elect:
    """Stand for election. `replace`: the node of the owner before, if it still exists."""

    replace: OwnerNode | None


@dataclass(frozen=True, slots=True)
class Grant:
    """Raise the fence by one, with this server as the owner."""


@dataclass(frozen=True, slots=True)
class Adopt:
    """Connect to the driver on record and adopt it."""


@dataclass(frozen=True, slots=True)
class MakeBase:
    """End the old driver if it runs on this machine.

    Then make the new epoch's marker, find the newest good manifest, and pin it.
    """


@dataclass(frozen=True, slots=True)
class StartDriver:
    """Activate a hot, warm or new driver with that manifest."""


@dataclass(frozen=True, slots=True)
class PlanJobs:
    """Record the driver, and decide what becomes of each unfinished job."""


@dataclass(frozen=True, slots=True)
class OpenGate:
    """Let jobs start, and publish that this server owns the context."""


@dataclass(frozen=True, slots=True)
class CloseGate:
    """Let no more jobs start. Jobs that still run are stopped by the fences if they write."""


@dataclass(frozen=True, slots=True)
class Quiesce:
    """Prepare a planned move:

    `to` makes a driver ready, jobs have `grace` seconds to end, the gate closes, everything is sealed.
    """

    to: str
    grace: float


@dataclass(frozen=True, slots=True)
class HandOver:
    """Ask server `to` to replace our owner node by its own. `adopt`: it also adopts our driver."""

    to: str
    adopt: bool


@dataclass(frozen=True, slots=True)
class Resume:
    """Open the gate again, because the planned move did not happen."""


@dataclass(frozen=True, slots=True)
class FallAsleep:
    """Take the driver off the record, by a guarded write. Then look for jobs that were accepted meanwhile."""


@dataclass(frozen=True, slots=True)
class Sleep:
    """Own the context without a driver from now on, and tell those who wait for it to have an owner."""


@dataclass(frozen=True, slots=True)
class EndDriver:
    """End our driver: everything is sealed, and the next owner has its own, or the context sleeps."""


@dataclass(frozen=True, slots=True)
class StepDown:
    """Close the connection to the driver without ending it, and forget everything about the context."""


@dataclass(frozen=True, slots=True)
class Release:
    """Remove our owner node."""


@dataclass(frozen=True, slots=True)
class EndContext:
    """Set the context's state in SQL to ERROR, by a guarded write, because it cannot run."""

    why: str


Action = (
    Wait
    | AskIncumbent
    | Elect
    | Grant
    | Adopt
    | MakeBase
    | StartDriver
    | PlanJobs
    | OpenGate
    | CloseGate
    | Quiesce
    | HandOver
    | Resume
    | FallAsleep
    | Sleep
    | EndDriver
    | StepDown
    | Release
    | EndContext
)

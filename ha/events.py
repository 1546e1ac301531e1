"""The events of the ownership machine (`ownership.py`): what happens to a context, as one server sees it. Values only."""

from __future__ import annotations

from dataclasses import dataclass

from ha.coordination import OwnerNode


@dataclass(frozen=True, slots=True)
class OwnerVanished:
    """The owner node has disappeared. `witnessed`: this server saw an owner before, and was connected since then.

    `delay`: seconds until this server may stand for election: its rank among the standbys, times `ha.claim_stagger`.
    """

    witnessed: bool
    delay: float


@dataclass(frozen=True, slots=True)
class OwnerSeen:
    """Another server holds the owner node."""

    server: str


@dataclass(frozen=True, slots=True)
class OwnerDead:
    """The owner's process is proven dead, but its node still exists. `delay`: as in `OwnerVanished`."""

    node: OwnerNode
    delay: float


@dataclass(frozen=True, slots=True)
class Wanted:
    """The context has no owner, and this server should take it: it is new and placed here, or the sweep has found it."""


@dataclass(frozen=True, slots=True)
class WaitOver:
    """The time of the last `Wait` has passed, and no owner was seen."""


@dataclass(frozen=True, slots=True)
class IncumbentAnswered:
    """The owner that SQL has on record is alive and keeps the context."""


@dataclass(frozen=True, slots=True)
class IncumbentSilent:
    """The owner that SQL has on record did not answer in time."""


@dataclass(frozen=True, slots=True)
class ElectionWon:
    """This server holds the owner node."""


@dataclass(frozen=True, slots=True)
class ElectionLost:
    """Another server was quicker, or this server's picture was outdated."""


@dataclass(frozen=True, slots=True)
class CoordinationSilent:
    """The election has no result: ZooKeeper did not answer, or it refused although nobody holds the owner node."""

    why: str


@dataclass(frozen=True, slots=True)
class Granted:
    """SQL granted the epoch. `driver`: whether it has a driver of an earlier epoch on record.

    `asleep`: the context sleeps, and no job waits for it.
    """

    epoch: int
    driver: bool
    asleep: bool = False


@dataclass(frozen=True, slots=True)
class GrantRefused:
    """Another server raised the fence first."""


@dataclass(frozen=True, slots=True)
class Adopted:
    """The living driver has accepted our epoch."""


@dataclass(frozen=True, slots=True)
class AdoptFailed:
    """The driver was not adopted. `spent`: it may have heard our epoch, because `adopt` was sent and not confirmed."""

    spent: bool
    why: str


@dataclass(frozen=True, slots=True)
class BaseReady:
    """The base of the new epoch is made: its marker, and the pinned manifest, are durable.

    `asleep`: the context is new, and is to get no driver before it is needed.
    """

    asleep: bool = False


@dataclass(frozen=True, slots=True)
class DriverReady:
    """A new driver has confirmed our epoch."""


@dataclass(frozen=True, slots=True)
class StartFailed:
    """No driver was started. `spent`: one may have heard our epoch, because `activate` was sent and not confirmed.

    `hopeless`: no driver can ever start with the context's settings.
    """

    spent: bool
    hopeless: bool
    why: str


@dataclass(frozen=True, slots=True)
class JobsPlanned:
    """The driver is on record, and it is decided what becomes of each unfinished job."""


@dataclass(frozen=True, slots=True)
class WorkFailed:
    """Work for the machine failed, because SQL or another part did not work for as long as the takeover may last."""

    why: str


@dataclass(frozen=True, slots=True)
class DriverLost:
    """The driver's connection has ended, or the driver was silent for longer than its timeout."""

    why: str


@dataclass(frozen=True, slots=True)
class Superseded:
    """A guarded write was refused, or a driver said no, because there is a higher epoch."""

    why: str


@dataclass(frozen=True, slots=True)
class MoveAsked:
    """An operator wants to move the context to the server `to`.

    `keep_driver`: that server adopts our driver. Otherwise running jobs have `grace` seconds to end, and a driver of the new
    owner continues from the checkpoint. So a context that sleeps wakes there, unless `keep_driver` is set.
    """

    to: str
    grace: float
    keep_driver: bool


@dataclass(frozen=True, slots=True)
class Quiet:
    """No job runs, none can start, and everything is sealed: `to` can take over without a loss."""

    to: str


@dataclass(frozen=True, slots=True)
class MoveFailed:
    """The planned move is not possible. Nothing was lost."""

    why: str


@dataclass(frozen=True, slots=True)
class TakeOverAsked:
    """The context's owner hands it over to this server. `node`: its owner node; `adopt`: its driver comes with the context."""

    node: OwnerNode
    adopt: bool


@dataclass(frozen=True, slots=True)
class Idle:
    """Nothing was asked of the context for so many seconds, all is sealed, and nothing keeps it awake."""

    seconds: float


@dataclass(frozen=True, slots=True)
class FellAsleep:
    """SQL has the context without a driver. `jobs`: some were accepted meanwhile, and wait."""

    jobs: bool


@dataclass(frozen=True, slots=True)
class Needed:
    """Something waits for the context's driver."""

    why: str


@dataclass(frozen=True, slots=True)
class ContextEnded:
    """The context is in a final state, as SQL says."""


Event = (
    OwnerVanished
    | OwnerSeen
    | OwnerDead
    | Wanted
    | WaitOver
    | IncumbentAnswered
    | IncumbentSilent
    | ElectionWon
    | ElectionLost
    | CoordinationSilent
    | Granted
    | GrantRefused
    | Adopted
    | AdoptFailed
    | BaseReady
    | DriverReady
    | StartFailed
    | JobsPlanned
    | WorkFailed
    | DriverLost
    | Superseded
    | MoveAsked
    | Quiet
    | MoveFailed
    | TakeOverAsked
    | Idle
    | FellAsleep
    | Needed
    | ContextEnded
)

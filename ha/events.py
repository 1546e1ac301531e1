"""The inputs of the ownership state machine (`ownership.py`): what happens to a context, from one server's point of view."""

from __future__ import annotations

from dataclasses import dataclass

from ha.coordination import OwnerNode


@dataclass(frozen=True, slots=True)
class OwnerVanished:
    """The context's owner znode has disappeared.

    `witnessed` is true if this server saw the znode and then its deletion, and stayed connected to ZooKeeper in between. The
    election starts after `delay` seconds: this server's rank among the standbys, multiplied by `ha.claim_stagger`.
    """

    witnessed: bool
    delay: float


@dataclass(frozen=True, slots=True)
class OwnerSeen:
    """Another server holds the owner znode."""

    server: str


@dataclass(frozen=True, slots=True)
class OwnerDead:
    """The owner has crashed, but its znode still exists. The election starts after `delay` seconds."""

    node: OwnerNode
    delay: float


@dataclass(frozen=True, slots=True)
class Wanted:
    """This server should claim the context: it received a `Claim` request, or ZooKeeper still names it as the owner."""


@dataclass(frozen=True, slots=True)
class WaitOver:
    """The last `Wait` has elapsed, and no owner has appeared."""


@dataclass(frozen=True, slots=True)
class IncumbentAnswered:
    """The owner recorded in the database is alive and keeps the context."""


@dataclass(frozen=True, slots=True)
class IncumbentSilent:
    """The owner recorded in the database did not respond in time."""


@dataclass(frozen=True, slots=True)
class ElectionWon:
    """This server now holds the owner znode."""


@dataclass(frozen=True, slots=True)
class ElectionLost:
    """Another server won the election, or this server's view was outdated."""


@dataclass(frozen=True, slots=True)
class CoordinationSilent:
    """The election had no winner. Either ZooKeeper did not respond, or our transaction failed and no other server won."""

    why: str


@dataclass(frozen=True, slots=True)
class Granted:
    """The database has granted this server a new epoch for the context.

    `driver` is true if the database records a driver from an earlier epoch. `asleep` is true if the context is asleep and has no
    waiting jobs.
    """

    epoch: int
    driver: bool
    asleep: bool = False


@dataclass(frozen=True, slots=True)
class GrantRefused:
    """Another server incremented the epoch first."""


@dataclass(frozen=True, slots=True)
class Adopted:
    """The running driver has accepted our epoch."""


@dataclass(frozen=True, slots=True)
class AdoptFailed:
    """The running driver could not be adopted.

    `spent` is true if the `adopt` request was sent but not confirmed, so the driver may already be using our epoch.
    """

    spent: bool
    why: str


@dataclass(frozen=True, slots=True)
class BaseReady:
    """The checkpoint store now holds the new epoch's marker and the manifest that the epoch starts from.

    `asleep` is true if the context is new and should get a driver only on demand.
    """

    asleep: bool = False


@dataclass(frozen=True, slots=True)
class DriverReady:
    """A new driver has confirmed our epoch."""


@dataclass(frozen=True, slots=True)
class StartFailed:
    """No driver could be started.

    `spent` is true if the `activate` request was sent but not confirmed, so a driver may already be using our epoch. `hopeless`
    is true if no driver can ever start with the context's settings.
    """

    spent: bool
    hopeless: bool
    why: str


@dataclass(frozen=True, slots=True)
class JobsPlanned:
    """`PlanJobs` has finished: the driver is recorded in the database, and each unfinished job will continue, retry or fail."""


@dataclass(frozen=True, slots=True)
class WorkFailed:
    """A takeover action timed out, because the database or another dependency remained unavailable."""

    why: str


@dataclass(frozen=True, slots=True)
class DriverLost:
    """The connection to the driver was closed, or the driver did not respond within its timeout."""

    why: str


@dataclass(frozen=True, slots=True)
class Superseded:
    """The database rejected a fenced write, or a driver rejected a request, because a higher epoch exists."""

    why: str


@dataclass(frozen=True, slots=True)
class Rewound:
    """The database has lost writes of this owner, as after the promotion of a lagging replica."""

    why: str


@dataclass(frozen=True, slots=True)
class MoveAsked:
    """An operator has requested a switchover. The field `to` names the target server.

    If `keep_driver` is set, the target adopts our driver. Otherwise, running jobs get `grace` seconds to finish, and the new
    owner's driver continues from the checkpoint. The target wakes a sleeping context unless `keep_driver` is set.
    """

    to: str
    grace: float
    keep_driver: bool


@dataclass(frozen=True, slots=True)
class Quiet:
    """No job is running or can start, and the checkpoint is complete. The target server (`to`) can take over without loss."""

    to: str


@dataclass(frozen=True, slots=True)
class Reconfigure:
    """The owner ends its epoch to apply new settings. With `adopt`, the next epoch keeps the driver."""

    adopt: bool


@dataclass(frozen=True, slots=True)
class MoveFailed:
    """The switchover is not possible. No work was lost."""

    why: str


@dataclass(frozen=True, slots=True)
class TakeOverAsked:
    """The owner is handing the context to this server. `node` is the owner znode. With `adopt`, the driver keeps running."""

    node: OwnerNode
    adopt: bool


@dataclass(frozen=True, slots=True)
class Idle:
    """The context has been unused for the given number of seconds, its checkpoint is complete, and nothing keeps it awake."""

    seconds: float


@dataclass(frozen=True, slots=True)
class FellAsleep:
    """The database no longer records a driver. `jobs` is true if jobs were accepted in the meantime and are waiting."""

    jobs: bool


@dataclass(frozen=True, slots=True)
class Needed:
    """A job or request is waiting for the context's driver."""

    why: str


@dataclass(frozen=True, slots=True)
class ContextEnded:
    """The database shows the context in a final state."""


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
    | Rewound
    | MoveAsked
    | Quiet
    | Reconfigure
    | MoveFailed
    | TakeOverAsked
    | Idle
    | FellAsleep
    | Needed
    | ContextEnded
)

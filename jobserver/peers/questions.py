"""Everything that one server asks another: a class for each question, with its fields and the type of its answer.

`jobserver/owner/answers.py` answers them, whether this server asks itself or another one does. `http.py` and
`kept_connection.py` carry them. Servers of two releases talk to each other during an upgrade, so names of fields, paths and
answers stay: `tests/frozen/questions_190e955.txt` holds them.
"""

from __future__ import annotations

from dataclasses import dataclass
from enum import StrEnum
from typing import Any, ClassVar, Generic, Protocol, TypeVar

from ha.coordination import OwnerNode
from jobserver.model import BinaryRef, DriverRecord, JobRecord, ObjectDeed
from jobserver.model.errors import OwnerUnavailable
from jobserver.model.load import ServerLoad
from jobserver.model.progress import JobProgress

Answer = TypeVar("Answer")
NamedObject = dict[str, Any]
"""A named object as its driver tells of it."""


class Question(Generic[Answer]):
    """Asked of one server. Fields that `path` does not name travel as parameters; `answer` names the answer in the reply's JSON.

    Without that name the reply is the answer's own fields, and where all are empty, the answer is None.
    """

    __slots__ = ()
    method: ClassVar[str] = "POST"
    path: ClassVar[str]
    answer: ClassVar[str] = ""
    needs: ClassVar[float] = 0.0
    """Seconds that an answer may take beyond the field `seconds`, if the question has one."""

    @property
    def patience(self) -> float:
        """Seconds after which no answer is expected any more."""
        return float(getattr(self, "seconds", 0.0)) + self.needs


@dataclass(frozen=True, slots=True)
class OwnerQuestion(Question[Answer]):
    """Asked of the server that owns the context. An answer counts only while that server is the owner, if `of_owner`."""

    of_owner: ClassVar[bool] = True
    context_id: str


class NotUnderstood(OwnerUnavailable):
    """The server cannot read the question: it is of an earlier release, where there was none like it."""


class Peers(Protocol):
    """How questions reach another server: `HttpPeers`, or a simulation's."""

    async def ask(self, url: str, question: Question[Answer]) -> Answer:
        """Raises the errors of `wire.FAILURES`, NotUnderstood, and OwnerUnavailable for all others, or where no answer comes."""


# About jobs


class Until(StrEnum):
    """What a caller waits for."""

    ACCEPTED = "accepted"  # the job's code was loaded and its `validate` passed
    ENDED = "ended"


@dataclass(frozen=True, slots=True)
class NewJob:
    """A job that is to be accepted. `record` is QUEUED, with a new id.

    `queue_limit`, `callback_url` and `latest` as for `Metadata.insert_job`.
    """

    record: JobRecord
    queue_limit: int
    callback_url: str | None = None
    latest: BinaryRef | None = None


@dataclass(frozen=True, slots=True)
class Accepted:
    """An accepted job as committed; `done`: it has come to what its client waits for."""

    job: JobRecord
    done: bool


@dataclass(frozen=True, slots=True)
class Submit(OwnerQuestion[Accepted]):
    """Accepts a new job and waits for its news; it is accepted also when the time is over.

    The only question that travels on the kept connection. OwnerUnavailable: the job may have been accepted.
    """

    job: NewJob
    until: Until
    seconds: float


@dataclass(frozen=True, slots=True)
class Follow(OwnerQuestion[JobRecord | None]):
    """Makes sure that the owner knows the job, and waits for its news; None when the time is over."""

    path = "/contexts/{context_id}/jobs/{job_id}/follow"
    answer = "job"
    job_id: str
    seconds: float
    until: Until


@dataclass(frozen=True, slots=True)
class IsSteady(OwnerQuestion[bool]):
    """Whether the context starts jobs normally; see `ContextJobs.steady`. Version 0.1.0 does not know this question."""

    method = "GET"
    path = "/contexts/{context_id}/steady"
    answer = "steady"
    needs = 1.0


@dataclass(frozen=True, slots=True)
class Kill(OwnerQuestion[bool]):
    """Kills the job; False when it had ended. `by` is the user who requested it, which version 0.1.0 ignores."""

    path = "/contexts/{context_id}/jobs/{job_id}/kill"
    answer = "killed"
    needs = 10.0
    job_id: str
    by: str | None = None


@dataclass(frozen=True, slots=True)
class Look:
    """The job as its owner sees it; `progress` of the attempt that runs, if the driver told it."""

    job: JobRecord
    progress: JobProgress | None = None


LOOK_TIMEOUT = 5.0
"""Seconds for the driver to answer; without an answer the job is shown without its progress."""


@dataclass(frozen=True, slots=True)
class LookAt(OwnerQuestion[Look | None]):
    """The job once it is newer than the event `after` (its id as text); None when the owner knows it no more."""

    path = "/contexts/{context_id}/jobs/{job_id}/look"
    needs = LOOK_TIMEOUT
    job_id: str
    seconds: float
    after: str = ""


@dataclass(frozen=True, slots=True)
class UnstoredOutput(OwnerQuestion[list[dict[str, Any]]]):
    """Output of the job that is not in the store yet, as the driver tells it."""

    method = "GET"
    path = "/contexts/{context_id}/jobs/{job_id}/tails"
    answer = "tails"
    needs = LOOK_TIMEOUT
    job_id: str


PROFILES_TIMEOUT = 3.0
"""Seconds for moving profiles from a driver to the database."""


@dataclass(frozen=True, slots=True)
class CollectProfile(OwnerQuestion[bool]):
    """Has the owner store the current profile of an attempt; whether a newer one may follow."""

    path = "/contexts/{context_id}/jobs/{job_id}/profile"
    answer = "pending"
    needs = PROFILES_TIMEOUT + 1.0
    job_id: str
    attempt: int


# About named objects


@dataclass(frozen=True, slots=True)
class ListObjects(OwnerQuestion[list[NamedObject]]):
    """All named objects of the context."""

    method = "GET"
    path = "/contexts/{context_id}/objects"
    answer = "objects"
    needs = 10.0


KEPT_AWAKE_BY = "keptAwakeBy"
"""A key in the answer to `SumUpObjects` while an idle context does not sleep: the reasons."""


@dataclass(frozen=True, slots=True)
class SumUpObjects(OwnerQuestion[dict[str, Any] | None]):
    """The named objects as a whole, as the driver told last; None before it did."""

    method = "GET"
    path = "/contexts/{context_id}/data"
    answer = "data"
    needs = 1.0


@dataclass(frozen=True, slots=True)
class HandleObject(OwnerQuestion[NamedObject | None]):
    """Shows or changes one named object (`ObjectOrder`); None once it is destroyed. Raises NotFound, ObjectRefused."""

    path = "/contexts/{context_id}/object"
    answer = "object"
    needs = 10.0
    name: str
    do: ObjectDeed
    seconds: float
    version: str = ""


# About contexts


@dataclass(frozen=True, slots=True)
class Claim(Question[None]):
    """Has the server own the context, and waits for its gate. Raises ContextInitFailed, TimedOut."""

    path = "/contexts/{context_id}/claim"
    context_id: str
    seconds: float


@dataclass(frozen=True, slots=True)
class Stop(OwnerQuestion[bool]):
    """Stops the context; whether it has ended within the time. `force`: its driver is killed at once."""

    path = "/contexts/{context_id}/stop"
    answer = "ended"
    seconds: float
    force: bool


ELECTION_TIMEOUT = 10.0
"""Seconds that the election of a planned move may take; as long, the context's gate stays closed."""
FLUSH_TIMEOUT = 30.0
"""Seconds that sealing the asynchronous updates may take while the gate is closed."""


@dataclass(frozen=True, slots=True)
class Move(OwnerQuestion[None]):
    """Has the owner hand the context over to server `to`; returns when that was elected. Raises MoveRefused.

    Without `to` the owner keeps the context, and replaces its driver by one on its own machine. `grace`: seconds that running
    jobs have to end; `seconds`: how long the next owner may take to make a driver ready.
    """

    of_owner = False  # a move ends with another owner
    path = "/contexts/{context_id}/move"
    needs = FLUSH_TIMEOUT + ELECTION_TIMEOUT + 5.0
    grace: float
    keep_driver: bool
    seconds: float
    to: str | None = None

    @property
    def patience(self) -> float:
        return self.seconds + self.grace + self.needs


@dataclass(frozen=True, slots=True)
class MakeReady(Question[None]):
    """Has the server start a driver that follows the context, for a planned move. Raises MoveRefused."""

    path = "/contexts/{context_id}/make-ready"
    context_id: str
    seconds: float


@dataclass(frozen=True, slots=True)
class TakeOver(Question[None]):
    """Hands the context over to the server; returns when it was elected in place of the owner named here. Raises MoveRefused."""

    path = "/contexts/{context_id}/take-over"
    needs = ELECTION_TIMEOUT
    context_id: str
    server: str
    incarnation: str
    election: int
    adopt: bool

    @property
    def replaced(self) -> OwnerNode:
        """The owner node that the election replaces."""
        return OwnerNode(self.context_id, self.server, self.incarnation, self.election)


# About a server and the drivers that wait there


@dataclass(frozen=True, slots=True)
class Incarnation(Question[str]):
    """Which life of the server answers. `seconds` are only waited, not sent."""

    method = "GET"
    path = "/incarnation"
    answer = "incarnation"
    seconds: float = 0.0


@dataclass(frozen=True, slots=True)
class GiveHotDriver(Question[DriverRecord | None]):
    """The server's hot standby of the context, given away to who asks; None when it has none."""

    path = "/contexts/{context_id}/take-hot"
    answer = "driver"
    needs = 2.0
    context_id: str


@dataclass(frozen=True, slots=True)
class GiveWarmDriver(Question[DriverRecord | None]):
    """A warm driver of the server's pool, given away; None when it has none for the `LaunchSpec` of this digest."""

    path = "/take-warm"
    answer = "driver"
    needs = 2.0
    spec: str


@dataclass(frozen=True, slots=True)
class HotProgress(Question[dict[str, dict[str, Any]]]):
    """How far each hot driver of the server has read, by context id (`HotStandbys.behind`)."""

    method = "GET"
    path = "/standbys"
    answer = "standbys"
    needs = 1.5


@dataclass(frozen=True, slots=True)
class ReportLoad(Question[ServerLoad]):
    """The load of the server and of its contexts. Version 0.1.0 does not support it."""

    method = "GET"
    path = "/load"
    answer = "load"
    needs = 1.0


@dataclass(frozen=True, slots=True)
class Drain(Question[None]):
    """Has the server give all its contexts away and take no more; returns at once. `grace` as in `Move`."""

    path = "/drain"
    needs = 5.0
    grace: float
    keep_drivers: bool


@dataclass(frozen=True, slots=True)
class Undrain(Question[None]):
    """Has the server take contexts again."""

    path = "/undrain"
    needs = 5.0


OVER_HTTP: tuple[type[Question[Any]], ...] = (
    Follow,
    IsSteady,
    Kill,
    LookAt,
    UnstoredOutput,
    CollectProfile,
    ListObjects,
    SumUpObjects,
    HandleObject,
    Claim,
    Stop,
    Move,
    MakeReady,
    TakeOver,
    Incarnation,
    GiveHotDriver,
    GiveWarmDriver,
    HotProgress,
    ReportLoad,
    Drain,
    Undrain,
)
"""All but `Submit`."""

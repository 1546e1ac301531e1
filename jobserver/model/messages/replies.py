"""A driver's successful replies. A default is the value for a driver of an earlier release, which does not send that field."""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from dataclasses import dataclass, field
from typing import Annotated, Any

from jobserver.model.derived import Upkeep
from jobserver.model.jobs.profiles import StoredProfile
from jobserver.model.jobs.progress import JobProgress, progress_fields, progress_of
from jobserver.model.messages.codec import OMITTED_AT_DEFAULT, Converted, to_json
from jobserver.model.messages.events import ExitReport
from jobserver.model.messages.values import Attempt, Capability, Outcome, StreamingAttempt
from jobserver.model.protocol import Message, Refused
from jobserver.model.streams import StreamInfo, stream_fields, stream_of


class Reply:
    """The base class of all replies."""

    __slots__ = ()

    def message(self, number: int | None) -> Message:
        """Returns the message that answers the request with this number."""
        return {"t": "reply", "n": number, "ok": True, **to_json(self)}


@dataclass(frozen=True, slots=True)
class Refusal(Reply):
    """The reply to a request that the driver rejects."""

    code: Refused
    text: str

    def message(self, number: int | None) -> Message:
        return {"t": "reply", "n": number, "ok": False, "refused": self.code.value, "message": self.text}


@dataclass(frozen=True, slots=True)
class Done(Reply):
    """A reply without fields."""


@dataclass(frozen=True, slots=True, kw_only=True)
class Application(Reply):
    """The driver's Spark application."""

    application_id: str | None = None
    ui_url: str | None = None
    jvm_pid: int | None = None


@dataclass(frozen=True, slots=True, kw_only=True)
class Identity(Application):
    """`nonce` is valid for one `Adopt`. `has_owner` is true if the owner's connection is open and was active in the last 3 s."""

    nonce: str
    context_id: str | None
    driver_id: str = ""
    role: str = ""
    epoch: int = 0
    has_owner: bool = False
    capabilities: tuple[str, ...] = ()

    @property
    def is_too_old(self) -> bool:
        """Whether the driver runs a release before 0.5.0, which no server may give jobs."""
        return Capability.TRACKED_WRITES not in self.capabilities


@dataclass(frozen=True, slots=True, kw_only=True)
class Bound(Application):
    """`rehearsing` is true if the new hot standby is still warming up."""

    rehearsing: bool = False


@dataclass(frozen=True, slots=True)
class HeldAttempt:
    """An attempt that is running, or whose `outcome` has not been acknowledged."""

    ref: Attempt
    outcome: Outcome | None


@dataclass(frozen=True, slots=True)
class Adopted(Reply):
    """`receipts` is a sample by job ID, oldest first. `has_all_receipts` means that the driver has dropped none."""

    jobs: tuple[HeldAttempt, ...]
    receipts: Annotated[Mapping[str, Sequence[Any]] | None, OMITTED_AT_DEFAULT] = None
    has_all_receipts: Annotated[bool, OMITTED_AT_DEFAULT] = False


@dataclass(frozen=True, slots=True)
class WarmUpEnded(Reply):
    """`warm` is false if an activation interrupted the warm-up, or if the driver has none."""

    warm: bool


@dataclass(frozen=True, slots=True)
class CachedResult(Reply):
    """The cached JSON for the current versions of the query's data. It is None if there is none, or if it is large."""

    result: str | None


@dataclass(frozen=True, slots=True, kw_only=True)
class Offer(Reply):
    """A driver's load, and what it knows about a query."""

    active: bool
    running: int
    """The number of running jobs, without streams."""
    settings: str
    """The `driver_digest` of the driver's settings."""
    able: bool
    """From the active driver: whether a replica can read the query's DataFrames. From a replica: whether it can run the query."""
    refresh_due: bool = False
    """From the active driver: the query reads a view that is so far behind its sources that this driver should refresh it."""
    warm: bool = True
    """False while a replica is running its warm-up queries."""
    manifest: str | None = None
    """The newest manifest that the active driver has acknowledged, or that a replica has confirmed."""
    epoch: int = 0
    token: str = ""
    jvm_silence: float = 0.0
    profiles: bool | None = None
    """As in `Status`."""
    answered: int | None = None
    """How many recent queries the driver has answered. Set only if the request has no words."""


@dataclass(frozen=True, slots=True)
class Killing(Reply):
    """Whether the attempt was running."""

    running: bool


@dataclass(frozen=True, slots=True)
class CurrentProgress(Reply):
    """`progress` is None if the attempt is not running."""

    progress: Annotated[JobProgress, Converted(progress_fields, progress_of)] | None


@dataclass(frozen=True, slots=True)
class Tails(Reply):
    """Each tail has the keys `attempt`, `offset` and `data` (base64). The owner passes them on to other servers unchanged."""

    tails: tuple[dict[str, Any], ...]


@dataclass(frozen=True, slots=True)
class Profiles(Reply):
    """The next unacknowledged profiles. `pending` is true if a newer profile of the requested attempt will follow."""

    pending: bool
    profiles: tuple[Annotated[StoredProfile, Converted(list, StoredProfile._make)], ...]


@dataclass(frozen=True, slots=True)
class ObjectList(Reply):
    """The named objects, as the REST API shows them."""

    objects: tuple[dict[str, Any], ...]


@dataclass(frozen=True, slots=True)
class ObjectDescription(Reply):
    """The named object as the REST API shows it, or None if the request destroyed it."""

    object: dict[str, Any] | None


@dataclass(frozen=True, slots=True)
class Flushed(Reply):
    """`sealed` is true if all updates are durable. `appended` has the IDs of the jobs that must not repeat their appends."""

    sealed: bool
    appended: tuple[str, ...] = ()
    safe_writes: Annotated[tuple[str, ...], OMITTED_AT_DEFAULT] = ()
    """The IDs of the jobs whose statement takes effect once if it is interrupted and retried."""


@dataclass(frozen=True, slots=True)
class ReasonsToStay(Reply):
    """Phrases that describe the work in progress (`busy`), and the state that the next driver would lack (`unsaved`)."""

    busy: tuple[str, ...]
    unsaved: tuple[str, ...]


@dataclass(frozen=True, slots=True)
class EndpointResponse(Reply):
    """`secret` authenticates clients to the endpoint."""

    secret: str
    answer: Any = None


@dataclass(frozen=True, slots=True)
class OperationState(Reply):
    running: bool


@dataclass(frozen=True, slots=True)
class LogTail(Reply):
    text: str
    truncated: bool


@dataclass(frozen=True, slots=True)
class UiPage(Reply):
    """An HTTP response of the Spark UI."""

    status: int
    content_type: str
    body: bytes
    location: str | None = None


@dataclass(frozen=True, slots=True, kw_only=True)
class Status(Reply):
    """The reply to a ping."""

    epoch: int = 0
    owner_lost: bool = False
    """Whether the owner's connection has closed."""
    jvm_silence: float = 0.0
    """The seconds since the JVM last responded."""
    running: int = 0
    abandoned: int = 0
    """The number of killed jobs that could not be stopped, and still run."""
    standby: dict[str, Any] | None = None
    """How up to date a hot standby is, as `GET /cluster` shows it."""
    profiles: bool | None = None
    """Whether any profiles are due. None if the driver does not support profiles."""
    no_executors: str | None = None
    """Why tasks are waiting."""
    store_trouble: Mapping[str, int] = field(default_factory=dict)
    """Error counts by `checkpoint.errors.StoreFailure`."""
    storage_trouble: str | None = None
    """Why Spark cannot access the checkpoint store."""
    data: dict[str, Any] | None = None
    """Statistics of the named objects and the caches, as `GET /contexts/<name>` shows them."""
    last_commit: str | None = None
    changed_at: Mapping[str, float] = field(default_factory=dict)
    """The Unix time of the last change of some named objects; see `change_times.py`."""
    memory: Mapping[str, int] = field(default_factory=dict)
    """See `MemoryUse.latest`."""
    evicted: bool = False
    """Whether Kubernetes is about to stop the driver's pod."""
    streams: tuple[Annotated[StreamInfo, Converted(stream_fields, stream_of)], ...] = ()
    stream_jobs: tuple[StreamingAttempt, ...] = ()
    stream_tables: Annotated[
        tuple[Annotated[StreamInfo, Converted(stream_fields, stream_of)], ...] | None, OMITTED_AT_DEFAULT
    ] = None
    """A stopped stream with the problems of each streaming table. None until the driver is active and has read their records."""
    upkeep: Annotated[tuple[Upkeep, ...], OMITTED_AT_DEFAULT] = ()
    has_executors: Annotated[bool, OMITTED_AT_DEFAULT] = True
    """False as soon as all executors are lost. `no_executors` also covers those that do not start, but only after a delay."""
    jobs: Annotated[tuple[str, ...] | None, OMITTED_AT_DEFAULT] = None
    """The IDs of the running jobs."""
    out_of_memory: Annotated[ExitReport | None, OMITTED_AT_DEFAULT] = None
    """Set while the JVM's heap is exhausted. A driver that the owner kills cannot send this report itself."""

"""The requests that Spark's catalog sends from the JVM (`CatalogRequests.java`), and that `names.py` answers. Pure.

Each `name` is in lower case. A request for a DataFrame that does not exist has the response None, and lists are sent as JSON.
"""

from __future__ import annotations

import json
from dataclasses import dataclass
from typing import get_args

_JOB_PREFIX = "job "


@dataclass(frozen=True, slots=True)
class Caller:
    """Either a client's `session`, or a JVM thread. One of that thread's Spark properties (`groups`) may be its job group."""

    session: str | None
    groups: tuple[str, ...] = ()

    @classmethod
    def parse(cls, text: str) -> Caller:
        """Parses the result of `NamedTables.Lookup.asker`."""
        is_job = text.startswith(_JOB_PREFIX)
        return cls(None, tuple(text.removeprefix(_JOB_PREFIX).split(","))) if is_job else cls(text)


DRIVER = Caller(None, ("null",) * 4)
"""The driver's own threads, such as the one that restores the catalog."""


@dataclass(frozen=True, slots=True)
class ListNames:
    """Returns the names of the named DataFrames in a schema. With `tables`, they include those that SQL has created."""

    schema: str
    tables: bool


@dataclass(frozen=True, slots=True)
class GetEntry:
    """Returns the `entries.entry` of a DataFrame. It has a location only if `files` is true."""

    name: str
    files: bool


@dataclass(frozen=True, slots=True)
class GetDefinition:
    """For a replica's query, returns a view or a function of the saved catalog, or true for a schema. `name` is its key."""

    name: str


@dataclass(frozen=True, slots=True)
class GetForeignTable:
    """Returns the JVM's `ForeignTable` for the current version of another context's table."""

    context: str
    schema: str
    table: str


@dataclass(frozen=True, slots=True)
class GetInformation:
    """Returns the columns of a table of `information_schema` in DDL, or else the `rows` that the caller may see."""

    name: str
    rows: bool


@dataclass(frozen=True, slots=True)
class DefinitionsChanged:
    """`changes` is a JSON object with the fields of each `SqlDefinition` by its key, or null for one that was dropped."""

    changes: str


@dataclass(frozen=True, slots=True)
class HasObject:
    """Returns whether a named object of any kind has this name."""

    name: str


@dataclass(frozen=True, slots=True)
class GetSchema:
    """Returns the JSON schema of a DataFrame, without restoring it."""

    name: str


@dataclass(frozen=True, slots=True)
class GetPlan:
    """Returns the analyzed plan of a DataFrame, which is restored or refreshed if necessary."""

    name: str


@dataclass(frozen=True, slots=True)
class GetColumns:
    """Like `GetPlan` if the DataFrame is current and in memory. Otherwise like `GetSchema`."""

    name: str


@dataclass(frozen=True, slots=True)
class GetVersion:
    """Returns the analyzed plan of a table's version. `as_of` is its number, or a Unix time in microseconds."""

    name: str
    as_of: str
    is_time: bool


@dataclass(frozen=True, slots=True)
class GetOffset:
    """Returns the end of a stream's next batch, or `start` if no row follows. `start` is empty for a new stream.

    The batch ends at the offset `last`, if there is one, and is limited to `files` files and `size` bytes.
    """

    name: str
    start: str
    last: str
    files: int
    size: int


@dataclass(frozen=True, slots=True)
class GetBatch:
    """Returns the plan of a table's rows between two offsets."""

    name: str
    start: str
    end: str


@dataclass(frozen=True, slots=True)
class IsUpdating:
    """Returns whether the caller is building the next version of a DataFrame."""

    name: str


@dataclass(frozen=True, slots=True)
class GetLeftOver:
    """Returns `JobRecords.left_over` for the caller."""

    name: str


@dataclass(frozen=True, slots=True)
class ParseStatement:
    """Returns the `statements.outline` of a statement."""

    text: str


@dataclass(frozen=True, slots=True)
class Write:
    """Executes the JVM's `WriteRequest` that has this key."""

    key: str


@dataclass(frozen=True, slots=True)
class BeforeStatement:
    """Returns whether the caller's tracked statement may run. `is_stored` is true if it changes exactly one stored table."""

    is_stored: bool


@dataclass(frozen=True, slots=True)
class UseCatalog:
    """The caller uses Spark's own catalog, which must therefore be saved when its job ends."""


@dataclass(frozen=True, slots=True)
class BeforeCreate:
    """Like `UseCatalog`, but also restores the catalog. Returns the warehouse's old and new URL, if it has moved."""


@dataclass(frozen=True, slots=True)
class AfterCreate:
    """The caller has created a table or a partition. A streaming job does not end, so its catalog is saved at once."""


@dataclass(frozen=True, slots=True)
class BeforeTableRead:
    """Spark is about to read the table `schema.table`, whose files must be checked first."""

    name: str


@dataclass(frozen=True, slots=True)
class BeforeTableWrite:
    """Spark is about to write the table `schema.table`. `deletes` is true if it may remove files."""

    name: str
    deletes: bool


@dataclass(frozen=True, slots=True)
class BeforeRelativeWrite:
    """Spark is about to write to a relative `path` on the driver's disk. `is_client` is true for JDBC and Spark Connect."""

    path: str
    is_client: bool
    is_stream: bool


@dataclass(frozen=True, slots=True)
class SaveCatalog:
    """Saves the catalog now, instead of at the end of the job."""


@dataclass(frozen=True, slots=True)
class AwaitFence:
    """Waits until the checkpoint store shows that no later epoch has superseded this driver."""


@dataclass(frozen=True, slots=True)
class Warn:
    """Adds a warning to the caller's job or statement."""

    text: str


Description = ListNames | GetEntry | HasObject
Definitions = GetDefinition | DefinitionsChanged
FrameLookup = GetSchema | GetPlan | GetColumns
CatalogUse = UseCatalog | BeforeCreate | AfterCreate
TableAccess = BeforeTableRead | BeforeTableWrite
StreamRead = GetOffset | GetBatch
Request = (
    Description
    | Definitions
    | FrameLookup
    | StreamRead
    | GetForeignTable
    | GetInformation
    | GetVersion
    | GetLeftOver
    | IsUpdating
    | ParseStatement
    | BeforeStatement
    | Write
    | CatalogUse
    | TableAccess
    | BeforeRelativeWrite
    | SaveCatalog
    | AwaitFence
    | Warn
)
TYPES: dict[str, type[Request]] = {each.__name__: each for each in get_args(Request)}


def decode(text: str) -> tuple[str, Caller, Request]:
    """Parses the result of `CatalogRequests.next`. The first item is the ID for the response."""
    fields = json.loads(text)
    if "name" in fields:
        fields["name"] = fields["name"].lower()
    request_id, caller, kind = fields.pop("id"), fields.pop("caller"), fields.pop("type")
    return request_id, Caller.parse(caller), TYPES[kind](**fields)

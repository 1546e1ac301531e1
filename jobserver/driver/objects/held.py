"""A version of a named object in memory, and the port to the shelf that makes and keeps it. Knows nothing of Spark."""

from __future__ import annotations

import itertools
import time
from collections.abc import Callable
from dataclasses import dataclass, field
from typing import Any, Protocol

from checkpoint.manifest import NamedObject
from jobserver.driver.objects.options import ObjectOptions
from jobserver.driver.objects.origins import Recipe
from jobserver.model import AttemptRef


@dataclass(frozen=True, slots=True)
class Computation:
    """How a DataFrame that does not read checkpoint files is computed.

    `frame`: its plan in a session with the settings of the job that built it. `eager`: it must be cached before anyone reads
    it, because a reader's query would compute other values.
    """

    frame: Any
    eager: bool


@dataclass(slots=True, eq=False)
class Held:
    """One version of an object in memory. `record` is None until it is written; with strategy `none` it stays None.

    * `strategy`: the chosen one, never `auto`. `origin`, `schema`: texts for the record.
    * `rebuilt`: the data was made again, by a recipe or from changed files, and may differ from what was acknowledged once.
    * `reads`: other versions whose files the value may read, because it is still what the job built and not what was written.
    * `warm`, `full`: a standby has begun to fill the cache; it has filled it.
    * `made_at`, `used_at`: Unix time in seconds.
    * `not_durable`: why an object that was meant to be written is in memory only.
    * `serial`: no other has it in this driver, not even the same version when it is made again or set back.
    """

    name: str
    kind: str
    version: str
    value: Any
    options: ObjectOptions
    record: NamedObject | None = None
    strategy: str = "materialize"
    origin: str | None = None
    schema: str | None = None
    rebuilt: bool = False
    made_at: float = field(default_factory=time.time)
    used_at: float | None = None
    uses: int = 0
    warm: bool = False
    full: bool = False
    users: set[AttemptRef] = field(default_factory=set)
    reads: frozenset[str] = frozenset()
    not_durable: str | None = None
    computation: Computation | None = None
    serial: int = field(default_factory=itertools.count().__next__, init=False)


@dataclass(frozen=True, slots=True)
class Making:
    """An order to make a version of `value`. `write`: write it before anybody gets it; `recipe`: the job that made the value."""

    name: str
    value: Any
    options: ObjectOptions
    version: str
    write: bool
    recipe: Recipe | None = None
    rebuilt: bool = False


class SourceChanged(Exception):
    """The files of an object with the strategy `source` are no longer those of its version."""


class Shelf(Protocol):
    """Makes, keeps and hands out the objects' values: the part that knows Spark."""

    def make(self, making: Making) -> Held:
        """Cache what a job built. If it is to be written, write it first and keep the written version.

        Runs in the job's thread. Raises ValueError when the strategy does not fit the value.
        """

    def write(self, held: Held) -> NamedObject:
        """Write an object that is only in memory. Runs in a background thread."""

    def restore(self, record: NamedObject) -> Held:
        """Bring a sealed object back into memory, without its cache. Raises ObjectDamaged, SourceChanged."""

    def reread(self, record: NamedObject, version: str) -> Held:
        """Read the files of a source again, as the given new version. Raises ObjectDamaged."""

    def try_out(self, held: Held) -> None:
        """Read one row of a restored object, so that the next read is quick."""

    def warm(self, held: Held, busy: Callable[[], bool] | None = None) -> None:
        """Fill the cache of a restored object, few tasks at a time while the driver is `busy`. Runs in a background thread."""

    def hand_out(self, held: Held) -> Any:
        """Return what the calling job gets for it."""

    def discard(self, held: Held) -> None:
        """Free the object's cache."""

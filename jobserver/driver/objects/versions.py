"""The versions of a context's named objects: which are in memory and which sealed, who builds the next one, who uses which, and
which can be freed. Touches neither the store nor Spark.

Readers, builds and seals share this state. The caller takes `lock`, and keeps it for all steps that belong together.
"""

from __future__ import annotations

import threading
import time
from bisect import insort
from collections.abc import Callable, Mapping, Sequence
from dataclasses import dataclass

from checkpoint.manifest import Kind, NamedObject
from checkpoint.records import Records
from jobserver.driver.objects.held import Held
from jobserver.driver.objects.origins import origin_of
from jobserver.driver.objects.warming import rank_of
from jobserver.driver.threads.jobthreads import RunningAttempt, current
from jobserver.model import AttemptRef


class Versions:
    """Call everything with `lock` held, except `unlock_build`, which takes it, and a single look at `held` or `stored`.

    * `changed` is notified when a version or a build lock changes.
    * `stored`: the record of each name's sealed version.
    * `prepared`: objects that a standby has restored ahead; used if their version is still the sealed one.
    * `discard` frees the cache of a version that nobody uses, and returns at once.
    * `renew_source` makes a new version of a source whose files have changed. `Builds` sets it. Call it without `lock`.
    """

    def __init__(
        self, stored: Records, prepared: Mapping[str, Held], discard: Callable[[Held], object]
    ) -> None:
        self.lock = threading.RLock()
        self.changed = threading.Condition(self.lock)
        self.build_locks = BuildLocks(self.changed)
        self.stored = stored
        self.renew_source: Callable[[NamedObject], Held]
        self._discard = discard
        self._held: dict[str, Held] = {
            name: held
            for name, held in prepared.items()
            if name in stored and stored[name].version == held.version
        }
        self._spellings: dict[str, list[str]] | None = None
        self._damaged: dict[str, str] = {}
        self._retired: list[Held] = []
        self._forgotten: list[Held] = []  # their caches stay; their files stay as long as somebody uses them
        self._paths: dict[AttemptRef, set[str]] = {}

    # what there is

    def held(self, name: str) -> Held | None:
        """The version in memory."""
        return self._held.get(name)

    def known(self, name: str) -> bool:
        """Whether there is an object of that name, in memory or sealed."""
        return name in self._held or name in self.stored

    def names(self) -> list[str]:
        """All names, sorted."""
        return sorted({*self._held, *self.stored})

    def count(self) -> int:
        """How many names there are. Quick to get."""
        return len(self.stored) + sum(name not in self.stored for name in self._held)

    def tell_apart(self, made: Held) -> None:
        """Raises ValueError if SQL could not tell a new DataFrame from another one, whose name differs in case only.

        Frames that others have made and not published yet count. Older drivers took such pairs: both can still be updated.
        """
        name, build_lock = made.name, self.build_locks.of(made.name)
        if made.kind != Kind.DATAFRAME or (self.known(name) and self._is_frame(name)):
            return
        if build_lock is not None:
            build_lock.makes_frame = True
        others = [other for other in self._spelt(name.lower()) if self._is_frame(other)]
        others += self.build_locks.making_frames(name.lower())
        if other := next((each for each in others if each != name), None):
            raise ValueError(
                f"the DataFrame name {name!r} conflicts with {other!r}, because SQL ignores case: choose another "
                "name, or use the existing one"
            )

    def frame_spelt(self, lower_name: str) -> str | None:
        """The first name of a DataFrame that equals this in lower case. Parses no records of other names."""
        return next((name for name in self._spelt(lower_name) if self._is_frame(name)), None)

    def damage(self, name: str) -> str | None:
        """Why a name's sealed data cannot be read; None if nobody has found that."""
        return self._damaged.get(name)

    def all_damage(self) -> dict[str, str]:
        """By name: why an object's data is damaged, for objects where that is proven."""
        return dict(self._damaged)

    # what changes

    def use(self, held: Held, attempt: RunningAttempt | None) -> None:
        """Note that an attempt uses a version. The lock keeps the version from being freed before that.

        An attempt that has left is not noted: its end was already announced, so nobody would remove it again.
        """
        held.uses, held.used_at = held.uses + 1, time.time()
        if attempt is not None and not attempt.left:
            held.users.add(attempt.ref)

    def bring_in(self, held: Held) -> None:
        """Keep a restored version in memory."""
        self._held[held.name] = held

    def damaged(self, name: str, text: str) -> bool:
        """Note that a name's sealed data cannot be read. Returns whether this was unknown."""
        first, self._damaged[name] = name not in self._damaged, text
        return first

    def sound(self, name: str) -> None:
        """Note that a name's sealed data could be read."""
        self._damaged.pop(name, None)

    def publish(self, made: Sequence[Held], user: RunningAttempt | None = None) -> None:
        """Let readers see these versions. The older ones are freed once nobody uses them. `user`: the first to use the new ones.

        `stored` is changed once for all of them, because each change copies it: 10,000 changes would hold the lock for 15 s.
        """
        records = [held.record for held in made if held.record is not None]
        unkept = [held.name for held in made if held.record is None and not held.options.kept]
        for held in made:
            if self._spellings is not None and not self.known(held.name):
                insort(self._spellings.setdefault(held.name.lower(), []), held.name)
        self.stored = self.stored.changed(records, unkept)
        for held in made:
            if user is not None:
                self.use(held, user)
            old = self._held.pop(held.name, None)
            self._held[held.name] = held
            self._damaged.pop(held.name, None)
            if old is not None:
                self._retire(old)
        self.changed.notify_all()

    def keep(self, sealed: Sequence[tuple[Held, NamedObject]]) -> None:
        """Note that these versions are sealed now, each with its record."""
        self.stored = self.stored.changed(record for _, record in sealed)
        for held, record in sealed:
            held.record = record

    def forget(self, name: str, free: bool) -> None:
        """Remove an object. With `free`, its cache is freed once nobody uses it. Values and JVM objects are freed in any case."""
        self._spellings = None
        self.stored = self.stored.changed((), [name])
        self._damaged.pop(name, None)
        held = self._held.pop(name, None)
        if held is not None and (
            free or held.kind in (Kind.VALUE, Kind.BROADCAST) or origin_of(held.origin).jvm
        ):
            self._retire(held)
        elif held is not None and held.users:
            self._forgotten.append(held)

    # who uses what

    def hold(self, path: str, ref: AttemptRef) -> None:
        """Note that the attempt reads a path of the context's folder."""
        attempt = current()
        if attempt is not None and attempt.left:
            return
        self._paths.setdefault(ref, set()).add(path)

    def released_by(self, ref: AttemptRef) -> tuple[list[Held], list[Held]]:
        """Note that the attempt uses nothing any more.

        Returns the versions that can be freed now, and those whose number of uses should go into the manifest.
        """
        self._paths.pop(ref, None)
        noted = []
        for held in self._held.values():
            if held.users and ref in held.users:  # there may be thousands, of which few are in use
                held.users.discard(ref)
                if has_outgrown_record(held):
                    noted.append(held)
        for held in (*self._retired, *self._forgotten):
            held.users.discard(ref)
        self._forgotten = [held for held in self._forgotten if held.users]
        free = [held for held in self._retired if not held.users]
        if free:
            self._retired = [held for held in self._retired if held.users]
        return free, noted

    def read_by_caller(self) -> frozenset[str]:
        """Versions whose files the calling job may read through the objects that it has got so far."""
        attempt = current()
        handed = [held for held in self._in_memory() if attempt is not None and attempt.ref in held.users]
        return frozenset(version for held in handed for version in held.reads or (held.version,))

    def _in_memory(self) -> list[Held]:
        return [*self._held.values(), *self._retired, *self._forgotten]

    def in_use(self) -> set[str]:
        """Versions and paths that no sweep may remove, sealed or not."""
        in_use = {version for held in self._in_memory() for version in (held.version, *held.reads)}
        in_use.update(path for paths in self._paths.values() for path in paths)
        return in_use

    def unlock_build(self, name: str) -> None:
        """Release a name's build lock if the calling thread holds it. A seal that goes on in another thread keeps its lock."""
        with self.lock:
            self.build_locks.end(name)

    def _retire(self, old: Held) -> None:
        if old.users:
            self._retired.append(old)
        else:
            self._discard(old)

    def _spelt(self, lower_name: str) -> list[str]:
        """All names that equal this in lower case, sorted. Parses no records."""
        if self._spellings is None:
            self._spellings = {}
            for name in sorted({*self._held, *self.stored}):
                self._spellings.setdefault(name.lower(), []).append(name)
        return self._spellings.get(lower_name, [])

    def _is_frame(self, name: str) -> bool:
        held = self._held.get(name)
        return (self.stored[name].kind if held is None else held.kind) == Kind.DATAFRAME


def has_outgrown_record(held: Held) -> bool:
    """Whether a version was used much more often than the manifest says."""
    return held.record is not None and rank_of(held.uses) > held.record.used


@dataclass(slots=True, eq=False)
class BuildLock:
    """The right of one thread to make the next version of a name.

    * `thread`: the holder. The thread that runs a recipe takes the lock over.
    * `updating`: the build replaces an existing version, and may read it.
    * `makes_frame`: it has made a DataFrame, under a name that had none.
    * `error`: why the build failed, for those who wait.
    """

    thread: threading.Thread
    updating: bool = False
    makes_frame: bool = False
    error: Exception | None = None

    @property
    def mine(self) -> bool:
        """Whether the calling thread holds it."""
        return self.thread is threading.current_thread()


class BuildLocks:
    """The build locks that are held now, by name."""

    def __init__(self, changed: threading.Condition) -> None:
        self._changed = changed
        self._taken: dict[str, BuildLock] = {}

    def of(self, name: str) -> BuildLock | None:
        """The build lock of a name; None if nobody holds it."""
        return self._taken.get(name)

    def names(self) -> list[str]:
        """The names that are being built."""
        return list(self._taken)

    def making_frames(self, lower_name: str) -> list[str]:
        """The names that equal this in lower case and are about to get their first DataFrame."""
        return [
            name
            for name, build_lock in self._taken.items()
            if build_lock.makes_frame and name.lower() == lower_name
        ]

    def is_free(self, name: str) -> bool:
        """Whether nobody builds the name. Raises RuntimeError if the caller itself builds it."""
        build_lock = self._taken.get(name)
        if build_lock is not None and build_lock.mine:
            raise RuntimeError(f"the build function of {name!r} requests {name!r} itself")
        return build_lock is None

    def begin(self, name: str, *, updating: bool = False) -> BuildLock:
        """Give the calling thread the build lock of a name that is free."""
        build_lock = self._taken[name] = BuildLock(threading.current_thread(), updating)
        return build_lock

    def take(self, name: str, timeout: float) -> BuildLock:
        """Wait until the name is free, then take its build lock for an update. Raises TimeoutError."""
        end = time.monotonic() + timeout
        while not self.is_free(name):
            self.wait(name, end)
        return self.begin(name, updating=True)

    def wait(self, name: str, end: float) -> None:
        """Wait for any change, at most until `end`, a time of `time.monotonic`. Raises TimeoutError when it has passed."""
        left = end - time.monotonic()
        if left <= 0:
            raise TimeoutError(f"timed out waiting for named object {name!r}; its build continues")
        self._changed.wait(min(left, threading.TIMEOUT_MAX))

    def end(self, name: str, build_lock: BuildLock | None = None) -> None:
        """Release the given build lock, or the calling thread's. A lock that another thread has taken over stays."""
        taken = self._taken.get(name)
        if taken is not None and (taken is build_lock or (build_lock is None and taken.mine)):
            del self._taken[name]
        self._changed.notify_all()


def shared_failure(name: str, error: Exception) -> Exception:
    """The error for one caller that waited for a failed build. Each gets its own, since threads must not share a traceback."""
    failure = RuntimeError(f"the build of named object {name!r} failed: {error!r}")
    failure.__cause__ = error
    return failure

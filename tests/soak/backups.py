"""Creates backups while something else happens to the cluster, and checks what remains in their target."""

from __future__ import annotations

import time
from collections.abc import Iterator, Sequence, Set
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager
from dataclasses import dataclass, field
from datetime import datetime
from pathlib import Path

from jobserver.backup.repository import Repository
from jobserver.backup.targets import open_target
from jobserver.drills.checker import judged
from jobserver.model.drills import Check
from jobserver.settings import load
from tests.mariadb import Databases
from tests.soak.clients import Clients
from tests.soak.site import Site

KEEP = 2


@dataclass(frozen=True, slots=True)
class Backup:
    """`began` and `ended` are monotonic times. `runs` holds the jobs of the scheduled runs that had finished before it."""

    id: str
    began: float
    ended: float
    runs: Set[str]


@dataclass(slots=True)
class Backups:
    """`created` holds the complete backups, and `errors` describes the others."""

    site: Site
    target: Path
    database: Databases
    contexts: Sequence[Clients]
    created: list[Backup] = field(default_factory=list)
    errors: list[str] = field(default_factory=list)

    @contextmanager
    def running(self) -> Iterator[None]:
        """Starts a backup before the block, and waits for it after the block.

        If the block kills a dependency, the backup may fail with an error that names it. The next one must then succeed.
        """
        begun = time.monotonic()
        with ThreadPoolExecutor(1) as pool:
            backup = pool.submit(self._create)
            yield
            error = backup.result()
        if "Traceback" not in error and self.site.kills.excuse(error, begun, time.monotonic()):
            error = self._create()
        self.errors += [error] * bool(error)

    def _create(self) -> str:
        """Returns the error, if there is one."""
        with self.site.reachable:
            runs = [run for clients in self.contexts for run in clients.read_runs(self.database)]
        failure = ""
        finished = {run.job_id for run in runs if run.state == "FINISHED"}
        launched, launched_at = time.monotonic(), time.time()
        try:
            created = self.site.backup("create", self.target, "--keep", str(KEEP))
        except RuntimeError as error:
            outcome = failure = str(error)
        else:
            began = launched + datetime.fromisoformat(created["beganAt"]).timestamp() - launched_at
            self.created.append(Backup(created["id"], began, time.monotonic(), finished))
            outcome = f"backup of {created['files']} files and {created['bytes'] / 1e6:.1f} MB"
        print(f"{time.strftime('%X')} {outcome}, {time.monotonic() - launched:.0f} s", flush=True)
        return failure

    def check(self) -> Check:
        """No backup may have failed. The target must hold the newest ones intact, and no other file."""
        if self.errors or not self.created:
            return judged("backups", "", self.errors or ["no backup was created"])
        repository = Repository(open_target(load(self.site.layout.settings_file("s1")), str(self.target)))
        found, newest = sorted(repository.ids()), [one.id for one in self.created[-KEEP:]]
        failed = [f"the target holds {found} instead of {newest}"] * (found != newest)
        used = {entry.blob for one in found for entry in repository.index(one).files.values()}
        failed += [f"no backup needs {blob}" for blob in sorted(repository.blobs().keys() - used)]
        for one in found:
            try:
                self.site.backup("verify", self.target, "--backup", one)
            except RuntimeError as error:
                failed.append(str(error))
        good = f"{len(self.created)} were created; the newest {len(found)} are intact, and nothing remains of the others"
        return judged("backups", good, failed, ["no backup was pruned"] * (len(self.created) <= KEEP))

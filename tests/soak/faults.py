"""Injects the drills' faults in random order, each during a backup and an event of the team. Rotates the secret between them.

Only one server is ever killed or frozen, and no driver of the steady context.
"""

from __future__ import annotations

import itertools
import time
from collections.abc import Callable, Iterator
from contextlib import contextmanager, nullcontext
from dataclasses import dataclass, field, replace
from random import Random

from jobserver.drills import catalog
from jobserver.drills.checker import judged
from jobserver.drills.cluster import with_query
from jobserver.drills.nemesis import Nemesis
from jobserver.drills.play import unknown_on_error
from jobserver.faults.outage import frozen
from jobserver.local.processes import end_children
from jobserver.model.drills import Check, Verdict
from tests.soak import kills
from tests.soak.backups import Backups
from tests.soak.clients import Clients
from tests.soak.rotation import Rotation
from tests.soak.story.team import Team

OF_OWNER = ("kill-server", "kill-both", "freeze-server", "freeze-both")
OTHERS = ("kill-standby", "switchover", "cut-servers", "kill-zookeeper")
OF_DRIVER = "kill-driver"
KILLS = (kills.DATABASE, kills.STORE)
OF_DEPENDENCY = (*KILLS, "freeze-database", "freeze-store")
"""The test injects these itself, because the servers' user may not signal those processes."""
FIRST = (OF_DRIVER, *OF_DEPENDENCY)
"""A run begins with these, so that even a short one has a failover to a hot standby and failures of dependencies."""
PAUSE = 100.0
"""The mean time between a recovery and the next fault, in seconds. A short run uses a twelfth of its duration."""
MAX_DELAY = 4.0
"""A fault follows the start of its backup by up to this many seconds, so that it can hit any stage of the backup."""
MAX_EVENT_DELAY = 1.0
"""Likewise for the statements of an event."""
SHORT_OUTAGE = 8.0
"""The duration of a fault that does not need to cause a takeover, in seconds."""
GRACE = "120s"
"""How long a switchover waits. It would be rejected if it had to interrupt an append or a VACUUM."""


@dataclass(slots=True)
class Faults:
    """`victim` is the server that may be killed or frozen, and `survivor` the one whose growth is judged.

    `periods` holds the monotonic start and end of each move, and of each fault with its recovery. `failed` holds the
    checks not passed.
    """

    target: Clients
    victim: str
    survivor: str
    random: Random
    backups: Backups
    rotation: Rotation
    team: Team
    periods: list[tuple[float, float]] = field(default_factory=list)
    failed: list[Check] = field(default_factory=list)
    _injected: int = 0
    _hot_takeovers: int = 0

    def inject(self, seconds: float, stopped: Callable[[float], bool]) -> None:
        """Injects faults until `stopped` returns true, and then one more. The run lasts `seconds`.

        The last one follows the rotation and all of the team's statements, so its backup must contain them.
        """
        begun, pause = time.monotonic(), min(PAUSE, seconds / 12)
        names = [*OF_OWNER, *OTHERS, *FIRST]
        rounds = (self.random.sample(names, len(names)) for _ in itertools.count())
        for name in itertools.chain(FIRST, itertools.chain.from_iterable(rounds)):
            is_over = stopped(pause * self.random.uniform(0.5, 1.5))
            progress = 1.0 if is_over else (time.monotonic() - begun) / seconds
            if self.rotation.is_due(progress):
                with self.backups.running():
                    self.rotation.advance(progress)
            if is_over:
                self.team.finish()
            with nullcontext(lambda: None) if is_over else self.team.next_event() as start_event:
                self._inject(name, start_event)
            if is_over:
                return

    def checks(self) -> list[Check]:
        """The checks of all recoveries, and of the use of hot standbys."""
        missing = [f"{name} was not injected" for name in FIRST[self._injected :]]
        hot = f"hot standbys took over after {self._hot_takeovers} of {self._injected} faults"
        return [
            *(self.failed or [judged("faults", f"recovered from {self._injected} faults", [], missing)]),
            judged("hot standbys", hot, [hot] * (not self._hot_takeovers)),
        ]

    def _inject(self, name: str, start_event: Callable[[], None]) -> None:
        target = self.target
        outage = target.cluster.faults(self.victim)["seconds"] if name in OF_OWNER else SHORT_OUTAGE
        nemesis = Nemesis(target.cluster, target.context, target.jobs, self.random, outage)
        checks = nemesis.checks
        with unknown_on_error("recovery", checks):
            self._prepare(name, nemesis)
            with self.backups.running():
                time.sleep(self.random.uniform(0.0, MAX_DELAY))
                start_event()
                time.sleep(self.random.uniform(0.0, MAX_EVENT_DELAY))
                with self._period():
                    self._strike(name, nemesis)
                    checks += target.stream.check([])
            # An owner has more connections, which would look like a leak if it stayed the owner late in the run.
            if nemesis.poll().owner == self.survivor:
                self._move_to_victim()
        self.failed += [
            replace(check, name=f"{name}: {check.name}")
            for check in checks
            if check.verdict is not Verdict.OK
        ]

    @contextmanager
    def _period(self) -> Iterator[None]:
        begun = time.monotonic()
        try:
            yield
        finally:
            self.periods.append((begun, time.monotonic()))

    def _prepare(self, name: str, nemesis: Nemesis) -> None:
        if name == OF_DRIVER:
            self.target.standby()
        if name in OF_OWNER and nemesis.poll().owner != self.victim:
            self._move_to_victim()

    def _move_to_victim(self) -> None:
        query = {"to": self.victim, "keep-driver": "true"}
        path = with_query(f"/contexts/{self.target.context.name}/switchover", **query)
        with self._period():
            self.target.cluster.send(self.victim, "POST", path)

    @contextmanager
    def _outage(self, name: str) -> Iterator[None]:
        site = self.backups.site
        if name == kills.STORE:
            with site.without_dependency(name), site.hadoop.killed():
                yield
        elif name == kills.DATABASE:
            with site.without_dependency(name):
                end_children([site.database.child], grace=0)
                yield
                site.restart_database()
        else:
            processes = site.hadoop.daemons.values() if name == "freeze-store" else [site.database.child]
            with frozen(one.id for one in processes):
                yield

    def _strike(self, name: str, nemesis: Nemesis) -> None:
        before, begun = nemesis.poll(), time.monotonic()
        assert name not in OF_OWNER or before.owner == self.victim, before
        self._injected += 1
        if name == "switchover":
            self.target.context.switchover(GRACE)
        elif name in OF_DEPENDENCY:
            with self._outage(name):
                time.sleep(SHORT_OUTAGE)
            nemesis.went_on(before)
        else:
            catalog.named([name])[0].strike(nemesis)
        after = nemesis.heal()
        how = f" ({after.how})" * (after.epoch != before.epoch)
        self._hot_takeovers += how.endswith("-hot)")
        seconds = time.monotonic() - begun
        print(f"{time.strftime('%X')} {name}: {before} to {after}{how}, {seconds:.0f} s", flush=True)

"""Breaks things for one drill, by asking the servers, and waits until they have healed.

Each way to break returns once the fault was seen to have its effect. Else it raises TimedOut: the drill has shown nothing.
"""

from __future__ import annotations

import time
from dataclasses import dataclass, field
from random import Random
from threading import Thread

from jobserver.drills.checker import Place, judged
from jobserver.drills.cluster import Cluster, trouble_of, with_query
from jobserver.drills.context import Context
from jobserver.drills.workload import Workload
from jobserver.model.drills import Check, Fault
from jobserver.model.errors import FaultRefused

GRACE = "1s"
"""For jobs in a switchover: the long one never ends by itself."""
LATE_REQUESTS = 3
"""Sent to a frozen owner after it was superseded."""
IDLE = 2.0
"""Seconds after which a context of a drill falls asleep, if it does."""


@dataclass(slots=True)
class Nemesis:
    """`outage`: seconds that a freeze or a cut lasts.

    It notes what it has `broken`, the `places` in which it saw the context, and the `checks` that only this drill has.
    """

    cluster: Cluster
    context: Context
    load: Workload
    random: Random
    outage: float
    broken: list[str] = field(default_factory=list)
    places: list[Place] = field(default_factory=list)
    checks: list[Check] = field(default_factory=list)
    _asked: set[str] = field(default_factory=set)
    _ended: dict[str, str] = field(default_factory=dict)
    """The lives of servers that were ended and have not come back yet."""

    def look(self) -> Place:
        """Where the context runs now."""
        self.places.append(self.context.place())
        self.load.epoch = self.places[-1].epoch
        self.cluster.until("all servers to respond", self.context.traces)
        return self.places[-1]

    def heal(self) -> Place:
        """Waits until every fault is over, all servers are back and reach each other, and the context runs."""
        self.cluster.until("all servers to recover", self._whole, self.outage)
        self.cluster.away.clear()
        self._ended.clear()
        return self.look()

    # deaths

    def kill_driver(self) -> None:
        """Kills the context's driver."""
        before = self.places[-1]
        self._order(self._near("driver"), Fault.KILL_DRIVER, f"driver {before.driver} killed")
        self._taken_over(before)
        self._replaced(before)

    def kill_owner(self) -> None:
        """Kills the server that owns the context."""
        before = self.places[-1]
        self._end(before.owner, Fault.KILL_SERVER, f"owner {before.owner} killed")
        self._taken_over(before)
        self._went_on(before)

    def kill_both(self) -> None:
        """Kills owner and driver: at once if they share a machine."""
        before, near = self.places[-1], self._near("driver")
        if near != before.owner:
            self._order(near, Fault.KILL_DRIVER)
        fault = Fault.KILL_BOTH if near == before.owner else Fault.KILL_SERVER
        self._end(before.owner, fault, f"owner {before.owner} and driver {before.driver} killed")
        self._taken_over(before)
        self._replaced(before)

    def kill_leader(self) -> None:
        """Kills the server that does the chores."""
        leader = self.cluster.until("a leader", lambda: self.cluster.read("/cluster")["leader"])
        self._end(leader, Fault.KILL_SERVER, f"leader {leader} killed")
        self.cluster.until(
            "another leader", lambda: self.cluster.read("/cluster")["leader"] not in (None, leader)
        )
        self.checks.append(judged("leader", f"another server replaced {leader} as the leader"))

    def kill_standby(self) -> None:
        """Kills the hot standby and, once there is another, the driver: so the new standby is put to use."""
        before, near = self.places[-1], self._near("standby")
        known = set(self.context.drivers)
        self._order(near, Fault.KILL_STANDBY, f"hot standby on {near} killed")
        self.cluster.until(
            "another hot standby",
            lambda: any(one["standby"] not in (None, *known) for one in self.context.traces().values()),
        )
        self._went_on(before)
        self.kill_driver()

    # freezes and cuts

    def freeze_owner(self) -> None:
        """Freezes the server that owns the context."""
        before = self.places[-1]
        self._freeze(before, Fault.FREEZE_SERVER, f"owner {before.owner}")
        self._went_on(before)

    def freeze_both(self) -> None:
        """Freezes owner and driver, like a machine that is paused."""
        before, near = self.places[-1], self._near("driver")
        if near != before.owner:
            self._order(near, Fault.FREEZE_DRIVER)
        fault = Fault.FREEZE_BOTH if near == before.owner else Fault.FREEZE_SERVER
        self._freeze(before, fault, f"owner {before.owner} and driver {before.driver}")
        self._replaced(before)

    def _freeze(self, before: Place, fault: Fault, what: str) -> None:
        """The old owner wakes with new jobs waiting for it, before it has heard that it is superseded."""
        self._order(before.owner, fault, f"{what} frozen for {self.outage:g} s")
        self.cluster.away.add(before.owner)
        self._taken_over(before)
        for _ in range(LATE_REQUESTS):
            self.load.once(self.context.task("update"), self.cluster.urls[before.owner])

    def cut_servers(self) -> None:
        """Cuts all links between servers."""
        for server in self.cluster.urls:
            self._order(server, Fault.CUT_SERVER)
        self.broken.append(f"servers partitioned from each other for {self.outage:g} s")
        self._went_on(self.places[-1])

    def take_away(self, fault: Fault, words: str) -> None:
        """Breaks ZooKeeper or a store of a local cluster. `words` may name the `{seconds}`."""
        server = self.cluster.anybody()
        self._order(server, fault, words.format(seconds=f"{self.outage:g} s"))
        self._went_on(self.places[-1])

    # planned moves

    def switchover(self) -> None:
        """Moves the context to another server and a new driver."""
        before = self.places[-1]
        self.broken.append(f"context moved away from {before.owner}")
        self.context.switchover(GRACE)
        self._replaced(before)

    def drain(self) -> None:
        """Drains the owner, and lets it take contexts again."""
        before = self.places[-1]
        self.broken.append(f"owner {before.owner} drained and undrained")
        # other people's jobs get the grace that the servers' settings give them
        others = self.cluster.read("/cluster")["contexts"]
        grace = GRACE if all(one["name"].startswith(self.context.full_name) for one in others) else None
        try:
            self.cluster.ask("POST", with_query(f"/cluster/{before.owner}/drain", grace=grace))
            self.cluster.until(
                "the drain", lambda: self.cluster.servers().get(before.owner, {}).get("state") == "drained"
            )
        finally:
            self.cluster.ask("POST", f"/cluster/{before.owner}/undrain")
        self._replaced(before)

    def restart_all(self) -> None:
        """Stops one server after the other, each when the one before is back."""
        servers = self.random.sample(sorted(self.cluster.urls), len(self.cluster.urls))
        self.broken.append(f"{', '.join(servers)} restarted one at a time")
        for server in servers:
            self._end(server, Fault.STOP_SERVER)
            self.heal()

    # bad jobs

    def end_process(self) -> None:
        """Runs a job that ends its process."""
        self.broken.append("a job exited its process")
        self._bad_job("end_process", "process")
        self._went_on(self.places[-1])

    def fill_heap(self) -> None:
        """Runs a job that takes all memory of the driver's JVM."""
        self.broken.append(f"heap of driver {self.places[-1].driver} filled")
        self._bad_job("fill_heap", "memory")

    def _bad_job(self, function: str, cause: str) -> None:
        job = self.context.run(function, onFailover="fail")
        said = str(job.result.get("message") if isinstance(job.result, dict) else job.result)
        seen = f"the job is {job.status}: {' '.join(said.split())[:300]}"
        failed, unknown = [seen] * (job.status != "ERROR"), [seen] * (cause not in said.lower())
        self.checks.append(judged("bad job", seen, failed, unknown))

    # sleep

    def kill_sleepers_owner(self) -> None:
        """Kills the owner three times: when the context is about to fall asleep, while it sleeps, and while it wakes."""
        self._submitted("update").join()
        self.look()
        self._kill_after(IDLE * self.random.uniform(0.8, 1.2), "falling asleep")
        self.heal()
        self.cluster.until("the context to sleep", lambda: self.look().driver is None)
        self._kill_after(0.0, "asleep")
        after = self.heal()
        woken = (
            [] if after.driver is None else [f"the context woke up without a request from the drill: {after}"]
        )
        self.checks.append(
            judged("sleep", f"the context stayed asleep with owner {after.owner}", unknown=woken)
        )
        waiting = [self._submitted("update"), self._submitted("query")]
        self._kill_after(self.random.uniform(0.0, 1.0), "waking")
        for client in waiting:
            client.join()

    def _submitted(self, kind: str) -> Thread:
        return self.load.once(self.context.task(kind), self.cluster.urls[self.cluster.anybody()])

    def _kill_after(self, seconds: float, state: str) -> None:
        time.sleep(seconds)  # aims the kill at a moment of the context's sleep
        owner = self.places[-1].owner
        self._end(owner, Fault.KILL_SERVER, f"{owner} killed ({state})")

    # what they share

    def _order(self, server: str, fault: Fault, words: str | None = None) -> None:
        path = with_query(
            f"/cluster/{server}/faults", fault=fault, context=self.context.id, seconds=self.outage
        )
        self.cluster.send(server, "POST", path)
        self._asked.add(server)
        self.broken += [words] if words else []

    def _end(self, server: str, fault: Fault, words: str | None = None) -> None:
        life = self.cluster.until(f"server {server}", lambda: self.cluster.faults(server))["life"]
        self._order(server, fault, words)
        self._ended[server] = life
        self.cluster.away.add(server)

    def _near(self, what: str) -> str:
        """A server on the machine of the context's `driver` or `standby`: the owner, if it is one."""
        found = self.cluster.until(
            f"a server with the {what}",
            lambda: [one for one, has in self.context.traces().items() if has[what]],
        )
        return self.places[-1].owner if self.places[-1].owner in found else found[0]

    def _whole(self) -> bool:
        self.cluster.servers()
        for server in self.cluster.urls:
            said = self.cluster.faults(server)
            if said["broken"] or said["life"] == self._ended.get(server):
                return False
            if said["miscarried"] and server in self._asked:
                self._asked.discard(server)
                raise FaultRefused(f"server {server} could not inject the fault; see its log")
            known = self.cluster.send(server, "GET", "/cluster").json()["servers"]
            if not self.cluster.urls.keys() <= {one["id"] for one in known if not trouble_of(one)}:
                return False
        return True

    def _taken_over(self, before: Place) -> None:
        def higher() -> int | None:
            epoch: int = self.context.shown(self.cluster.anybody()).get("epoch") or 0
            return epoch if epoch > before.epoch else None

        self.load.epoch = self.cluster.until(f"an epoch above {before.epoch}", higher)

    def _replaced(self, before: Place) -> None:
        after = self.heal()
        same = [f"driver {before.driver} recovered before it was replaced"] * (after.driver == before.driver)
        self.checks.append(judged("driver", f"{after.driver} took over ({after.how})", unknown=same))

    def _went_on(self, before: Place) -> None:
        """A driver that is too slow is rightly given up, so another one proves no broken promise."""
        after = self.heal()
        other = f"driver {before.driver} was replaced although no fault targeted it; see the server logs"
        unknown = [other] * (after.driver != before.driver)
        self.checks.append(judged("driver", f"{before.driver} and its jobs kept running", unknown=unknown))

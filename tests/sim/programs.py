"""The main classes of simulated jobs: small programs on one named value.

"add <name>", "work <name>" (several in a row), "once <name> [<steps>]" (saves steps, then seals an update with its progress),
"late <name>" (`durability: async`: sealed a second later), "read <name>", "sleep <seconds>", "fail", "die [<seconds>]",
"hold <seconds>" (ends at once, and leaves something in the driver for so long that is in no checkpoint),
"select <name>" (a query: as "read", and its answer is reused until the value changes), "stream <letters>" (see `streams.py`).
"""

from __future__ import annotations

import asyncio
import json
from collections.abc import Awaitable, Callable
from random import Random
from typing import Any

from checkpoint.contents import Changes
from ha.clock import shielded
from jobserver.model import AttemptRef
from tests.sim.named_values import NamedValues
from tests.sim.oracle import Oracle
from tests.sim.streams import SimStreams

WORK_STEPS = 5
ONCE_STEPS = 2


class Programs:
    """Those of one driver, on its named values; `die` ends the driver."""

    def __init__(
        self,
        named: NamedValues,
        random: Random,
        oracle: Oracle,
        die: Callable[[str], None],
        streams: SimStreams,
    ) -> None:
        self._named = named
        self._random = random
        self._oracle = oracle
        self._die = die
        self._streams = streams
        self.unsaved: list[str] = []
        self._kept: dict[str, int] = {}

    def start(self, ref: AttemptRef, main: str) -> Awaitable[Any]:
        """The work of an attempt; it gives the job's value. Raises CheckpointError, RuntimeError."""
        verb, _, argument = main.partition(" ")
        match verb:
            case "add":
                return self._whole(self._named.update(argument, f"{ref.job_id}/{ref.attempt}"))
            case "work":
                return self._work(argument, ref)
            case "once":
                return self._once(ref, argument)
            case "late":
                return self._named.update_late(argument, f"{ref.job_id}/{ref.attempt}")
            case "read":
                return self._read(argument)
            case "select":
                self._kept[main] = self._named.read(argument)["read"]
                return self._read(argument)
            case "sleep":
                return asyncio.sleep(float(argument), "slept")
            case "hold":
                self.unsaved.append(f"data of job {ref.job_id}")
                asyncio.get_running_loop().call_later(float(argument), self.unsaved.pop, 0)
                return asyncio.sleep(0, "held")
            case "stream":
                return self._streams.run(ref, argument)
            case "die" if argument:
                return self._die_later(float(argument))
            case "die":
                self._die("its job ended it")
        return self._fail()

    def cached_result(self, query: str) -> str | None:
        """The answer of a query that has run on the present value."""
        if query not in self._kept:
            return None
        seen = self._named.read(query.partition(" ")[2])
        return json.dumps(seen) if seen["read"] == self._kept[query] else None

    async def _read(self, name: str) -> Any:
        return self._named.read(name)

    async def _die_later(self, seconds: float) -> None:
        await asyncio.sleep(seconds)
        self._die("its job ended it")

    async def _fail(self) -> None:
        raise RuntimeError("this job fails")

    async def _whole(self, work: Any) -> Any:
        """A kill reaches who waits, not the seal and what belongs to it."""
        task = asyncio.create_task(work)
        task.add_done_callback(lambda done: done.cancelled() or done.exception())
        return await shielded(task)

    async def _work(self, name: str, ref: AttemptRef) -> Any:
        result = None
        for step in range(WORK_STEPS):
            await asyncio.sleep(self._random.uniform(0.1, 1.5))
            result = await self._whole(self._named.update(name, f"{ref.job_id}/{ref.attempt}/{step}"))
        return result

    async def _once(self, ref: AttemptRef, argument: str) -> Any:
        """Exactly once, however often it runs: the update and the sign that it happened are one seal. Before, it saves steps."""
        name, _, steps = argument.partition(" ")
        await self._whole(self._named.commit(Changes(begun={ref.job_id: ref.attempt})))
        known = self._named.progress_of(ref.job_id)
        saved = json.loads(known.inline) if known and known.inline else 0
        if isinstance(saved, dict):
            return saved
        self._oracle.resumed(ref, saved)
        for step in range(saved, int(steps or ONCE_STEPS)):
            await asyncio.sleep(self._random.uniform(0.0, 0.5))
            await self._whole(self._named.save(ref, step + 1))
        return await self._whole(self._named.update(name, f"{ref.job_id}/once", ref))

"""Measures the cluster's processes, directories and latencies, and appends each sample to a file as a line of JSON."""

from __future__ import annotations

import contextlib
import itertools
import json
import os
import re
import statistics
import time
from collections import defaultdict
from collections.abc import Callable, Iterator, Sequence
from pathlib import Path

import psutil

from jobserver.drills.checker import Operation
from jobserver.local.layout import read_driver
from jobserver.local.processes import alive
from jobserver.local.up import healthy
from tests.mariadb import Databases
from tests.soak import growth
from tests.soak.clients import Clients, Standby, run
from tests.soak.site import Site

MEMORY, HEAP, THREADS, FILES = "resident memory (MB)", "live heap (MB)", "threads", "open files"
DISK, LATENCY, PROCESSES, EXPIRED = "disk use (MB)", "latency (ms)", "child processes", "expired records"
ROWS, LOAD, CPU = "stored rows", "load average per core", "CPU time (s)"
INTERVAL = 15.0
HEAP_EVERY = 2
"""Only every second sample measures the heap, because that needs a full collection."""
LONG_LIVED = 120.0
"""The age in seconds from which a child process of a surviving driver is measured."""
OVERDUE = growth.RETENTION + 180
"""The age in seconds at which three cleanups have missed a record or a directory."""
MEGABYTE = 1e6
STEADY_TEAM, GC_LOG = "risk", "gc-{pid}.log"
"""The team of the steady context, and the log of a JVM's garbage collector in the home of that team's user."""
SPARK_POOLS = ("block-manager-", "QueryStageCreat", "ResultQueryStag", "shuffle-exchang", "broadcast-excha")
"""Spark's bounded thread pools whose size follows the last minute's throughput. Linux truncates names to 15 characters."""

Reading = tuple[str, str, float]
"""A metric, the process or other subject that it was measured for, and its value."""
Samples = dict[tuple[str, str], list[tuple[float, float]]]
"""Pairs of (seconds, value), by metric and subject."""


class Sampler:
    """Samples a cluster. The first of `contexts` is the one without faults. `replica` and `sessions` belong to it."""

    def __init__(
        self,
        local: Site,
        database: Databases,
        contexts: Sequence[Clients],
        replica: Standby,
        sessions: Sequence[Sequence[Operation]],
    ) -> None:
        self._local, self._database = local, database
        self._steady, self._contexts, self._sessions = contexts[0], contexts, sessions
        [file] = (
            one
            for top in local.driver_folders(replica.server)
            for one in top.glob(f"{replica.driver}/driver.json")
        )
        found = json.loads(file.read_text())
        self._replica_jvm = found["jvm_pid"]
        self._drivers = {"steady": self._steady.context.place().driver, "steady replica": found["pid"]}
        self._last = self._begun = time.monotonic()

    def record(self, file: Path, stopped: Callable[[float], bool]) -> None:
        """Writes samples until `stopped` returns true."""
        with file.open("w", buffering=1) as output:
            count = 0
            while not stopped(INTERVAL):
                with self._local.reachable:
                    readings = [*self._of_processes(), *self._of_disks(), *self._of_clients()]
                if count % HEAP_EVERY == 0:
                    readings += self._of_heaps()
                print(
                    json.dumps({"seconds": time.monotonic() - self._begun, "readings": readings}), file=output
                )
                count += 1

    def _of_heaps(self) -> Iterator[Reading]:
        yield HEAP, "steady JVM", run(self._steady.context, "live_heap") / MEGABYTE
        # A replica runs no job code, so the log of Spark's periodic full collections has to show its heap.
        log = (self._local.users.home(STEADY_TEAM) / GC_LOG.format(pid=self._replica_jvm)).read_text()
        for size in re.findall(r"Pause Full \(System\.gc\(\)\) \d+M->(\d+)M", log)[-1:]:
            yield HEAP, "steady replica JVM", int(size) * 2**20 / MEGABYTE

    def _of_processes(self) -> Iterator[Reading]:
        local = self._local
        assert local.zookeeper.child
        assert local.database
        pids = {name: child.id.pid for name, child in local.servers.items()}
        pids |= {"ZooKeeper": local.zookeeper.child.id.pid, "MariaDB": local.database.child.id.pid}
        pids |= {name: child.id.pid for name, child in local.hadoop.daemons.items()}
        for context in self._steady.cluster.read("/cluster")["contexts"]:
            if driver := context["driver"]:
                name = "steady" if context["id"] == self._steady.context.id else "faulty"
                pids |= {f"{name} driver": driver["pid"], f"{name} JVM": driver["jvm_pid"]}
        pids |= {
            "steady replica driver": self._drivers["steady replica"],
            "steady replica JVM": self._replica_jvm,
        }
        for name, pid in self._drivers.items():
            with contextlib.suppress(psutil.NoSuchProcess):  # the check of the survivors reports it
                children = psutil.Process(pid).children(recursive=True)
                yield PROCESSES, f"{name} driver", len(children)
                pids |= _long_lived(name, [child for child in children if child.pid not in pids.values()])
        for name, pid in pids.items():
            with contextlib.suppress(psutil.NoSuchProcess):  # a fault has killed it
                process = psutil.Process(pid)
                yield MEMORY, name, _memory(process, is_jvm=name.endswith("JVM"))
                yield THREADS, name, _threads(pid)
                yield FILES, name, process.num_fds()
                yield CPU, name, sum(process.cpu_times()[:4])

    def _of_disks(self) -> Iterator[Reading]:
        layout = self._local.layout
        folders = {name: self._local.driver_folders(name) for name in self._local.servers}
        files = (file for top in itertools.chain(*folders.values()) for file in top.glob("*/driver.json"))
        drivers = {file.parent: read_driver(file) for file in files}
        running = {folder: driver.pid for folder, driver in drivers.items() if driver and alive(driver)}
        for name, child in self._local.servers.items():
            # The server's log is its standard output, which whoever starts a server must rotate.
            retained = [one for top in folders[name] for one in recent_folders(top, time.time())]
            tops = (layout.server(name), *folders[name])
            yield DISK, name, sum(_size(top, but=[*running, *retained, child.log]) for top in tops)
            yield DISK, f"log of {name}", child.log.stat().st_size / MEGABYTE
        for name, pid in self._drivers.items():
            yield from (
                (DISK, f"{name} driver", _size(folder)) for folder in running if running[folder] == pid
            )
        yield DISK, "checkpoint store", self._local.stored_bytes() / MEGABYTE
        yield DISK, "MariaDB", _size(layout.mariadb)
        yield DISK, "ZooKeeper", _size(layout.zookeeper)

    def _of_clients(self) -> Iterator[Reading]:
        since, self._last = self._last, time.monotonic()
        times = defaultdict(list)
        for one in itertools.chain(self._steady.history, *map(list, self._sessions)):
            if since < one.ended <= self._last and one.acknowledged:
                times[f"steady {one.kind}"].append(1000 * (one.ended - one.begun))
        for name in self._local.servers:
            begun = time.monotonic()
            if healthy(self._local.url(name), ca=self._local.ca):
                times[name].append(1000 * (time.monotonic() - begun))
        yield from ((LATENCY, name, statistics.median(values)) for name, values in times.items())
        yield LOAD, "machine", os.getloadavg()[0] / len(os.sched_getaffinity(0))
        yield ROWS, "steady", self._steady.stored_rows()
        yield ROWS, "both", sum(clients.stored_rows() for clients in self._contexts)
        for clients in self._contexts:
            clients.read_runs(self._database)
        overdue = f"ended_at < UTC_TIMESTAMP() - INTERVAL {OVERDUE} SECOND"
        for table in ("jobs", "sessions"):
            yield (
                EXPIRED,
                table,
                self._database.run(f"SELECT COUNT(*) FROM jobserver.{table} WHERE {overdue}")[0][0],
            )


def read(file: Path) -> Samples:
    """Parses a file that `Sampler.record` wrote."""
    samples: Samples = defaultdict(list)
    for sample in map(json.loads, file.read_text().splitlines()):
        for metric, subject, value in sample["readings"]:
            samples[metric, subject].append((sample["seconds"], value))
    return dict(samples)


def recent_folders(drivers: Path, now: float) -> set[Path]:
    """The drivers' directories that are not overdue. Their number on one server depends on chance, and each has up to 2 MB."""
    recent = set()
    for folder in drivers.glob("*"):
        with contextlib.suppress(FileNotFoundError):  # the cleanup is deleting it
            if any(now - path.lstat().st_mtime < OVERDUE for path in (folder, *folder.glob("*"))):
                recent.add(folder)
    return recent


def _long_lived(name: str, children: Sequence[psutil.Process]) -> dict[str, int]:
    found = {}
    for child in children:
        with contextlib.suppress(psutil.NoSuchProcess):
            if time.time() - child.create_time() > LONG_LIVED:
                role = "DuckDB" if "jobserver.driver.accelerator.engine" in child.cmdline() else "Python"
                found[f"{name} {role} {child.pid}"] = child.pid
    return found


def _memory(process: psutil.Process, *, is_jvm: bool) -> float:
    """The resident megabytes, without mapped files and without a JVM's compiled code.

    The kernel may evict the pages of files, which would hide growth. The code cache is bounded, but fills at a rate that depends
    on the CPU time that the compiler gets.
    """
    regions = process.memory_maps(grouped=False) if is_jvm else ()
    code = sum(region.anonymous for region in regions if region.perms == "rwxp")
    memory = process.memory_info()
    return (memory.rss - memory.shared - code) / MEGABYTE


def _threads(pid: int) -> int:
    """Counts threads, except those of `SPARK_POOLS`."""
    count = 0
    for thread in psutil.Process(pid).threads():
        with contextlib.suppress(FileNotFoundError, ProcessLookupError):
            count += not Path(f"/proc/{pid}/task/{thread.id}/comm").read_text().startswith(SPARK_POOLS)
    return count


def _size(folder: Path, but: Sequence[Path] = ()) -> float:
    """The megabytes in the blocks that a directory occupies, as `du` counts them."""
    blocks = 0
    for parent, folders, names in os.walk(folder):
        folders[:] = [name for name in folders if Path(parent, name) not in but]
        for path in (Path(parent, name) for name in (*folders, *names)):
            with contextlib.suppress(FileNotFoundError):
                blocks += 0 if path in but else path.lstat().st_blocks
    return blocks * 512 / MEGABYTE

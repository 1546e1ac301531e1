"""Manages job processes: forks them from the fork server, reuses them for jobs with the same code, and stops them.

The driver never runs user code or unpickles user data. The code that runs in these processes is in `job_process/`.
"""

from __future__ import annotations

import contextlib
import json
import logging
import os
import secrets
import select
import selectors
import signal
import socket
import subprocess
import sys
import threading
import time
import uuid
from collections.abc import Callable, Mapping
from concurrent.futures import Future
from pathlib import Path
from typing import Any

from py4j.protocol import Py4JError

from jobserver.driver.jvm import java_classes
from jobserver.driver.jvm.java import HASH_SEED
from jobserver.driver.spark.root import MAJOR, Spark, SparkKillActions, cancel_group
from jobserver.driver.threads.jobthreads import RunningAttempt
from jobserver.job_process.channel import Channel, ChannelClosed
from jobserver.model import ErrorInfo
from jobserver.pyspark_compat import handles
from jobserver.pyspark_compat.spark_objects import CONFIGURATIONS

log = logging.getLogger(__name__)

FORK_SERVER = "jobserver.job_process.fork_server"
"""The module of the fork server."""
IDLE = 30.0
"""Seconds after which an idle process is stopped."""
LEAVING = 10.0
"""How long a process may take to exit after its last job, in seconds. The job's threads may still have work to finish."""
TICK = 5.0
"""How often to check for idle processes, in seconds."""
READY = 1
"""The number of spare processes, which are connected to the JVM and can run any code. Using one saves about 30 ms."""
READY_FOR_MOVE = 4
"""The number of spare processes before a planned move, after which the waiting jobs all start at once."""
CLOSING = 2000
"""How long the JVM may take to stop the Spark work of a job process that has exited, in milliseconds."""
STUCK_POLL_INTERVAL = 1.0
"""How often to check whether the JVM threads that outlasted `CLOSING` have ended, in seconds."""
_CHUNK_SIZE = 64 * 1024
_PIECES = 16
"""The maximum number of consecutive reads of one job's output: enough to empty a full pipe, without starving other jobs."""
_SECRETS = ("PYSPARK_GATEWAY_PORT", "PYSPARK_GATEWAY_SECRET")


def start_fork_server() -> socket.socket:
    """Starts the fork server, which needs no JVM, and returns a socket to it. Closing the socket stops the fork server."""
    ours, theirs = socket.socketpair(socket.AF_UNIX, socket.SOCK_SEQPACKET)
    environment = {name: value for name, value in os.environ.items() if name not in _SECRETS}
    environment["PYTHONHASHSEED"] = HASH_SEED
    with theirs:
        subprocess.Popen(
            [sys.executable, "-m", FORK_SERVER, str(theirs.fileno())],
            pass_fds=[theirs.fileno()], env=environment, stdin=subprocess.DEVNULL,
            start_new_session=True,  # if the driver's process group is killed, the fork server must survive to stop the jobs
        )  # fmt: skip
    return ours


def _has_ended(fork_server: socket.socket) -> bool:
    ends = select.poll()
    ends.register(fork_server, select.POLLHUP)
    return bool(ends.poll(0))


class JobProcess:
    """One job process, from the fork request until its exit.

    * `control` carries jobs and results. `door` receives connections from the job's threads, and `open_channels` holds the open
      ones.
    * `place` is the JVM's Place object for this process, and `tag` identifies that object.
    * `code` names the code version that the process runs, and is empty until the first job.
    * `attempt` is the current or most recent attempt, and `env` handles its requests. `status` is the exit status.
    * `ended` is set when the process exits. `closed` completes after the JVM's cleanup, with the number of threads that remain.
      `released` is set once none remains.
    * Flags: the process can be reused (`again`), has received the `ContextFacts` (`knows_context`), was sent SIGTERM
      (`terminated`).
    * `stopped_by` is the exception with which the driver stopped a job that is no longer needed.
    """

    def __init__(
        self, control: socket.socket, door: socket.socket, output: int, place: Any, tag: str
    ) -> None:
        self.control = Channel(control)
        self.door = door
        self.output = output
        self.place = place
        self.tag = tag
        self.code = ""
        self.pid = 0
        self.status = 0
        self.killed_because = ""
        self.idle_since = 0.0
        self.again = False
        self.knows_context = False
        self.terminated = False
        self.attempt: RunningAttempt | None = None
        self.env: Any = None
        self.stopped_by: BaseException | None = None
        self.open_channels: set[Channel] = set()
        self.forked = threading.Event()
        self.ended = threading.Event()
        self.closed: Future[int] = Future()
        self.released = threading.Event()
        self._reading = threading.Lock()

    def read_output(self) -> bool:
        """Copy the process's pending output to the attempt's log. Returns False at the end of the output."""
        with self._reading:
            for _ in range(_PIECES):
                try:
                    data = os.read(self.output, _CHUNK_SIZE)
                except BlockingIOError:
                    return True
                except OSError:  # closed by another thread
                    return False
                if not data:
                    return False
                attempt = self.attempt
                if attempt is not None and attempt.log is not None:
                    attempt.log.write(data)
                else:
                    log.warning("output of an idle job process: %s", data.decode(errors="replace").rstrip())
            return True

    def close_output(self) -> None:
        """Read the remaining output of an exited process. Does not wait for the pipe to close, as children may hold it open."""
        self.read_output()
        with self._reading:
            os.close(self.output)
            self.output = -1

    @property
    def end_told(self) -> ErrorInfo:
        """The error that tells the job's clients how the process ended."""
        if self.killed_because:
            how = f"was killed because {self.killed_because}"
        elif self.status >= 0:
            how = f"ended with exit code {self.status} instead of returning a result"
        else:
            number = -self.status
            name = signal.Signals(number).name if number in set(signal.Signals) else f"signal {number}"
            how = f"was terminated by {name}"
            if number == signal.SIGKILL:
                how += ", possibly because the machine ran out of memory"
        return ErrorInfo(f"the job's process {how}", "JobProcessEnded")


class JobProcesses:
    """All job processes of a driver.

    * `folder`: the directory for the values that jobs share. `settings`: the Spark application's settings.
    * `serve`: a callback that serves one connection from a job's thread until the connection closes.
    * `gone`: called when the fork server exits.
    """

    def __init__(
        self,
        spark: Spark,
        folder: Path,
        settings: Mapping[str, str],
        serve: Callable[[JobProcess, Channel], None],
        gone: Callable[[], None],
    ) -> None:
        self._spark = spark
        self._folder = folder
        self._settings = dict(settings)
        self._respond = serve
        self.lost = False
        """Whether the fork server has exited, which ends all job processes. This driver then exits, and its jobs are retried."""
        self._gone = gone
        self.profiles: Any = None
        """The JVM's JobProfiles object. Set it before the first job process starts."""
        self._begun = threading.Lock()
        self._places: Any = None
        self._lock = threading.Lock()  # guards the next four fields, and keeps fork requests in order
        self._ordered: list[JobProcess] = []
        self._living: dict[int, JobProcess] = {}
        self._idle: list[JobProcess] = []
        self._refilling = False
        self._orders: socket.socket | None = None
        self._selector = selectors.DefaultSelector()

    @property
    def places(self) -> Any:
        """The JVM's JobPlaces object. The first call blocks until the fork server has started."""
        with self._begun:
            if self._places is None:
                self._begin()
            return self._places

    def use_fork_server(self, fork_server: socket.socket) -> None:
        """Use a fork server that was started in advance. Call this before any other method."""
        self._orders = fork_server

    def prepare(self) -> None:
        """Start the fork server and a spare process in the background."""
        threading.Thread(target=self._refill, name="job-processes-ready", daemon=True).start()

    def prepare_for_move(self) -> None:
        """Start further spare processes and wait for them, unless one is already starting. Unused ones expire after `IDLE`."""
        self._refill(READY_FOR_MOVE)

    def take(self, code: str) -> JobProcess:
        """Return an idle process that has run this code version, or else one that has not run any code."""
        process = self._idle_one(code)
        if process is None:
            process = self._forked()
            process.control.receive()
            self.prepare()
        process.code = code
        return process

    def give_back(self, process: JobProcess) -> None:
        """Release a process whose job has ended. A reusable process cleans up and rejoins the pool. Others are stopped."""
        try:
            if process.again:
                process.control.receive()
        except ChannelClosed:  # the process exited during its cleanup
            process.again = False
        if not process.again:
            process.control.end()
            process.ended.wait(LEAVING)
            self._end(process)
            return
        self._keep(process)

    def _end(self, process: JobProcess) -> None:
        self.signal(process, signal.SIGKILL)
        process.control.socket.close()  # otherwise, it stays open until the next full garbage collection

    def _keep(self, process: JobProcess) -> None:
        process.idle_since = time.monotonic()
        with self._lock:
            self._idle.append(process)

    def signal(self, process: JobProcess, number: int) -> None:
        """Send a signal to a job process and to the processes that it has forked."""
        process.forked.wait()
        self._order({"signal": number, "pid": process.pid})

    def cancel(self, process: JobProcess) -> None:
        """After a job's process exits, cancel the driver's remaining Spark work for that job, such as writing a named object."""
        if process.attempt is not None:
            with contextlib.suppress(Py4JError):
                cancel_group(self._spark, process.attempt.group)

    def _begin(self) -> None:
        self._folder.mkdir(parents=True, exist_ok=True)
        self._start_fork_server()
        threading.Thread(target=self._attend, name="job-processes", daemon=True).start()
        context = self._spark.context
        self._places = java_classes.new(
            context,
            "JobPlaces",
            handles.java_context(context),
            handles.java_session(self._spark.root),
            MAJOR >= 4,
        )
        self._places.share(CONFIGURATIONS, self._spark.isolation.configurations)
        self._places.setProfiles(self.profiles)

    def _start_fork_server(self) -> None:
        if self._orders is None or _has_ended(self._orders):
            self._orders = start_fork_server()
        self._selector.register(self._orders, selectors.EVENT_READ, self._read_fork_server)

    def _order(self, order: dict[str, int], descriptors: tuple[int, ...] = ()) -> None:
        assert self._orders is not None
        with contextlib.suppress(OSError):  # the fork server has exited, and its processes with it
            socket.send_fds(self._orders, [json.dumps(order).encode()], descriptors)

    def _forked(self) -> JobProcess:
        token, tag = secrets.token_hex(16), f"process-{uuid.uuid4().hex[:12]}"
        place = self.places.open(tag, token)
        self._spark.isolation.configurations.open(tag)
        ours, control = socket.socketpair()
        inside, door = socket.socketpair(socket.AF_UNIX, socket.SOCK_SEQPACKET)
        reading, writing = os.pipe()
        os.set_blocking(reading, False)
        process = JobProcess(ours, inside, reading, place, tag)
        self._selector.register(reading, selectors.EVENT_READ, lambda: self._hear_output(process))
        self._selector.register(inside, selectors.EVENT_READ, lambda: self._open_door(process))
        with control, door, self._lock:
            if self.lost:
                raise ChannelClosed("the fork server for job processes has exited")
            self._ordered.append(process)
            self._order({"fork": 1}, (control.fileno(), door.fileno(), writing))
        os.close(writing)
        gateway = {"port": place.port(), "token": token, "tag": tag}
        process.control.send({**gateway, "settings": self._settings, "values": str(self._folder)})
        process.forked.wait()
        return process

    def _idle_one(self, code: str) -> JobProcess | None:
        with self._lock:
            for wanted in (code, ""):
                for process in reversed(self._idle):
                    if process.code == wanted:
                        self._idle.remove(process)
                        if not wanted:
                            self.prepare()
                        return process
        return None

    def _refill(self, spares: int = READY) -> None:
        with self._lock:
            if self._refilling:
                return
            self._refilling = True
        try:
            while sum(process.code == "" for process in list(self._idle)) < spares:
                process = self._forked()
                process.control.receive()
                self._keep(process)
        except (ChannelClosed, OSError, Py4JError) as error:
            log.warning("failed to start a spare job process: %s", error)
        finally:
            self._refilling = False

    # The following methods run in the thread that monitors all processes.

    def _attend(self) -> None:
        looked = time.monotonic()
        while True:
            for key, _ in self._selector.select(TICK):
                try:
                    key.data()
                except Exception:
                    # This thread must survive, or no job could ever finish.
                    log.exception("failed to handle an event of a job process")
            if (now := time.monotonic()) - looked >= TICK:
                looked = now
                self._end_unused(now)

    def _end_unused(self, now: float) -> None:
        with self._lock:
            kept = [process for process in self._idle if not process.code][:READY]
            unused = [one for one in self._idle if one not in kept and now - one.idle_since > IDLE]
            self._idle = [process for process in self._idle if process not in unused]
        for process in unused:
            self._end(process)

    def _ignore(self, one: Any) -> None:
        """Stop watching a descriptor or socket. It may already have been closed by the handler of an earlier event."""
        with contextlib.suppress(KeyError, ValueError):
            self._selector.unregister(one)

    def _hear_output(self, process: JobProcess) -> None:
        if not process.read_output():
            self._ignore(process.output)

    def _open_door(self, process: JobProcess) -> None:
        """Accept the connection that a job's thread opens for its first request."""
        try:
            data, descriptors, _, _ = socket.recv_fds(process.door, 16, 1)
        except OSError:
            data = b""
        if not data:
            self._ignore(process.door)
            return
        channel = Channel(socket.socket(fileno=descriptors[0]))
        process.open_channels.add(channel)
        threading.Thread(
            target=self._handle_all, args=(process, channel), name="asked-by-job", daemon=True
        ).start()

    def _handle_all(self, process: JobProcess, channel: Channel) -> None:
        try:
            self._respond(process, channel)
        finally:
            process.open_channels.discard(channel)
            channel.socket.close()

    def _read_fork_server(self) -> None:
        assert self._orders is not None
        data = self._orders.recv(4096)
        event = json.loads(data) if data else {"gone": True}
        if "forked" in event:
            process = self._ordered.pop(0)
            process.pid = event["forked"]
            self._living[process.pid] = process
            process.forked.set()
        elif "refused" in event:
            log.error("failed to fork a job process: %s", event["refused"])
            process = self._ordered.pop(0)
            process.forked.set()
            self._ended(process, 1)
        elif "ended" in event:
            self._living[event["ended"]].killed_because = str(event.get("why", ""))
            self._ended(self._living.pop(event["ended"]), event["status"])
        elif "gone" in event:
            self._ignore(self._orders)
            self.lost = True
            self._gone()
            with self._lock:
                lost = [*self._ordered, *self._living.values()]
                self._ordered.clear()
                self._living.clear()
            for process in lost:
                process.forked.set()
                self._ended(process, -signal.SIGKILL)

    def _ended(self, process: JobProcess, status: int) -> None:
        with self._lock:
            if process in self._idle:
                self._idle.remove(process)
        self._ignore(process.output)
        self._ignore(process.door)
        process.status = status
        process.close_output()
        process.ended.set()
        for channel in (process.control, *process.open_channels):
            channel.end()  # end explicitly, because the job's child processes may still hold the other end open
        process.door.close()
        threading.Thread(target=self._close_place, args=(process,), name="job-place", daemon=True).start()

    def _close_place(self, process: JobProcess) -> None:
        left = 0
        try:
            self._stop_dstreams(process)
            left = process.place.close(CLOSING)
            self._spark.isolation.configurations.close(process.tag)
        except Exception as error:  # noqa: BLE001 - Spark's errors have no common class, and `closed` must still complete
            log.warning("failed to release the JVM resources of a job process: %s", error)
        finally:
            process.closed.set_result(left)
        try:
            with contextlib.suppress(Py4JError, OSError):  # the JVM has ended
                while left:
                    time.sleep(STUCK_POLL_INTERVAL)  # the JVM does not report when a thread ends
                    left = process.place.threadsLeft()
                # Release the Java object now. Otherwise, the JVM retains it until Python's next full garbage collection.
                handles.gateway(self._spark.context).detach(process.place)
        finally:
            process.released.set()

    def _stop_dstreams(self, process: JobProcess) -> None:
        """Stop a StreamingContext that the process has left running, because a JVM can have only one."""
        active = handles.jvm(self._spark.context).org.apache.spark.streaming.StreamingContext.getActive()
        if active.isDefined():
            tags = active.get().savedProperties().get().getProperty("spark.job.tags", "")
            if process.tag in tags.split(","):
                active.get().stop(False, False)


class Kills(SparkKillActions):
    """Implements `killing.KillActions` by extending the Spark actions with signals to the job's process."""

    def __init__(self, spark: Spark, processes: JobProcesses) -> None:
        super().__init__(spark)
        self._processes = processes

    def request_stop(self, attempt: RunningAttempt) -> None:
        process: JobProcess | None = attempt.process
        if process is not None:
            # Python misses a signal that arrives just before a blocking call, until another signal interrupts that call.
            # A second SIGTERM would abort the job's cleanup, so later calls send SIGURG, whose handler does nothing.
            self._processes.signal(process, signal.SIGURG if process.terminated else signal.SIGTERM)
            process.terminated = True

    def end(self, attempt: RunningAttempt) -> None:
        if attempt.process is not None:
            self._processes.signal(attempt.process, signal.SIGKILL)

    def gone(self, attempt: RunningAttempt, seconds: float) -> bool:
        process: JobProcess | None = attempt.process
        try:
            return process is None or process.closed.result(seconds) == 0
        except TimeoutError:
            return False

    def await_jvm_threads(self, attempt: RunningAttempt) -> None:
        if attempt.process is not None:
            attempt.process.released.wait()

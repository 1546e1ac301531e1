"""``python -m jobserver.driver --config FILE --ready-fd N``: starts a driver, monitors it, and shuts it down."""

from __future__ import annotations

import argparse
import contextlib
import importlib
import json
import logging
import os
import signal
import socket
import sys
import threading
import time
from collections.abc import Callable
from functools import partial
from pathlib import Path
from typing import TYPE_CHECKING, Any

from jobserver.allocator import share_one_arena
from jobserver.driver.config import BrokenConfig, DriverConfig
from jobserver.driver.jvm import archive, bytecode_patches, credentials, gc_log, kerberos
from jobserver.driver.jvm.java import find_java
from jobserver.driver.jvm.jvm import HEAP_FULL, Jvm, JvmFailed, cause_of
from jobserver.driver.jvm.yielding import CpuPriority, DriverPriority
from jobserver.driver.lifetime import Lifetime
from jobserver.driver.listener import Listener
from jobserver.driver.masking import SECRETS
from jobserver.driver.spark.executor_pods import EXECUTOR_PODS
from jobserver.driver.spark.masters import wait_for_master, while_awaited
from jobserver.driver.startup import read_config, start_spark_jvm, write_private
from jobserver.job_process.output import silence_py4j
from jobserver.model.contexts.launch_spec import heap_bytes
from jobserver.model.protocol import CONTEXT_WAITING_SIGNAL, EVICTION_SIGNAL, MOVED
from jobserver.model.secrets.redaction import MaskingFormatter
from jobserver.model.tls import accepting
from jobserver.pyspark_compat import versions

if TYPE_CHECKING:  # `Driver` imports Spark, which must be imported only after the JVM has been launched
    from jobserver.driver.driver import Driver

log = logging.getLogger("jobserver.driver")

JVM_DIED = 70
"""The exit code if the JVM has exited unexpectedly."""
JVM_EXIT_TIMEOUT = 5.0
"""How long the JVM may take to exit before it is killed, in seconds."""
LOGS_LIMIT = 3.0
"""How long the shutdown waits for job output to be stored, in seconds."""
TICK = 0.5
"""How often to check whether the driver should exit, in seconds."""
MARKERS_EVERY = 2.0
"""How often to check the checkpoint store for the marker file of a higher epoch, in seconds."""
JVM_CHECK_INTERVAL = 1.0
"""How often to call the JVM to check that Spark is still running, in seconds."""
REFUSALS = 3
"""The JVM's gateway counts as closed after this many consecutive failed calls."""
SPARK_STOPPED, NO_CALLS = "Spark was stopped", "the JVM no longer accepts calls"
_failing = threading.Lock()


class ShutdownControl:
    """Coordinates a clean shutdown. The first call of `request` sets the reason, and the main thread performs the shutdown.

    The `last_word` callback tells the owner why the driver is shutting down and whether the JVM's heap was full.
    """

    def __init__(self) -> None:
        self._requested = threading.Event()
        self.reason = ""
        self.started = False
        self.last_word: Callable[[str, bool], None] = lambda why, heap_full: None

    def request(self, reason: str) -> None:
        """Request the driver's shutdown."""
        self.reason = self.reason or reason
        self._requested.set()

    def wait(self, seconds: float) -> bool:
        """Wait at most `seconds`, and return whether a shutdown was requested."""
        return self._requested.wait(seconds)

    def jvm_ended(self, code: int, memory: str) -> None:
        """Notify the owner that the JVM has exited, and exit this process. This is the last step of every shutdown."""
        heap_full = code == HEAP_FULL
        # A full heap stops Spark first, which can set `reason` to "Spark was stopped". Report the full heap instead.
        why = self.reason if self.reason and not heap_full else cause_of(code, memory)
        try:
            self.last_word(why, heap_full)
        finally:
            leave(0 if self.reason else JVM_DIED, why)


def main() -> None:
    share_one_arena()
    parser = argparse.ArgumentParser(prog="jobserver.driver")
    parser.add_argument("--config", type=Path, required=True)
    parser.add_argument("--ready-fd", type=int, default=1)
    options = parser.parse_args()
    logging.basicConfig(level=logging.INFO)
    for handler in logging.getLogger().handlers:
        silence_py4j(handler)
        handler.setFormatter(
            MaskingFormatter(SECRETS.text, "%(asctime)s %(levelname)s %(threadName)s %(message)s")
        )
    ending = ShutdownControl()
    signal.signal(signal.SIGTERM, lambda *_: ending.request("SIGTERM"))
    for ignored in (signal.SIGINT, signal.SIGHUP, signal.SIGPIPE):
        signal.signal(ignored, signal.SIG_IGN)
    try:
        config = read_config(options.config)
        serve(config, options, ending)
    except (BrokenConfig, JvmFailed, OSError) as error:
        fail(options.ready_fd, str(error))
    except Exception as error:
        # Catch everything, because Spark's errors have no common base class and the server must learn of each failure.
        log.exception("the driver failed to start")
        fail(options.ready_fd, kerberos.failure(str(error)) or f"{type(error).__name__}: {error}")


def serve(config: DriverConfig, options: argparse.Namespace, ending: ShutdownControl) -> None:
    """Start the JVM and Spark, and serve until the JVM has ended."""
    tls = accepting(config.tls_cert, config.tls_key) if config.tls_cert else None
    if config.tls_pem:
        write_private(pem := config.dir / "tls.pem", config.tls_pem)
        tls = accepting(pem, pem)
    # Listen early, so that servers can connect and wait before the driver is ready.
    ports = range(config.pod_port, config.pod_port + 1) if config.pod_port else config.port_range
    listener = Listener(config.bind_host, config.secret, ports, tls=tls)
    priority = CpuPriority()
    if config.warm_up:
        # Handle the signal in a new thread, because it may arrive while the main thread is changing the CPU priority.
        hurry = partial(threading.Thread, target=priority.end, name="hurry", daemon=True)
        signal.signal(CONTEXT_WAITING_SIGNAL, lambda *_: hurry().start())
        priority.begin()
    signal.pthread_sigmask(
        signal.SIG_UNBLOCK, {CONTEXT_WAITING_SIGNAL}
    )  # the server starts drivers with this signal blocked
    master = config.spark_conf.get("spark.master", "")
    wait_for_master(master)
    jvm = start_spark_jvm(config)
    EXECUTOR_PODS.watch(config)
    last_step = jvm.watch(partial(jvm_exited, jvm, config, options.ready_fd, ending))
    # Import everything, especially Spark, while the JVM starts.
    importlib.import_module("jobserver.driver.commands")
    from jobserver.driver.jobs.collect_limit import limit_collects
    from jobserver.driver.jobs.processes import start_fork_server
    from jobserver.driver.spark.root import check_user, connect, quicken_queries, set_environment

    set_environment(config)
    # Start the fork server now, so that its imports do not delay the first job. A standby driver starts it after the warm-up.
    fork_server = None if config.warm_up else start_fork_server()
    with while_awaited(master, options.ready_fd, lambda: leave(1, "the server exited during the start")):
        spark = connect(jvm, config)
    check_user(spark, config.proxy_user)
    credentials.keep_logged_in(spark.context, config)
    if reason := bytecode_patches.reason_to_skip(config.spark_conf, versions.installed()):
        log.warning("bytecode patches are disabled because %s. %s", reason, bytecode_patches.CONSEQUENCES)
    else:
        quicken_queries(spark)
    limit_collects(spark)
    run(config, options, ending, listener, jvm, spark, priority, fork_server)
    last_step.join()


def jvm_exited(jvm: Jvm, config: DriverConfig, ready_fd: int, ending: ShutdownControl, code: int) -> None:
    """Handles the JVM's exit.

    Exit code 1 during startup means that Java or Spark refused to start. The server is told not to retry such a failure.
    """
    if code == 1 and not ending.started:
        fail(ready_fd, jvm.failure())
    # An OutOfMemoryError can end any of Spark's threads, so the JVM's exit code or the reason may show only a consequence.
    if ending.reason in ("", SPARK_STOPPED, NO_CALLS) and gc_log.shows_exhaustion(
        config.dir, heap_bytes(config.driver_memory)
    ):
        code = HEAP_FULL
    ending.jvm_ended(code, config.driver_memory)


def run(
    config: DriverConfig,
    options: argparse.Namespace,
    ending: ShutdownControl,
    listener: Listener,
    jvm: Jvm,
    spark: Any,
    priority: CpuPriority,
    fork_server: socket.socket | None,
) -> None:
    """Serve requests until the JVM has ended."""
    from jobserver.driver.commands import Commands, Probes
    from jobserver.driver.driver import Driver
    from jobserver.driver.spark import stage_turns
    from jobserver.driver.spark.root import shut_down, spark_runs

    now = time.monotonic()
    lifetime = Lifetime(config.orphan_timeout, config.unbound_timeout, now, now)
    driver = Driver(
        config, spark, lifetime, DriverPriority(priority, jvm.optimizer, spare=config.warm_up), ending.request
    )
    driver.install_extensions()
    driver.connect_store()
    if fork_server is not None:
        driver.runtime.processes.use_fork_server(fork_server)
    ending.last_word = driver.last_word
    silence = watch_spark(lambda: spark_runs(spark), ending.request)
    commands = Commands(driver, jvm.process.pid, Probes(silence, watch_storage(driver), watch_memory(driver)))
    if config.pod_port:
        signal.signal(EVICTION_SIGNAL, lambda *_: commands.evict())
    facts = process_facts(config, listener.port, jvm, spark)
    write_private(config.dir / "driver.json", json.dumps(facts))
    lifetime.heard(time.monotonic())
    if config.warm_up:
        driver.warm_up.begin()
    ending.started = True
    # Accept connections only now. A server takes the first connection to a pod as the sign that its driver is ready.
    listener.serve(commands.received)
    tell_server(options.ready_fd, facts)
    stage_turns.begin(spark)
    maker = make_archive_beside(config, options.config)
    live(driver, listener, ending)
    log.info("shutting down: %s", ending.reason)
    driver.warm_up.end()
    driver.services.logs.flush(LOGS_LIMIT)
    if ending.reason == MOVED:
        priority.leave()
    if maker is not None:
        maker.kill()
    stopping = threading.Thread(target=lambda: shut_down(spark), name="spark-stop", daemon=True)
    stopping.start()
    if config.spark_conf.get("spark.master", "").startswith("k8s://"):
        stopping.join(JVM_EXIT_TIMEOUT)  # otherwise the JVM exits before it has deleted its executors' pods
    jvm.end(JVM_EXIT_TIMEOUT)


def live(driver: Driver, listener: Listener, ending: ShutdownControl) -> None:
    """Wait until the driver should exit, because a shutdown was requested, it is no longer needed, or it was replaced."""
    # Use a separate thread, because the loop below must keep running even if the store hangs.
    threading.Thread(target=watch_markers, args=(driver, ending), name="markers", daemon=True).start()
    while not ending.wait(TICK):
        if driver.config.pod_port:
            with contextlib.suppress(OSError):
                os.utime(driver.config.dir / "ready")  # the heartbeat that `pod_main.py` checks
        now = time.monotonic()
        reason = driver.ownership.lifetime.reason_to_end(now, driver.ownership.active, listener.connected)
        if reason is not None:
            ending.request(reason)


def watch_markers(driver: Driver, ending: ShutdownControl) -> None:
    """Check every few seconds whether another driver has replaced this one, and request a shutdown if so.

    The check is needed only while this driver has no owner or is running streaming jobs.
    """
    while not ending.wait(MARKERS_EVERY):
        try:
            ownership, streams = driver.ownership, driver.services.has_streams
            if ownership.active and (streams() or not ownership.has_owner):
                reason = ownership.check_markers(streams)
                if reason is not None:
                    ending.request(reason)
        except Exception:
            # An error does not mean that the driver was replaced, so keep checking.
            log.exception("failed to check the checkpoint store for newer epochs")


def watch_storage(driver: Driver) -> Callable[[], str | None]:
    """Check periodically that Spark can access the checkpoint. Returns a function that reports the access error, if any."""

    def access() -> None:
        if driver.ownership.journal is not None:
            folder = driver.ownership.journal.folder
            credentials.access(driver.spark.context, folder.files.url(folder.context_id))

    storage = credentials.StorageCheck(access)
    credentials.repeat("storage-check", storage.check, credentials.CHECK_INTERVAL)
    return storage.trouble


def watch_memory(driver: Driver) -> Callable[[], dict[str, int]]:
    """Measure the memory of the active driver periodically. Returns a function that reports the latest values."""
    from jobserver.driver.memory_use import IDLE_INTERVAL, MemoryUse

    memory = MemoryUse(driver.spark.context, lambda: driver.ownership.active)
    credentials.repeat("memory-use", memory.measure, IDLE_INTERVAL)
    return memory.latest


def watch_spark(runs: Callable[[], bool], end: Callable[[str], None]) -> Callable[[], float]:
    """Check every second whether Spark is running, and call `end` when it is not.

    Returns a function that reports how long the JVM has been unresponsive, in seconds. If the JVM is frozen, the owner decides
    what to do.
    """
    from py4j.protocol import Py4JError

    last = [time.monotonic()]

    def ask() -> None:
        refusals = 0
        while refusals < REFUSALS:
            try:
                if not runs():
                    end(SPARK_STOPPED)
                    return
                last[0], refusals = time.monotonic(), 0
            except (Py4JError, OSError) as error:
                refusals += 1
                log.warning("a call to the JVM failed: %s", error)
            time.sleep(JVM_CHECK_INTERVAL)
        end(NO_CALLS)

    threading.Thread(target=ask, name="jvm-asked", daemon=True).start()
    return lambda: max(time.monotonic() - last[0] - JVM_CHECK_INTERVAL, 0.0)


def make_archive_beside(config: DriverConfig, config_file: Path) -> Any:
    """Start a process that builds the JVM's class-data archive for later drivers, unless the archive exists or is disabled."""
    path = archive.path_for(config, find_java(config))
    if path is None or path.exists():
        return None
    return archive.start_maker(config_file, config.dir)


def process_facts(config: DriverConfig, port: int, jvm: Jvm, spark: Any) -> dict[str, Any]:
    """The driver's address and process details. The server uses them to find the driver and to detect a reused pid."""
    return {
        "host": config.reached_at,
        "port": port,
        "pid": os.getpid(),
        "pid_started": start_ticks(os.getpid()),
        "jvm_pid": jvm.process.pid,
        "application_id": spark.application_id,
        "ui_url": spark.ui_url,
    }


def start_ticks(pid: int) -> int:
    """When the kernel started the process, in clock ticks since boot."""
    stat = Path(f"/proc/{pid}/stat").read_text()
    return int(stat.rpartition(")")[2].split()[19])


def tell_server(descriptor: int, message: dict[str, Any]) -> None:
    """Write one line to the server's `--ready-fd` pipe and close the pipe. Ignores errors, as the server may have exited.

    The descriptor then refers to the null device, so that a later failure is not written to a file that has reused its number.
    """
    with contextlib.suppress(OSError), os.fdopen(descriptor, "w", closefd=False) as ready:
        ready.write(json.dumps(message) + "\n")
    with contextlib.suppress(OSError), Path(os.devnull).open("wb") as null:
        os.dup2(null.fileno(), descriptor, inheritable=False)


def fail(descriptor: int, why: str) -> None:
    """Notify the server that the driver cannot start, and exit. The JVM then exits too, because its stdin is closed."""
    with _failing:  # the main thread and the JVM's watcher can both notice the failure
        if problem := EXECUTOR_PODS.problem():
            why = f"{problem}; {why}"
        log.error("the driver failed to start: %s", why)
        tell_server(descriptor, {"error": SECRETS.text(why)})
        leave(1, "failed to start")


def leave(code: int, reason: str) -> None:
    """Exit immediately, without waiting for other threads."""
    try:
        log.info("exiting with code %d: %s", code, reason)
        sys.stdout.flush()
        sys.stderr.flush()
    finally:  # exit even if flushing the streams fails
        os._exit(code)


if __name__ == "__main__":
    main()

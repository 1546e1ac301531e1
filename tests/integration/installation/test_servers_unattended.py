"""Real servers without an operator: the contexts of their settings start, a scheduler starts and ends one more, and others take
over from a server that hangs or is frozen.

Processes, ZooKeeper and SQL are real; drivers are processes without Spark.
"""

from __future__ import annotations

import os
import signal
import threading
from collections.abc import Iterator, Mapping
from pathlib import Path
from typing import Any

import pytest

from ha.processes import start_ticks, stopped
from jobserver.daemon.watchdog import EXIT_CODE
from jobserver.settings import ContextsSettings, HaSettings, Settings
from tests.integration.harness import frozen_writer
from tests.integration.harness.forked_servers import ForkedServers, all_here, ask, context_at, picture, until
from tests.integration.harness.scheduled_task import ScheduledTask
from tests.mesos_task import signalled

WATCHDOG = 2.0
"""Seconds; less than a ZooKeeper session lasts, so that who is frozen until the session is over was frozen for longer."""


def serve(settings: Settings, environment: Mapping[str, str]) -> None:
    """The server's process. SIGUSR1 freezes it in the middle of a write, SIGUSR2 hangs its event loop."""
    signal.signal(signal.SIGUSR2, lambda *_: threading.Event().wait())
    sections = {
        "contexts": ContextsSettings(predefined={"always": {}}),
        "ha": HaSettings(standby="cold", sweep_interval="500ms", watchdog_timeout=f"{WATCHDOG:g}s"),  # type: ignore[arg-type]
    }
    frozen_writer.serve(settings.model_copy(update=sections), environment)


@pytest.fixture(scope="module")
def servers(tmp_path_factory: pytest.TempPathFactory, zookeeper: Any) -> Iterator[ForkedServers]:
    forked = ForkedServers(tmp_path_factory.mktemp("unattended"), zookeeper.address)
    try:
        for name in forked.urls:
            forked.start(name, served=serve)
        until(lambda: all_here(forked), "three servers")
        yield forked
    finally:
        forked.close()


def running(servers: ForkedServers, server: str, name: str) -> Any:
    """The context as this server shows it, when it runs and has an owner."""
    found = context_at(servers, server, name)
    return found if found and found["state"] == "RUNNING" and found["owner"] else None


@pytest.mark.parametrize(
    ("query", "answer"), [("", "Context reset"), ("&sync=false", "Context reset requested")]
)
def test_a_reset_ends_every_context_and_those_of_the_settings_start_again(
    servers: ForkedServers, query: str, answer: str
) -> None:
    before = until(lambda: running(servers, "s1", "always"), "the configured context runs by itself")
    assert ask(servers.urls["s2"], "POST", "/contexts/posted") == (
        200,
        {"status": "SUCCESS", "result": "Context initialized"},
    )
    found = ask(servers.urls["s3"], "PUT", f"/contexts?reset=reboot{query}")
    assert found == (200, {"status": "SUCCESS", "result": answer})
    until(
        lambda: (running(servers, "s1", "always") or before)["id"] != before["id"],
        "the configured context runs anew",
    )
    until(lambda: context_at(servers, "s1", "posted") is None, "the other one has ended")


@pytest.fixture
def task(servers: ForkedServers, tmp_path: Path) -> Iterator[ScheduledTask]:
    """It owns a context `tasked`."""
    started = ScheduledTask(servers, tmp_path)
    try:
        until(lambda: server_of(started, servers), "the server of the task")
        for path in ("/contexts/tasked", f"/contexts/tasked/switchover?to={started.server}"):
            answer = ask(servers.urls["s1"], "POST", path)
            assert answer is not None
            assert answer[0] == 200 or "already owns the context" in str(answer), answer
        yield started
    finally:
        ask(servers.urls["s1"], "DELETE", "/contexts/tasked")
        started.close()


def server_of(task: ScheduledTask, servers: ForkedServers) -> int | None:
    """The pid of the task's server as others see it."""
    shown = picture(servers, "s1") or {"servers": ()}
    return next((one["pid"] for one in shown["servers"] if one["id"] == task.server), None)


def test_a_killed_server_of_a_task_is_started_again_while_its_driver_goes_on(
    servers: ForkedServers, task: ScheduledTask
) -> None:
    server, before = server_of(task, servers), running(servers, "s1", "tasked")
    assert server is not None
    os.kill(server, signal.SIGKILL)
    until(lambda: server_of(task, servers) not in (None, server), "it is started again")
    after = until(
        lambda: (found := running(servers, "s1", "tasked")) and found["epoch"] > before["epoch"] and found,
        "the context has its next owner",
    )
    assert after["driver"] == before["driver"]


@pytest.mark.parametrize("number", [signal.SIGTERM, signal.SIGKILL])
def test_a_scheduler_reaches_the_parent_alone_and_the_server_moves_its_contexts_before_it_ends(
    servers: ForkedServers, task: ScheduledTask, number: signal.Signals
) -> None:
    server, before = server_of(task, servers), running(servers, "s1", "tasked")
    assert server is not None
    assert before["owner"] == task.server
    assert signalled(task.command.pid) == {task.command.pid}
    task.command.send_signal(number)
    until(lambda: start_ticks(server) is None, "the server has ended")
    assert task.container.wait(10.0) == (0 if number is signal.SIGTERM else -number % 256)
    after = running(servers, "s1", "tasked")
    assert after["owner"] in servers.urls
    assert after["last_failover"]["kind"].startswith("moved"), "not taken over after the server's end"
    assert after["driver"] != before["driver"]
    until(lambda: start_ticks(before["driver"]["pid"]) is None, "no driver is left in the task")


def send(servers: ForkedServers, server: str, number: signal.Signals) -> None:
    pid = servers.processes[server].pid
    assert pid is not None
    os.kill(pid, number)


def adopted(servers: ForkedServers, before: Any) -> bool:
    """Whether the next owner of the context has the same driver."""
    other = servers.running()[0]
    after = until(
        lambda: (found := running(servers, other, "always")) and found["owner"] != before["owner"] and found,
        "it has another owner",
    )
    return bool(after["driver"] == before["driver"])


def test_a_server_that_was_frozen_for_longer_than_its_watchdog_waits_goes_on(servers: ForkedServers) -> None:
    owner = until(lambda: running(servers, "s1", "always"), "the context runs")["owner"]
    frozen, other = (name for name in servers.running() if name != owner)
    process = servers.processes[frozen]
    servers.freeze(frozen)
    until(
        lambda: all(one["id"] != frozen for one in picture(servers, other)["servers"]),
        "its session has ended",
    )
    send(servers, frozen, signal.SIGCONT)
    until(lambda: all_here(servers), "it is back")
    process.join(WATCHDOG)  # nothing may happen meanwhile: that is what is tested
    assert process.exitcode is None


def test_a_server_without_contexts_that_is_frozen_in_the_middle_of_a_write_to_sqlite_is_ended_by_others_who_write(
    servers: ForkedServers,
) -> None:
    """Theirs wait for its lock."""
    owner = until(lambda: running(servers, "s1", "always"), "the context runs")["owner"]
    frozen, other = (name for name in servers.running() if name != owner)
    send(servers, frozen, signal.SIGUSR1)
    pid = servers.processes[frozen].pid
    assert pid is not None
    until(lambda: stopped(pid), "it has stopped in its write")
    until(lambda: (ask(servers.urls[other], "POST", "/contexts/more") or [0])[0] == 200, "a write is done")
    assert servers.exit_code(frozen, 30.0) == -signal.SIGKILL
    assert ask(servers.urls[other], "DELETE", "/contexts/more") is not None
    servers.start(frozen, served=serve)
    until(lambda: all_here(servers), "it is back")


def test_a_server_whose_event_loop_hangs_ends_and_another_one_adopts_its_context(
    servers: ForkedServers,
) -> None:
    before = until(lambda: running(servers, servers.running()[0], "always"), "the context runs")
    send(servers, before["owner"], signal.SIGUSR2)
    assert servers.exit_code(before["owner"], 30.0) == EXIT_CODE
    assert adopted(servers, before)


def test_a_server_that_is_frozen_in_the_middle_of_a_write_to_sqlite_is_ended_by_the_next_owner(
    servers: ForkedServers,
) -> None:
    """Its lock on the file would keep every server from writing."""
    before = until(lambda: running(servers, servers.running()[0], "always"), "the context runs")
    send(servers, before["owner"], signal.SIGUSR1)
    assert servers.exit_code(before["owner"], 30.0) == -signal.SIGKILL
    assert adopted(servers, before)

"""`jobserver switchover`, `drain` and `undrain` against real servers, whose drivers are processes without Spark."""

from __future__ import annotations

import json
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pytest
from typer.testing import CliRunner

from jobserver.cli.main import app
from jobserver.model.errors import MoveRefused
from tests.integration.harness.forked_servers import ForkedServers, all_here, ask, context_at, picture, until


@pytest.fixture
def servers(zookeeper: Any, tmp_path: Path) -> Iterator[ForkedServers]:
    """Three on one machine, with a context."""
    yield from started(ForkedServers(tmp_path, zookeeper.address))


@pytest.fixture
def apart(zookeeper: Any, tmp_path: Path) -> Iterator[ForkedServers]:
    """The same on three machines."""
    yield from started(ForkedServers(tmp_path, zookeeper.address, apart=True))


def started(forked: ForkedServers) -> Iterator[ForkedServers]:
    try:
        for name in forked.urls:
            forked.start(name)
        until(lambda: all_here(forked), "three servers")
        created = ask(forked.urls["s1"], "POST", "/contexts/ctx")
        assert created is not None
        assert created[0] == 200, created
        yield forked
    finally:
        forked.close()


def said(servers: ForkedServers, *words: str) -> str:
    done = CliRunner().invoke(app, [*words, "--url", servers.urls["s1"]], catch_exceptions=False)
    assert done.exit_code == 0, done.output
    return str(done.stdout)


def test_a_drain_says_which_drivers_it_was_asked_to_leave_on_the_machine_and_else_leaves_none(
    apart: ForkedServers,
) -> None:
    before = until(lambda: context_at(apart, "s1", "ctx"), "the context")
    left, owner = before["owner"], next(name for name in apart.urls if name != before["owner"])
    said(apart, "switchover", "ctx", "--to", owner, "--keep-driver")
    told = json.loads(said(apart, "drain", left, "--keep-drivers", "--json"))
    assert told == {"server": left, "state": "draining", "kept_drivers": ["ctx"]}
    assert "it still runs the drivers of these contexts: ctx." in said(apart, "drain", left, "--keep-drivers")
    kept = context_at(apart, "s1", "ctx")
    assert kept is not None
    assert kept["driver"] == before["driver"]

    assert json.loads(said(apart, "drain", left, "--json")) == {"server": left, "state": "drained"}
    after = context_at(apart, "s1", "ctx")
    assert after is not None
    assert (after["owner"], after["epoch"]) == (owner, kept["epoch"] + 1)
    until(lambda: apart.drivers() == [after["driver"]["pid"]], "only the new driver runs")


def test_contexts_are_moved_and_servers_drained_and_undrained_by_command(servers: ForkedServers) -> None:
    def told(*words: str) -> Any:
        return json.loads(said(servers, *words, "--json"))

    def state(server: str) -> str:
        return str(next(one["state"] for one in picture(servers, "s1")["servers"] if one["id"] == server))

    before = until(lambda: context_at(servers, "s1", "ctx"), "the context")
    owner, other = before["owner"], next(name for name in servers.urls if name != before["owner"])
    moved = told("switchover", "ctx", "--to", other, "--grace", "1s")
    assert (moved["context"], moved["from"], moved["to"]) == ("ctx", owner, other)
    back = said(servers, "switchover", "ctx", "--to", owner, "--keep-driver")
    assert back.startswith(f"Context ctx moved from {other} to {owner} in ")

    assert told("drain", owner, "--grace", "1s") == {"server": owner, "state": "drained"}
    assert state(owner) == "drained"
    assert until(lambda: context_at(servers, "s1", "ctx"), "the context")["owner"] not in (None, owner)
    with pytest.raises(MoveRefused, match="drain"):
        said(servers, "switchover", "ctx", "--to", owner)

    assert told("undrain", owner) == {"server": owner, "state": "alive"}
    until(lambda: state(owner) == "alive", "the others know")
    assert told("switchover", "ctx", "--to", owner, "--keep-driver")["to"] == owner

"""The cluster as an operator sees it: health of a server, who owns what, and planned moves of contexts."""

from __future__ import annotations

from collections import Counter
from collections.abc import Mapping
from dataclasses import asdict
from datetime import timedelta
from typing import Any

from ha.coordination import ServerInfo
from ha.draining import state_of
from ha.reach import sentence, unreached_by
from jobserver.api.envelopes import Answer, failed, instant, json_answer, ok
from jobserver.api.requests.calls import Call
from jobserver.api.requests.parameters import Flag, Span, Word
from jobserver.model import timeline
from jobserver.service.contexts import ContextView

TO = Word("to", "Server that takes over the context. By default, the most suitable server is chosen.")
GRACE = Span("grace", "Time to wait for running jobs. Unfinished jobs are retried after the move.")
KEEP_DRIVER = Flag("keep-driver", "Keep the running driver, which the new owner adopts.")
KEEP_DRIVERS = Flag("keep-drivers", "Keep the running drivers, which the new owners adopt.")
GONE_FOR = timedelta(days=3)
"""How long a server is listed after it has left: over a weekend."""


async def health(call: Call) -> Answer:
    """GET /healthz: 200, or 500 with one sentence; existing monitors look for exactly these codes.

    A server that serves without some of its parts is well; it names them under `degraded`.
    """
    found = await call.service.vitals.health()
    if found.down is not None:
        return failed(500, found.down)
    if found.degraded:
        return json_answer({"status": "SUCCESS", "degraded": list(found.degraded)})
    return ok()


async def cluster(call: Call) -> Answer:
    """GET /cluster: servers, leader and living contexts, as this server knows them."""
    coordination, contexts = call.service.coordination, await call.service.contexts.living()
    names = {view.record.id: view.record.name for view in contexts}
    owned = Counter(node.server for node in coordination.owners.values())
    servers = [_server(info, owned[name], names) for name, info in sorted(coordination.servers.items())]
    asleep = Counter(view.owner for view in contexts if view.record.asleep)
    servers = [server | {"asleep": asleep[server["id"]]} for server in servers]
    for server in servers:
        missed = unreached_by(server["id"], coordination.servers)
        server["unreachable"] = [{**asdict(one), "text": sentence(server["id"], one)} for one in missed]
    shown = [_context(view) for view in contexts]
    return json_answer(
        {"servers": servers, "leader": coordination.leader, "contexts": shown, "gone": await _gone(call)}
    )


async def _gone(call: Call) -> list[dict[str, Any]]:
    store = call.service.store
    entries = await store.audit.timeline(timeline.OF_SERVERS, call.limits.max_list, store.now() - GONE_FOR)
    return [
        {"id": entry.target, "url": entry.detail["url"], "state": entry.action, "since": instant(entry.at)}
        for entry in timeline.gone(entries, call.service.coordination.servers)
    ]


def _server(info: ServerInfo, owned: int, names: Mapping[str, str]) -> dict[str, Any]:
    """`owned`: how many contexts it owns. `names`: of all living contexts, by id."""
    return {
        "id": info.id,
        "url": info.url,
        "pid": info.pid,
        "state": state_of(info, owned),
        "warm_drivers": info.warm,
        "hot_standbys": len(info.hot),
        "hot_limit": info.hot_limit,
        "contexts": owned,
        "leaving": [names[one] for one in info.leaving if one in names],
        "kept_drivers": [names[one] for one in info.kept if one in names],
    }


def _context(view: ContextView) -> dict[str, Any]:
    context, driver, failover = view.record, view.record.driver, view.record.last_failover
    return {
        "name": context.name,
        "id": context.id,
        "state": context.state.value,
        "asleep": context.asleep,
        "trouble": view.trouble,
        "epoch": view.epoch,
        "owner": view.owner,
        "driver": {"host": driver.host, "pid": driver.pid, "jvm_pid": driver.jvm_pid} if driver else None,
        "standbys": list(view.standbys),
        "last_failover": {
            "at": failover.at.isoformat(),
            "kind": failover.kind,
            "seconds": failover.seconds,
            "steps": dict(failover.steps),
        }
        if failover
        else None,
    }


async def switchover(call: Call) -> Answer:
    """POST /contexts/<name>/switchover: answered when the context runs on the other server."""
    moved = await call.service.switchover.by_name(
        call.name, TO.read(call.query), _grace(call), keep_driver=KEEP_DRIVER.read(call.query)
    )
    shown = {"context": moved.context, "from": moved.source, "to": moved.target}
    return json_answer({**shown, "epoch": moved.epoch, "seconds": moved.seconds})


async def drain(call: Call) -> Answer:
    """POST /cluster/<server>/drain: 202; GET /cluster shows `draining`, then `drained`."""
    keep_drivers = KEEP_DRIVERS.read(call.query)
    await call.service.switchover.drain(call.name, _grace(call), keep_drivers=keep_drivers)
    return json_answer({"server": call.name, "state": "draining"}, 202)


def _grace(call: Call) -> float:
    grace = GRACE.read(call.query)
    return call.limits.default_grace if grace is None else grace


async def undrain(call: Call) -> Answer:
    """POST /cluster/<server>/undrain: the server takes contexts again."""
    await call.service.switchover.undrain(call.name)
    return json_answer({"server": call.name, "state": "alive"})

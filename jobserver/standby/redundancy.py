"""Describes the ways in which a running context has less redundancy than it should. Pure."""

from __future__ import annotations

from collections.abc import Mapping

from ha.coordination import ServerInfo
from ha.placement import driver_location
from jobserver.model import ContextRecord
from jobserver.model.contexts.settings import ContextSettings


def redundancy_warnings(context: ContextRecord, owner: str, servers: Mapping[str, ServerInfo]) -> list[str]:
    """Reports missing replicas, and hot standbys that are all in the zone of the context's driver."""
    if context.adhoc or owner not in servers:
        return []
    standbys = [info for info in servers.values() if info.id != owner and context.id in info.hot]
    warnings = []
    if len(standbys) < (wanted := ContextSettings.stored(context.settings).replicas):
        warnings.append(
            f"context {context.name} has {len(standbys)} of its {wanted} replicas; each needs another server with room "
            "for a hot standby"
        )
    near = driver_location(context.driver.driver_id if context.driver else None, servers[owner], servers)
    zone = dict(servers[owner].pod_zones).get(context.id, near.zone)
    if zone is not None and {dict(info.pod_zones).get(context.id, info.zone) for info in standbys} == {zone}:
        warnings.append(
            f"the driver and all hot standbys of context {context.name} are in zone {zone}; make room for a hot standby in "
            "another zone, or switch the context over"
        )
    return warnings

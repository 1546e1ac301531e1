"""Pure functions that choose the non-default launch specs for which a server keeps a warm driver.

If the owner's machine fails, a context's first standby server needs a new driver. If only the driver fails, the owner needs a new
driver. A warm driver on the first standby server has priority, because the owner can use that driver too.
"""

from __future__ import annotations

from collections.abc import Collection, Iterable, Mapping
from dataclasses import dataclass
from enum import IntEnum

from ha.coordination import OwnerNode, ServerInfo
from ha.placement import standby_rank
from jobserver.model import ContextRecord, ContextState
from jobserver.model.contexts.launch_spec import LaunchSpec
from jobserver.model.contexts.settings import ContextSettings


class Role(IntEnum):
    """Why a server may need a driver for a context. Lower values have priority."""

    FAILING_OVER = 0
    FIRST_STANDBY = 1
    OWNER = 2


@dataclass(frozen=True, slots=True)
class Configuration:
    """A driver configuration: a launch spec, and the contexts that could use a warm driver with that spec, oldest first."""

    spec: LaunchSpec
    contexts: tuple[ContextRecord, ...]


@dataclass(frozen=True, slots=True)
class PlacementView:
    """The cluster as seen by the server `me`. `served` holds the IDs of the contexts for which `me` already has a warm driver."""

    me: str
    servers: Mapping[str, ServerInfo]
    owners: Mapping[str, OwnerNode]
    served: Collection[str] = ()

    def role(self, context: ContextRecord) -> Role | None:
        """Returns why this server should keep a warm driver for the context, or None if it should not.

        While the context is failing over, this server keeps a warm driver only if it already has one.
        """
        owner = self.owners.get(context.id)
        if owner is None or context.state is not ContextState.RUNNING:
            return Role.FAILING_OVER if context.id in self.served else None
        if owner.server == self.me:
            return Role.OWNER
        first = standby_rank(context.id, self.servers, self.me, but=owner.server) == 0
        return Role.FIRST_STANDBY if first else None


def mode_of(context: ContextRecord, default: str) -> str:
    """The context's standby mode: hot if it has replicas, or else its setting `standby`, or else `default`."""
    settings = ContextSettings.stored(context.settings)
    return "hot" if settings.replicas else settings.standby or default


def wants_warm_driver(context: ContextRecord, spec: LaunchSpec, default_mode: str) -> bool:
    """Whether a warm driver should be kept for this context's launch spec.

    Ad-hoc contexts get none because they are short-lived, and sleeping contexts get none because sleep should free memory. On a
    Spark cluster, a warm driver reserves as many executors as the context, so the context must opt in with `standby: warm`.
    """
    if context.adhoc or context.asleep:
        return False
    is_local = dict(spec.spark_conf).get("spark.master", "local").partition("[")[0] == "local"
    return mode_of(context, default_mode if is_local else "cold") == "warm"


def ranked(contexts: Iterable[tuple[ContextRecord, LaunchSpec]], view: PlacementView) -> list[Configuration]:
    """Returns the driver configurations for which this server should keep a warm driver, ordered by `Role` priority.

    Ties go to the configuration with the oldest context, so that short-lived contexts do not keep displacing warm drivers.
    """
    groups: dict[LaunchSpec, list[ContextRecord]] = {}
    for context, spec in sorted(contexts, key=lambda pair: (pair[0].started_at, pair[0].id)):
        groups.setdefault(spec, []).append(context)
    roles = {
        spec: min(found)
        for spec, group in groups.items()
        if (found := [role for role in map(view.role, group) if role is not None])
    }
    return [Configuration(spec, tuple(groups[spec])) for spec in sorted(roles, key=roles.__getitem__)]

"""The rules for changing the settings of an existing context. Pure."""

from __future__ import annotations

import hashlib
import json
from collections.abc import Mapping
from typing import Any, Final

from jobserver.model.contexts.default_master import MASTER, without_default_master
from jobserver.model.contexts.keys import flatten, leaves, without
from jobserver.model.contexts.launch_spec import heap_bytes
from jobserver.model.contexts.settings import (
    FORMAT,
    HEAP,
    PROXY_USER,
    REPLICAS,
    RESTORE_FROM,
    SETTINGS,
    ContextSettings,
    for_storage,
    names_of,
    needs_format,
    outdated_keys,
)
from jobserver.model.errors import BadRequest

Settings = Mapping[str, Any]

_OF_SERVERS: Final = frozenset(
    SETTINGS[name].key for name in ("max_jobs", "standby", "idle_timeout", "sleep_anyway", "stop_on_error")
)
"""The settings that servers apply. A driver applies all others, including those that only jobs read."""
START_ASLEEP: Final = SETTINGS["start_asleep"].key
_WAREHOUSE: Final = "spark.sql.warehouse.dir"
_CATALOG: Final = "spark.sql.catalogImplementation"


def changed(stored: Settings, changes: Settings, defaults: Settings) -> dict[str, Any]:
    """Returns the settings to store after `changes`, which has dotted keys. Raises BadRequest or ContextInitFailed.

    None unsets a key, which restores its entry in `defaults`. A change replaces all aliases of its key.
    """
    _check_format(stored, changes)
    if names_of(MASTER) in map(names_of, [*changes, *flatten(changes)]):
        stored = without_default_master(stored)
    unset = {names_of(key) for key, value in changes.items() if value is None}
    removed = {key for key, _ in leaves(stored) if names_of(key) in unset}
    kept = without(stored, lambda key: key in removed)
    restored = {key: value for key, value in leaves(defaults) if names_of(key) in unset}
    given = dict(leaves(changes))
    settings = for_storage(kept | restored, given)
    before, after = _fixed(stored), _fixed(settings)
    for name in before:
        if before[name] != after[name]:
            raise BadRequest(f"{name} cannot be changed in an existing context; create a new context instead")
    requested, heap = ContextSettings.parse(given).heap, ContextSettings.stored(settings).heap
    if requested and heap and heap_bytes(requested) != heap_bytes(heap):
        raise BadRequest(f"-Xmx in the driver's Java options overrides {HEAP}; change those options too")
    return settings


def not_set(stored: Settings, changes: Settings) -> list[str]:
    """Returns the keys that `changes` unsets although the context does not have them."""
    known = {names_of(key) for key, _ in leaves(stored)}
    return [key for key, value in changes.items() if value is None and names_of(key) not in known]


def needs_new_driver(before: Settings, after: Settings) -> bool:
    """Whether a driver that was given the settings `before` cannot serve a context that has the settings `after`."""
    return _of_driver(before) != _of_driver(after)


def driver_digest(settings: Settings) -> str:
    """A hash that is equal for two sets of settings exactly if `needs_new_driver` is false for them."""
    return hashlib.sha256(json.dumps(_of_driver(settings), sort_keys=True).encode()).hexdigest()


def _of_driver(settings: Settings) -> dict[str, str | bool]:
    """The settings that a driver applies. Its commit rules depend on whether there are replicas, but not on their number."""
    flat = flatten(settings)
    applied: dict[str, str | bool] = {key: value for key, value in flat.items() if key not in _OF_SERVERS}
    applied[FORMAT] = FORMAT in flat and any(map(needs_format, flat))
    if REPLICAS not in outdated_keys(flat):
        applied[REPLICAS] = REPLICAS in flat and ContextSettings.stored(settings).replicas > 0
    return applied


def digest(settings: Settings) -> str:
    """A hash that identifies the values of the settings, regardless of their order and nesting."""
    return hashlib.sha256(json.dumps(flatten(settings), sort_keys=True).encode()).hexdigest()


def _fixed(settings: Settings) -> dict[str, object]:
    """The settings that apply only at creation, or that determine who owns the context's files and where its tables are."""
    parsed = ContextSettings.stored(settings)
    return {
        PROXY_USER: parsed.proxy_user,
        RESTORE_FROM: parsed.restore_from,
        START_ASLEEP: parsed.start_asleep,
        _WAREHOUSE: parsed.spark.get(_WAREHOUSE),
        "Hive support": parsed.spark.get(_CATALOG, "hive" if parsed.has_hive else None),
    }


def _check_format(stored: Settings, changes: Settings) -> None:
    """Raises BadRequest if storing the settings again would silently activate a setting that an earlier release ignored."""
    if FORMAT in changes:
        raise BadRequest(f"{FORMAT} is set by the server; remove it")
    replaced = set(map(names_of, changes))
    if outdated := [key for key in outdated_keys(flatten(stored)) if names_of(key) not in replaced]:
        raise BadRequest(
            "the release that created this context ignored these settings or applied them differently: "
            f"{', '.join(outdated)}; set or unset each of them in the same request"
        )

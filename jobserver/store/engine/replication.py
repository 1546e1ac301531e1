"""Finds asynchronous replication, and settings that defeat synchronous replication. They only cause warnings."""

from __future__ import annotations

from collections.abc import Mapping
from typing import Final

from sqlalchemy import Connection

LONGEST_TIMEOUT: Final = 2**32 - 1
"""MySQL's documented maximum for the semi-synchronous timeout, in milliseconds. It is about 50 days."""
_MYSQL_FACTS: Final = (
    "SHOW GLOBAL VARIABLES WHERE LEFT(Variable_name, 13) = 'rpl_semi_sync'"
    " OR Variable_name IN ('log_bin', 'group_replication_group_name')"
)
_POSTGRES_FACTS: Final = (
    "SELECT name, setting FROM pg_settings WHERE starts_with(name, 'synchronous')"
    " UNION SELECT 'standby', '' FROM pg_stat_replication"
    " UNION SELECT 'standby', '' FROM pg_replication_slots WHERE slot_type = 'physical'"
)


def warnings(connection: Connection) -> list[str]:
    """Returns a message for each setting with which a promotion could lose a write that clients have seen."""
    if connection.dialect.name == "sqlite":
        return []
    query = _POSTGRES_FACTS if connection.dialect.name == "postgresql" else _MYSQL_FACTS
    facts = {row[0]: str(row[1]) for row in connection.exec_driver_sql(query)}
    if (cause := _asynchronous(facts)) is not None:
        return [
            f"The database {cause}, so any replica is asynchronous. Promoting one could lose accepted jobs and undo"
            " recent operations. Enable synchronous replication, or promote a replica only when it has every transaction."
        ]
    return [
        f"The database has {name} = {facts[name]}, so promoting a replica could lose writes that clients have seen."
        f" Set it to {value}."
        for name, value in _corrections(facts).items()
    ]


def _asynchronous(facts: Mapping[str, str]) -> str | None:
    """MySQL shows its replicas only to privileged users, so its binary log counts as a sign of them."""
    if "standby" in facts and not facts["synchronous_standby_names"]:
        return "has a standby, but synchronous_standby_names is empty"
    waits = "ON" in (facts.get("rpl_semi_sync_master_enabled"), facts.get("rpl_semi_sync_source_enabled"))
    if facts.get("log_bin") == "ON" and not waits and not facts.get("group_replication_group_name"):
        return "has a binary log, but no semi-synchronous replication"
    return None


def _corrections(facts: Mapping[str, str]) -> dict[str, str]:
    wanted = {}
    if facts.get("synchronous_standby_names") and facts["synchronous_commit"] != "remote_apply":
        wanted["synchronous_commit"] = "on"
    for prefix, replica in (("rpl_semi_sync_master", "slave"), ("rpl_semi_sync_source", "replica")):
        if facts.get(f"{prefix}_enabled") == "ON":
            wanted |= {f"{prefix}_wait_point": "AFTER_SYNC", f"{prefix}_wait_no_{replica}": "ON"}
            if int(facts[f"{prefix}_timeout"]) < LONGEST_TIMEOUT:
                wanted[f"{prefix}_timeout"] = str(LONGEST_TIMEOUT)
    return {name: value for name, value in wanted.items() if facts.get(name, value) != value}

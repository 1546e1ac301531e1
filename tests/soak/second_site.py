"""Restores a backup to an empty site, and compares its data with what the clients saw before the backup began."""

from __future__ import annotations

import shutil
from collections.abc import Mapping, Sequence
from dataclasses import replace
from pathlib import Path
from typing import Any

from checkpoint.base import newest_good
from checkpoint.epoch import list_manifests
from jobserver.cli.drill import reached
from jobserver.daemon import from_settings
from jobserver.drills import evidence
from jobserver.drills.context import Context
from jobserver.drills.stream_workload import Stream
from jobserver.local.layout import Layout
from jobserver.local.ports import free_row
from jobserver.local.up import LocalCluster, Plan
from jobserver.model.drills import Check
from jobserver.settings import load
from jobserver.settings.cluster_secret import cluster_keys
from tests import mariadb
from tests.soak import commands, rows
from tests.soak.backups import Backup, Backups
from tests.soak.clients import Clients, run


def restore(backups: Backups, first: Layout, directory: Path, settings: Mapping[str, Any]) -> list[Check]:
    """Restores the newest backup. The site `first` must be stopped, and only its current secret is used."""
    site, backup, contexts = Layout(directory), backups.created[-1], backups.contexts
    store = first.root / "checkpoints"
    store.rename(store.with_suffix(".lost"))  # a path that still leads there must fail
    directory.mkdir()
    shutil.copy(first.secret, site.secret)
    streamed: dict[str, int] = {}

    def fill(_database_url: str) -> None:
        config = site.settings_file("s1")
        ids = commands.backup(config, "restore", backups.target, "--backup", backup.id)["contexts"]
        streamed.update({name: _streamed_rows(config, one) for name, one in ids.items()})

    without_standbys = {**settings, "ha": {**settings["ha"], "hot_limit": 0}, "retention": {}}
    plan = Plan(directory, 2, free_row(2), without_standbys, mysql=True)
    with LocalCluster(plan, prepare_database=fill) as local:
        cluster = reached([local.url("s1")], contexts[0].cluster.patience)
        states = dict(mariadb.of_server(local.database).run("SELECT id, state FROM jobserver.jobs"))
        return [
            replace(check, name=f"restored {name}: {check.name}")
            for clients in contexts
            for name in [clients.context.name]
            for check in _compare(clients, Context(cluster, name), backup, states, streamed[name])
        ]


def _streamed_rows(config: Path, context_id: str) -> int:
    """Reads the manifest before any server starts, because the restarted stream would generate lost rows again."""
    settings = load(config)
    files = from_settings.checkpoint_files(settings)
    base = newest_good(files, context_id, list_manifests(files, context_id), cluster_keys(settings))
    return base.objects["drill_events"].rows or 0


def _compare(
    clients: Clients, context: Context, backup: Backup, states: Mapping[str, str], streamed: int
) -> Sequence[Check]:
    history = rows.as_of(clients.history, backup.began, backup.ended)
    context.updates = [one for one in history if one.kind == "update"]
    stored = run(context, "read_tables")
    return [
        rows.restored_jobs(history, backup.began, states),
        rows.appends([one for one in history if one.kind == rows.APPEND], stored["appended"]),
        rows.view(stored["view"], stored["definition"], stored["appended"]),
        rows.restored_runs(backup.runs & clients.run_ids, stored["scheduled"]),
        *evidence.of_data(context, history),
        rows.restored_stream(history, streamed),
        *Stream(context, clients.stream.job_id).check(history),
    ]

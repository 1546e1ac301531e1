"""Restores a backup to an empty site, and compares its data with what the clients saw before the backup began."""

from __future__ import annotations

from collections.abc import Iterator, Mapping, Sequence
from dataclasses import replace

from checkpoint.base import newest_good
from checkpoint.domains import domain_secret
from checkpoint.epoch import list_manifests
from jobserver.daemon import from_settings
from jobserver.drills import evidence
from jobserver.drills.context import Context
from jobserver.drills.stream_workload import Stream
from jobserver.model.drills import CONTEXT, Check
from jobserver.settings import load
from jobserver.settings.cluster_secret import cluster_keys
from tests import mariadb
from tests.soak import rows
from tests.soak.backups import Backup, Backups
from tests.soak.clients import Clients, run
from tests.soak.site import SETTINGS, Site
from tests.soak.story.team import Team


def restore(backups: Backups, team: Team) -> Iterator[Check]:
    """Restores the newest backup. The first site must be stopped, and only its current secret is used."""
    first, backup = backups.site, backups.created[-1]
    # A path that still leads to the first store must fail.
    first.hadoop.webhdfs("PUT", first.hdfs_store, f"op=RENAME&destination={first.hdfs_store}.lost")
    streamed: dict[str, dict[str, int]] = {}

    def fill(_database_url: str) -> None:
        site.hand_over()
        ids = site.backup("restore", backups.target, "--backup", backup.id)["contexts"]
        for one in backups.contexts:
            streamed[one.context.name] = _stored_rows(site, one.team, ids[one.context.name])

    without_standbys = {"ha": {**SETTINGS["ha"], "hot_limit": 0}, "retention": {}}
    site = Site(first.users, first.hadoop, "restored", without_standbys, prepare_database=fill)
    site.write_secret(first.layout.secret.read_text())
    with site:
        states = dict(mariadb.of_server(site.database).run("SELECT id, state FROM jobserver.jobs"))
        for clients in backups.contexts:
            context = Context(site.client(team=clients.team), clients.context.name)
            for check in _compare(clients, context, backup, states, streamed[context.name]["drill_events"]):
                yield replace(check, name=f"restored {context.name}: {check.name}")
        team.connect(site, "s1")
        yield from (
            replace(check, name=f"restored {check.name}")
            for check in team.check_restored(streamed[CONTEXT]["requests"])
        )


def _stored_rows(site: Site, domain: str, context_id: str) -> dict[str, int]:
    """Reads the manifest before any server starts, because the restarted stream would generate lost rows again."""
    settings = load(site.layout.settings_file("s1"))
    files, keys = (
        from_settings.checkpoint_files(settings, domain),
        domain_secret(cluster_keys(settings), domain),
    )
    base = newest_good(files, context_id, list_manifests(files, context_id), keys)
    return {name: one.rows or 0 for name, one in base.objects.items()}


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

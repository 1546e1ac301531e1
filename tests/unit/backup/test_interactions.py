"""Backups and restores in combination with deletions, repairs, teams and stores that are already in use."""

from __future__ import annotations

from dataclasses import replace

import pytest

from checkpoint import layout, spark_files
from checkpoint.cleanup import removal
from checkpoint.contents import Changes
from checkpoint.copies import incarnations, repair
from checkpoint.copies.transplant import Source
from checkpoint.files import digest_of
from checkpoint.manifest import Progress
from jobserver.backup import creation
from jobserver.backup.repository import Repository
from jobserver.backup.restoration import Restoration
from jobserver.backup.targets import open_target
from jobserver.driver.catalog.state_store import StateStore
from jobserver.driver.tables.write_options import WriteOptions
from jobserver.model import ContextState
from jobserver.model.access.grants import Kind, Ownership
from jobserver.model.access.tokens import TokenRecord, token_bytes
from jobserver.model.errors import BackupFailed
from jobserver.settings import Settings
from jobserver.store import snapshots
from jobserver.store.ownership import OwnershipRow
from tests.contract.metadata.store_records import T0, a_context, end
from tests.fakes.files import transplant
from tests.fakes.segments import CONTEXT, SECRET, Table
from tests.unit.backup import test_backups
from tests.unit.backup.test_backups import ROWS, a_segment, exported, with_table

old, new, target = test_backups.old, test_backups.new, test_backups.target


def test_a_checkpoint_that_is_kept_during_the_backup_is_restored(old, new, target, monkeypatch):
    take = snapshots.Snapshots.take

    def delete_and_take(self, export_to=None):
        if export_to is not None:
            removal.keep(old.files, CONTEXT)
            for state in (ContextState.STOPPING, ContextState.FINISHED):
                old.run(end(old.store, old.fence, state))
        return take(self, export_to)

    monkeypatch.setattr(snapshots.Snapshots, "take", delete_and_take)
    assert not old.back_up(target).problems
    new.restore(target)
    assert Table(new.files, 2).rows() == ROWS


def test_restored_offsets_include_each_batch_whose_version_a_table_has(old, new, target, monkeypatch):
    positions, folder, batches = spark_files.positions, f"{CONTEXT}/streaming/copy", [1]
    for name in ("metadata", "offsets/0"):
        old.files.write_new(f"{folder}/{name}", b"0")

    def write_after_the_listing(listing):
        if batches:
            for name in ("commits/0", "offsets/1"):
                old.files.write_new(f"{folder}/{name}", b"0")
            old.table.append([7], options=WriteOptions("copy", batches.pop()))
        return positions(listing)

    monkeypatch.setattr(spark_files, "positions", write_after_the_listing)
    assert not old.back_up(target).problems
    restored = new.restore(target).contexts["ctx"]
    assert Table(new.files, 2, context_id=restored).record.table.transactions == (("copy", 1),)
    assert new.files.names(f"{restored}/streaming/copy/offsets") == ["0", "1"]


def test_an_empty_database_does_not_replace_the_backups_that_it_waits_for(old, new, target):
    good = old.back_up(target)
    with pytest.raises(BackupFailed, match="the database has no contexts"):
        new.back_up(target)
    assert Repository(target).ids() == [good.id]


def test_a_damaged_backup_does_not_stop_the_cluster_whose_store_it_would_reuse(old, new, target):
    target.remove(old.back_up(target).files[a_segment(old)].blob)
    before = dict(old.files.content)
    with pytest.raises(BackupFailed, match="Nothing was restored"):
        new.restore(target, files=old.files, reuse_store=True)
    assert incarnations.recorded(old.files) == []
    assert old.files.content == before


@pytest.mark.parametrize("survived", [True, False])
def test_tokens_are_restored_unless_the_original_store_has_survived(old, new, target, survived):
    token = TokenRecord("a" * 64, "ci", "ann", ("jobs",), T0, T0)
    old.files.write_new(path := f"{layout.TOKENS}/{token.id}", token_bytes(token, SECRET))
    old.back_up(target)
    old.files.remove(path)
    Table(files := old.files if survived else new.files, context_id="later")
    new.restore(target, files=files, reuse_store=True)
    assert files.names(layout.TOKENS) == ([] if survived else [token.id])


def test_an_upload_after_the_backup_does_not_become_open_to_all_teams(old, new, target):
    old.run(old.store.ownership.replace(Kind.DATA, "slow.dat", None, OwnershipRow(Ownership("risk"), 0, "v")))
    old.files.write_new("data/open.dat", b"rows")
    old.back_up(target)
    for name in ("slow.dat", "later.dat"):
        old.files.write_new(f"data/{name}", b"rows")
    new.restore(target, files=old.files, reuse_store=True)
    rows = new.run(new.store.ownership.find(Kind.DATA, old.files.names("data")))
    teams = {name: row.ownership.team for name, row in rows.items()}
    assert teams == {"slow.dat": "risk", "later.dat": "(unassigned)"}


def test_a_loss_that_the_operator_has_accepted_is_not_damage(old, new, target):
    with_table(old)
    folder = f"{CONTEXT}/cells/catalog"
    old.files.remove(f"{folder}/{old.files.names(folder)[0]}")
    [fault] = repair.inspect(old.files, CONTEXT, SECRET).faults
    repair.abandon_state(old.files, CONTEXT, fault)
    assert old.back_up(target).problems == []
    new.restore(target)
    new.take_over()
    saved, _ = StateStore(new.table.journal, "catalog", strict=True).load()
    assert [one.name for one in saved.lost] == ["default.sales"]


def test_the_files_of_a_table_that_a_driver_has_moved_aside_are_restored(old, new, target):
    path = "warehouse/tables-left-0a1b2c3d/sales/part-0"
    old.files.write_new(f"{CONTEXT}/{path}", b"rows")
    old.back_up(target)
    assert new.files.read(f"{new.restore(target).contexts['ctx']}/{path}") == b"rows"
    transplant(old.files, Source(CONTEXT), "copy", SECRET)
    assert old.files.read(f"copy/{path}") == b"rows"


def test_a_damaged_plain_copy_does_not_replace_the_code_of_a_live_cluster(old, new, tmp_path):
    new.start()
    old.files.content[path := f"binaries/{old.files.names('binaries')[0]}"] = b"co"
    with pytest.raises(BackupFailed, match=path):
        Restoration(new.site(), exported(old, tmp_path / "export")).context("ctx", "copy")
    assert new.files.read(path) == b"code"


def test_a_pending_copy_of_an_earlier_manifest_does_not_get_the_newest_one(old, new, target):
    removal.keep(old.files, CONTEXT)
    old.run(end(old.store, old.fence))
    settings = {"restore-from": f"{CONTEXT}/{layout.pair(1, 1)}"}
    old.run(old.store.create_context(replace(a_context("copy", "copy"), settings=settings)))
    old.back_up(target)
    assert new.run(new.store.context(new.restore(target).contexts["copy"])).settings == settings


def test_servers_are_also_disconnected_after_the_new_incarnation_is_visible(old, new, target, monkeypatch):
    visible = []
    monkeypatch.setattr(
        snapshots, "_disconnect_servers", lambda _: visible.append(bool(new.store.snapshots.contexts()))
    )
    old.back_up(target)
    new.restore(target)
    assert visible == [False, True]


@pytest.mark.parametrize("text", ["", "file://", "file://mnt{}"])
def test_a_target_is_never_taken_for_another_directory(text, tmp_path):
    with pytest.raises(BackupFailed, match="does not name a local directory"):
        open_target(Settings(), text.format(tmp_path), create=True)


def test_the_log_of_a_file_sink_lists_the_restored_files(old, new, target):
    table = f"{layout.TABLES}/sunk"
    old.files.write_new(
        f"{CONTEXT}/{table}/_spark_metadata/0", f'v1\n{{"path":"file:///js/{CONTEXT}/{table}/part"}}'.encode()
    )
    old.back_up(target)
    folder = f"{new.restore(target).contexts['ctx']}/{table}"
    assert (
        new.files.read(f"{folder}/_spark_metadata/0").decode()
        == f'v1\n{{"path":"{new.files.url(folder)}/part"}}'
    )


def test_damage_in_an_ended_context_names_the_remedy(old, target):
    old.files.remove(a_segment(old))
    assert creation.create(old.site(), Repository(target))[1] == []
    old.run(end(old.store, old.fence, ContextState.ERROR))
    [warning] = creation.create(old.site(), Repository(target))[1]
    assert f"jobserver checkpoint prune {CONTEXT} --yes" in warning


def test_a_token_with_an_unknown_secret_is_left_out_with_a_warning(old, new, target):
    token = TokenRecord("a" * 64, "ci", "ann", ("jobs",), T0, T0)
    old.files.write_new(f"{layout.TOKENS}/{token.id}", token_bytes(token, b"removed"))
    old.back_up(target)
    [warning] = new.restore(target).warnings
    assert token.id in warning
    assert new.files.names(layout.TOKENS) == []


def test_a_large_progress_value_is_checked_and_copied_again_after_its_repair(old, target):
    path = old.table.journal.next_progress_path("feed", 1)
    old.files.write_new(f"{CONTEXT}/{path}", b"gone")
    old.table.journal.commit(Changes(progress={"feed": Progress(1, None, path, 4, digest_of(b"good"))}))
    [problem] = old.back_up(target).problems
    assert path in problem
    old.files.replace(f"{CONTEXT}/{path}", b"good")
    assert old.back_up(target).problems == []

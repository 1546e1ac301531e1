"""The history of tables: what enters it, what comes back from it, and when its files are deleted."""

import time
from contextlib import contextmanager
from dataclasses import replace

import pytest

from checkpoint import history
from checkpoint.appends import StreamBatch, segment_of
from checkpoint.base import Base
from checkpoint.catalog import verify
from checkpoint.cleanup import holds
from checkpoint.cleanup.holds import holding
from checkpoint.cleanup.sweep_rules import partly_used
from checkpoint.contents import Keep
from checkpoint.copies.context_files import ContextFiles
from checkpoint.copies.transplant import Source
from checkpoint.data import needed_names
from checkpoint.errors import StoreUnavailable
from checkpoint.history import MAX_VERSIONS, number_of
from checkpoint.records import DataSegment, Kind, NamedObject, TableDetails
from jobserver.driver.objects.undo import Undo
from jobserver.driver.storage import cleanup
from jobserver.driver.tables.commits import WriteRefused
from jobserver.driver.tables.former_columns import current_names
from jobserver.driver.tables.tables import Alteration, IfExists
from jobserver.model import AttemptRef
from jobserver.model.sql.history_statements import HistoryStatement, Verb, is_about_history, parse
from tests.fakes.files import MemoryFiles, transplant
from tests.fakes.segments import CONTEXT, SECRET, Frame, Table, schema_of
from tests.fakes.views import TableWithViews


def undo_of(table, erase_computed):
    parts = table.parts
    return Undo(
        parts.registry, parts.commits, parts.turns, parts.tables, parts.derived, table.journal, erase_computed
    )


class Undoable(Table):
    def __init__(self, *arguments, **options):
        super().__init__(*arguments, **options)
        self.journal.undo_period = 3600
        self.undo = undo_of(self, lambda names, readers: [])

    def causes(self, name="events"):
        return [each.operation for each in self.undo.history(name)]

    def drop(self):
        self.registry.remove(self.name, free=True, keep=Keep.DATAFRAMES)

    def restore_last(self):
        self.undo.restore(self.name, number_of(self.undo.history(self.name)[0].version))

    def folders(self):
        return len(self.files.names(f"{CONTEXT}/objects/events"))


@pytest.fixture
def table(monkeypatch):
    monkeypatch.setattr(cleanup, "MIN_DROPPED_BYTES", 0)
    table = Undoable(MemoryFiles())
    table.update([1])
    return table


def test_a_drop_and_its_history_share_a_manifest_that_old_releases_read(table):
    before = len(list(table.journal.manifests()))
    table.drop()
    assert len(list(table.journal.manifests())) == before + 1
    manifests = [data for path, data in table.files.content.items() if "/manifest/" in path]
    assert {data[:11] for data in manifests} == {b'{"format":3'}
    table.journal.purge(set)
    successor = Undoable(table.files, 2)
    successor.undo.undrop("EVENTS")
    assert (successor.rows(), Undoable(table.files, 3).causes()) == ([1], [])


def test_a_restore_starts_a_lineage_keeps_batch_numbers_and_can_be_undone(table):
    old = table.record
    table.append([2], replace=True)
    table.append([3], batch=StreamBatch("s", "q", 0))
    read = table.record
    table.restore_last()
    assert table.record.lineage_id not in (old.lineage_id, read.lineage_id)
    with pytest.raises(WriteRefused, match="would be lost"):
        table.parts.commits.check_unchanged(table.record, [read.version])
    table.append([4], batch=StreamBatch("s", "q", 1))
    assert (table.rows(), table.causes()) == ([1, 4], ["RESTORE", "OVERWRITE"])
    assert not list(table.journal.manifests())[-1].history
    table.restore_last()
    assert table.rows() == [2, 3]


def test_a_jobs_update_enters_the_history_only_for_a_table(table):
    table.update([2])
    assert table.causes() == []
    rows = Frame([3])
    table.parts.tables.create(
        "events", rows, rows.schema, TableDetails("default", "{}", "job"), IfExists.REPLACE
    )
    table.update([4])
    table.restore_last()
    assert (table.rows(), table.record.is_table) == ([3], True)


def test_a_rename_takes_the_history_along_but_leaves_a_dropped_table(table):
    table.drop()
    table.update([2])
    table.append([3], replace=True)
    with pytest.raises(WriteRefused, match="already exists"):
        table.undo.undrop("events")
    table.parts.tables.rename("events", "other", "default")
    table.sweep()
    table = Undoable(table.files, 2)
    table.undo.undrop("events")
    assert table.rows() == [1]
    table.name = "other"
    table.restore_last()
    assert table.rows() == [2]


@pytest.mark.parametrize(("space", "kept"), [(history.MIN_SPACE, MAX_VERSIONS), (0, 2)])
def test_the_history_of_a_table_is_bounded(table, monkeypatch, space, kept):
    monkeypatch.setattr(history, "MIN_SPACE", space)
    for _ in range(MAX_VERSIONS + 2):
        table.append([2], replace=True)
    table.journal.purge(set)
    assert (len(table.causes()), table.folders()) == (kept, kept + 1)


@pytest.mark.parametrize(("entries", "kept"), [(0, 1), (2.5, 3)])
def test_no_table_evicts_the_newest_version_of_another(table, monkeypatch, entries, kept):
    table.drop()
    table.name = "changed"
    table.update([1])
    table.append([2], replace=True)
    monkeypatch.setattr(history, "MAX_MANIFEST_BYTES", entries * len(table.journal.history()[-1].line))
    table.name = "busy"
    table.update([1])
    for _ in range(5):
        table.append([2], replace=True)
    assert (table.causes(), table.causes("changed")) == (["DROP"], ["OVERWRITE"])
    assert len(table.causes("busy")) == kept


def test_the_table_with_the_largest_entries_loses_its_older_versions_first(table, monkeypatch):
    for _ in range(3):
        table.append([2], replace=True)
    monkeypatch.setattr(
        history, "MAX_MANIFEST_BYTES", sum(len(each.line) for each in table.journal.history())
    )
    table.name = "large"
    table.update([1])
    for _ in range(2):
        for _ in range(40):
            table.append([2])
        table.append([3], replace=True)
    assert (len(table.causes()), len(table.causes("large"))) == (3, 1)


@pytest.mark.parametrize(("period", "kept"), [(3600, 2), (0, 0)])
def test_versions_that_the_history_gives_up_are_freed_without_further_commits(
    table, monkeypatch, period, kept
):
    monkeypatch.setattr(history, "MIN_SPACE", 0)
    table.journal.undo_period = period
    for _ in range(6):
        table.append([2], replace=True)
    table.parts.cleanup.catch_up()
    assert (len(table.causes()), table.folders(), table.rows()) == (kept, kept + 1, [2])


def test_a_vacuum_and_a_purge_report_computed_rows_that_are_still_in_use(table):
    undo = undo_of(table, lambda names, readers: [f"{names} are in use"])
    assert undo.vacuum("events") == undo.purge("events") == ["['events'] are in use"]


@pytest.mark.parametrize("cause", ["expired", "full"])
def test_files_are_freed_when_the_period_ends_or_the_store_is_full(table, cause):
    table.drop()
    table.journal.folder.note_failure(StoreUnavailable("timeout"))
    table.sweep()
    assert table.folders() == 1
    if cause == "expired":
        table.journal.undo_period = 0
    else:
        table.journal.folder.note_failure(OSError(f"{CONTEXT}/objects/x: No space left on device"))
    table.sweep()
    assert (table.folders(), table.journal.history()) == (0, ())


def test_a_vacuum_during_a_backup_says_so_and_completes_later(table):
    table.append([2], replace=True)
    with holding(table.files, "backup"):
        assert (table.undo.vacuum("events"), table.folders()) == (["a backup is running"], 2)
    table.parts.cleanup.catch_up()
    assert (table.folders(), list(verify(table.files, CONTEXT, SECRET))) == (1, [])
    assert (table.undo.purge("events"), table.folders(), table.causes()) == ([], 0, [])


def test_a_version_with_a_lost_file_is_not_restored(table):
    path = table.record.path
    table.append([2], replace=True)
    table.files.remove(f"{CONTEXT}/{path}")
    with pytest.raises(WriteRefused, match="missing"):
        table.restore_last()
    assert table.rows() == [2]


def test_a_copy_of_a_context_has_no_history(table):
    table.append([2], replace=True)
    transplant(table.files, Source(CONTEXT), "copy", SECRET)
    copy = Undoable(table.files, 2, context_id="copy")
    assert (copy.rows(), copy.causes()) == ([2], [])


@pytest.mark.parametrize(("reader", "needed"), [("#new", [{"a"}]), ("#unknown", []), ("", [])])
def test_a_folder_loses_files_only_if_the_files_of_all_its_readers_are_known(table, reader, needed):
    segment = DataSegment(table.record.version, 1, 1, 1, "", "sha 1 a\n", "new")
    record = NamedObject("t", Kind.DATAFRAME, "", "", "", segments=(segment,))
    found = partly_used([record], {segment.id + reader}).values()
    assert [needed_names(table.files, CONTEXT, revisions) for revisions in found] == needed
    assert not partly_used([record, table.record], ())


def test_backups_omit_a_replaced_file_and_a_regular_cleanup_deletes_it():
    table = Table(MemoryFiles(), full_every=1)
    table.update([1])
    record, folder = table.record, f"{CONTEXT}/{table.record.path}"
    table.files.write_new(f"{folder}/part-1", b"deleted rows")
    segment = replace(segment_of(record.version, record.files, 1), revision="new")
    table.parts.commits.publish(record, [segment], (), extends=False)
    copied = ContextFiles(table.files, CONTEXT).data(Base(None, table.journal.objects()))
    assert list(copied) == [f"{record.path}/part-0"]
    table.sweep()
    assert table.files.names(folder) == ["part-0", "part-1"], "an older manifest needs the whole folder"
    table.append([2])
    table.sweep()
    assert (table.files.names(folder), table.rows()) == (["part-0"], [1, 2])


def test_statements_are_told_from_descriptions_of_a_table_named_history():
    assert not any(
        map(is_about_history, ["desc history", "desc history;", "describe history.t", "desc history as json"])
    )
    assert parse("/* x */ DESC HISTORY s.`T` LIMIT 2;") == HistoryStatement(Verb.DESCRIBE, ("s", "t"), 2)


def test_a_stream_fills_a_renamed_column_again_when_its_drop_is_undone(table):
    def alter(renamed, **types):
        rows = Frame([1], schema_of(**types))
        table.parts.tables.alter("events", lambda _, old: Alteration(rows.schema, old.table, rows, renamed))

    alter({"at": "time"}, time="timestamp", n="long")
    alter({}, n="long")
    table.restore_last()
    assert current_names(table.record, ["at", "n"]) == ["time", "n"]


@pytest.mark.parametrize(
    "description", ['{"checks":[{"condition":"n > 0","name":"c"}]}', '{"notNull":[["n"]]}']
)
def test_an_update_cannot_evade_the_constraints_that_an_undrop_brings_back(table, description):
    details = TableDetails("default", description)  # those of a streaming table have no creator
    table.parts.tables.alter("events", lambda _, old: Alteration(old.schema, details, None, {}))
    table.drop()
    table.undo.undrop("events")
    version = table.record.version
    with pytest.raises(WriteRefused, match="constraints"):
        table.update([-1])
    assert table.record.version == version


def test_a_repeated_vacuum_still_reports_a_reader_of_files_under_a_former_name(table):
    reader = AttemptRef("reader", 1)
    table.registry.hold(table.record.version, reader)
    table.parts.tables.rename("events", "other", "default")
    table.name = "other"
    table.append([2], replace=True)
    for _ in range(2):
        assert (len(table.undo.vacuum("other")), table.folders()) == (1, 1)
    table.registry.released_by(reader)
    assert (table.undo.vacuum("other"), table.folders()) == ([], 0)


@pytest.mark.parametrize("reads_deleted_rows", [False, True])
def test_a_vacuum_ignores_readers_of_versions_that_are_replaced_while_it_waits(
    table, monkeypatch, reads_deleted_rows
):
    reader, erasure = AttemptRef("reader", 1), table.parts.cleanup
    table.journal.undo_period = 0
    if reads_deleted_rows:
        table.registry.hold(table.record.version, reader)
    table.append([2], replace=True)
    writes, lock = [[3], [4]], erasure._running

    @contextmanager
    def wait_for_another_cleanup():
        monkeypatch.setattr(erasure, "_running", lock)
        for rows in writes:
            table.registry.hold(table.record.version, reader)
            table.append(rows, replace=True)
        with lock:
            yield

    monkeypatch.setattr(erasure, "_running", wait_for_another_cleanup())
    assert bool(table.undo.vacuum("events")) == reads_deleted_rows
    assert (table.rows(), table.folders()) == ([4], 3 + reads_deleted_rows)


@pytest.mark.parametrize("existed", [False, True])
def test_a_vacuum_reports_a_view_that_is_created_meanwhile_and_may_have_the_deleted_rows(existed):
    table = TableWithViews(MemoryFiles())
    table.update([2])
    if existed:
        table.create("v", "total events")

    def create_view(*_):
        table.create("v", "even events")
        return []

    [reason] = undo_of(table, create_view).vacuum("events")
    assert reason == "the view v was created, replaced or dropped meanwhile"


@pytest.mark.parametrize("reader_ends", [False, True])
@pytest.mark.parametrize("step", ["_forget_plans", "_may_need_revert"])
def test_a_vacuum_reports_deleted_rows_in_the_folder_of_a_version_that_is_replaced_meanwhile(
    table, monkeypatch, step, reader_ends
):
    record, erasure = table.record, table.parts.cleanup
    table.journal.undo_period, deleted = 0, f"{CONTEXT}/{record.path}/part-1"
    table.files.write_new(deleted, b"deleted rows")
    segment = replace(segment_of(record.version, record.files, 1), revision="new")
    table.parts.commits.publish(record, [segment], (), extends=False)
    table.registry.hold(segment.key, reader := AttemptRef("reader", 1))
    if reader_ends:
        purge, end = table.journal.purge, table.registry.released_by
        monkeypatch.setattr(table.journal, "purge", lambda *given: (purge(*given), end(reader))[0])
    monkeypatch.setattr(erasure, step, lambda: table.append([2], replace=True) and None)
    assert table.undo.vacuum("events") == ["a running job or a session still refers to an older version"]
    assert deleted in table.files.content


class BackupThatEndsOnceSeen(MemoryFiles):
    def names(self, folder):
        found = super().names(folder)
        if folder == holds.FOLDER:
            self.remove(folder)
        return found


def test_a_vacuum_reports_a_backup_that_ends_just_after_preventing_the_deletion():
    table = Undoable(BackupThatEndsOnceSeen())
    table.update([1])
    table.append([2], replace=True)
    table.files.write_new(f"{holds.FOLDER}/{int(time.time()) + holds.LIFETIME}-backup", b"")
    assert (table.undo.vacuum("events"), table.folders()) == (["a backup is running"], 2)
    table.parts.cleanup.catch_up()
    assert table.folders() == 1

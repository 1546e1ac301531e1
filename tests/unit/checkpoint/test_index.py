"""The index of a segment, and how records and manifests hold it. `driver/tables/test_indexes.py` has the tables that use it."""

import json
import tarfile
from dataclasses import replace

import pytest

from checkpoint import catalog, history, index, layout, manifest
from checkpoint.appends import segment_of, segments_of
from checkpoint.data import index_reader
from checkpoint.index import MAX_LISTED, PAGE_FILES, IndexEntry
from checkpoint.records import DataSegment, FileEntry, Kind, NamedObject, Records, TableDetails, line_of
from checkpoint.stores.local import LocalFiles
from jobserver.model.layouts import Layout
from tests.fakes.segments import CONTEXT, SECRET, Table, file_name
from tests.frozen import FOLDER


def data_file(number, rows=1, **bounds):
    return IndexEntry(file_name(number), "ab", 10, rows, bounds or {"n": [number, number, 0, 0]}, "blocks")


def reader(*indexes):
    stored = {name: data for each in indexes for name, data in each.files.items()}
    return lambda entry: index.decode(stored[entry.name])


def data_files(root, read):
    return [each for page in index.pages_of(root, read) for each in read(page)]


def test_files_stay_in_the_order_of_their_rows_when_their_numbers_outgrow_the_padding():
    numbers = [("00002", "999"), ("00002", "1000"), ("99999", "000"), ("100000", "000")]
    files = [IndexEntry(f"part-{task}-0a-c123-c{count}.zstd.parquet", "", 1, 1) for task, count in numbers]
    new = index.build(reversed(files), "v")
    assert data_files(new.root, reader(new)) == files
    with pytest.raises(ValueError, match="does not belong"):
        index.build([IndexEntry("copied.parquet", "", 1, 1)], "v")


def test_removing_files_replaces_only_their_pages_and_narrows_the_bounds():
    files = [data_file(99_900 + at) for at in range(2 * PAGE_FILES + 1)]
    old = index.build(files, "1-1")
    assert (len(old.files), old.root.files, old.root.size) == (4, len(files), 10 * len(files))
    new = index.without(old.root, [files[0].name, files[-1].name], "1-2", reader(old))
    read = reader(old, new)
    assert [index.version_of(each.name) for each in index.pages_of(new.root, read)] == ["1-2", "1-1"]
    assert data_files(new.root, read) == files[1:-1]
    assert new.root.bounds == {"n": [99_901, 99_899 + 2 * PAGE_FILES, 0, 0]}
    last = index.without(new.root, [each.name for each in files[1:PAGE_FILES]], "1-3", read)
    assert (last.files, last.root) == ({}, index.pages_of(old.root, read)[1])


@pytest.mark.parametrize("gone", [[0], [2], [1, 3]])
def test_an_index_loses_neither_unknown_files_nor_all_files(gone):
    old = index.build([data_file(1), data_file(3)], "1")
    with pytest.raises(ValueError, match="do not match"):
        index.without(old.root, list(map(file_name, gone)), "2", reader(old))


@pytest.mark.parametrize(
    ("one", "other", "merged"),
    [
        ([1, 5, 1, 0], [None, None, 2, 0], [1, 5, 3, 0]),
        ([None, None, 2, 0], [None, None, 2, None], [None, None, 4, 0]),
        ([1, 5, 0, 0], [0, None, 0, 0], [0, None, 0, 0]),
        ([1.5, 2.5, 0, 1], [None, None, 0, None], [None, None, 0, None]),
        ([0.0, 0.0, 0, 1], [-0.0, -0.0, 0, 1], [-0.0, 0.0, 0, 2]),
        ([-0.0, -0.0, 0, 0], [0.0, 0.0, 0, 0], [-0.0, 0.0, 0, 0]),
        (["\uffff", "\uffff", 0, 0], ["😀", "😀", 0, 0], ["\uffff", "😀", 0, 0]),
    ],
)
def test_merged_bounds_hold_for_every_file_that_has_rows(one, other, merged):
    files = [data_file(0, 0, empty=[]), data_file(1, 2, n=one, own=one), data_file(2, 2, n=other)]
    assert repr(IndexEntry.parse(index.build(files, "v").root.text()).bounds) == repr({"n": merged})


def stored_at_once(count):
    files = [data_file(at) for at in range(count)]
    entries = tuple(FileEntry(each.name, each.size, each.sha256) for each in files)
    record = NamedObject("t", Kind.DATAFRAME, "1", "materialize", "sync", path="objects/t/1", rows=count)
    return replace(record, files=entries, index=index.build(files, "1").root.text())


@pytest.mark.parametrize(("count", "revision", "needed"), [(0, "", 4), (0, "r", 6), (1, "", 7), (1, "r", 7)])
def test_only_a_segment_without_a_list_of_files_needs_format_7(count, revision, needed):
    whole = stored_at_once(MAX_LISTED + count)
    segments = (replace(segments_of(whole)[0], revision=revision), segment_of("2", whole.files[:1], 1))
    appended = replace(whole, path=None, files=(), index="", segments=segments)
    for record, number in ((whole, 4), (appended, needed)):
        assert Records({"t": line_of(record)})["t"] == record
        assert manifest.format_of(line_of(record)) == number
        past = history.PastVersion("t", "1", "DROP", 0, "t", history.packed(line_of(record)))
        assert past.prevents_rollback is (number == 7)


@pytest.mark.parametrize(("layout", "needed"), [(Layout(clusters=("a",)), 6), (Layout((("days", "at"),)), 7)])
def test_a_partitioned_table_needs_format_7(layout, needed):
    record = replace(stored_at_once(1), table=TableDetails("default", layout.description(), "job"))
    assert manifest.format_of(line_of(record)) == needed


@pytest.mark.parametrize(
    ("description", "needed"),
    [
        ('{"checks":[{"condition":"a > 0","name":"c"}]}', 7),
        (Layout(clusters=("a",)).description('{"checks":[{"condition":"a > 0","name":"c"}]}'), 7),
        ('{"properties":{"checks":"[]"}}', 6),
        ('{"partitions":["day"]}', 7),
        (Layout().description('{"partitions":["day"]}'), 7),
        ('{"partitions":[],"properties":{"partitions":"[\\"day\\"]"}}', 6),
    ],
)
def test_a_table_with_checks_or_partition_columns_needs_format_7(description, needed):
    record = replace(stored_at_once(1), table=TableDetails("default", description, "job"))
    assert manifest.format_of(line_of(record)) == needed


def test_the_history_counts_a_folder_once_whether_or_not_its_records_list_the_files(monkeypatch):
    monkeypatch.setattr(history, "MIN_SPACE", 0)
    listed = replace(stored_at_once(40), size=400)

    def unlisted(folder, size):
        segments = (DataSegment(folder, 1, size, 40, "", index=listed.index),)
        return replace(listed, path=None, files=(), index="", segments=segments, size=size)

    def kept(current, *newest_first):
        entries = ()
        for at, record in enumerate(reversed(newest_first)):
            past = history.PastVersion("t", str(at), "DELETE", 0, "t", history.packed(line_of(record)))
            entries = history.recorded(entries, past, current)
        return len(entries)

    others = [unlisted(folder, 300) for folder in "234"]
    assert kept(unlisted("1", 400), listed, *others) == 3
    assert kept(unlisted("1", 400), unlisted("1", 10), *others) == 3


def test_the_frozen_sample_is_read_and_written_again_with_the_same_bytes(tmp_path):
    with tarfile.open(FOLDER / "indexes_1.tar.xz") as archive:
        archive.extractall(tmp_path)
    files = LocalFiles(tmp_path)
    base = catalog.find(files, CONTEXT, SECRET).base
    data, record = files.read(layout.manifest_path(CONTEXT, base.name)), base.objects["events"]
    assert (json.loads(data)["format"], line_of(record) in data) == (7, True)
    root, folder = IndexEntry.parse(record.segments[0].index), f"{CONTEXT}/{record.paths[0]}"
    assert (root.files, root.bounds) == (299, {"at": [1, 299, 0, 0]})
    pages = index.pages_of(root, read := index_reader(files, folder))
    assert [page.first for page in pages] == [file_name(1), file_name(256)]
    assert list(index.build(read(pages[0]), "v").files.values()) == [files.read(f"{folder}/{pages[0].name}")]
    assert list(catalog.verify(files, CONTEXT, SECRET)) == []
    assert Table(files, 2).rows() == list(range(1, 301))

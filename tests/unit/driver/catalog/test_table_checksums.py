"""Tells damaged tables from written ones. `tests/recovery/test_table_damage.py` has the cases that need Spark."""

from unittest.mock import Mock

import pytest

from checkpoint import damage
from checkpoint.files import digest_of
from checkpoint.manifest import FileEntry
from checkpoint.stores.local import LocalFiles
from checkpoint.tables import Table, TableFiles, missing
from jobserver.driver.catalog.table_checksums import TableChecksums
from tests.frozen import FOLDER

FILE = "part-0000{}-01234567-0123-0123-0123-0123456789ab-c000.csv"


@pytest.mark.parametrize(
    ("recorded", "listed", "expected"),
    [
        ("a b", "a c", {"b": True}),
        ("a", "_SUCCESS", {"a": True}),
        ("p=1/a p=2/a", "p=1/a p=3/b", {"p=2/a": False}),
        ("a b", "a _b.lost", {}),
        ("a b", "", {}),
        ("a b", "_temporary/0/", {}),
        ("a b", "c _SUCCESS", {}),
        ("a b", "a _delta_log/0.json", {}),
        ("p=1/a p=2/a", "p=3/b _SUCCESS", {}),
        ("p=1/a p=2/a", "p=1/a p=2/b", {}),
        ("p=1/a p=2/a", "p=1/a .spark-staging-1/p=2/b", {}),
    ],
)
def test_an_unannounced_write_is_not_a_loss(recorded, listed, expected):
    table = Table("default.t", "m", tuple(FileEntry(name, 1) for name in recorded.split()))
    assert missing(table, dict.fromkeys(listed.split(), 1)) == expected


def test_a_save_reads_only_the_new_files_of_written_tables(tmp_path):
    files = Mock(wraps=LocalFiles(tmp_path))
    checksums = TableChecksums(TableFiles(files, "c"), Mock(isWriting=lambda name: False), [])
    for name in (FILE.format(0), FILE.format(1), "000000_0"):  # Hive reuses names like the last one
        checksums.before_write("default.t", deletes=False)
        files.write_new(f"c/warehouse/tables/t/{name}", b"1")
        records = checksums.records({"default.t"})
    assert files.digest.call_count == 2
    files.reset_mock()
    checksums.before_read("default.t")
    assert checksums.records({"default.t"}) == records
    assert not files.mock_calls
    checksums.before_write("default.t", deletes=True)
    assert not checksums.records(set())
    assert not files.names("c/table-markers")


@pytest.mark.parametrize("noticed_by", ["the same driver", "a new driver"])
@pytest.mark.parametrize("overwritten", [True, False])
def test_a_report_is_withdrawn_without_a_query_if_an_overwrite_came_before_the_driver_saw_it(
    tmp_path, noticed_by, overwritten
):
    files, java = LocalFiles(tmp_path), Mock(isWriting=lambda name: False)
    checksums = TableChecksums(store := TableFiles(files, "c"), java, [])

    def overwrite(old, new):
        checksums.before_write("default.t", deletes=True)
        files.remove(f"c/warehouse/tables/t/{FILE.format(old)}")
        files.write_new(f"c/warehouse/tables/t/{FILE.format(new)}", b"1")
        return list(checksums.records({"default.t"}).values())

    table = Table.decode((records := overwrite(0, 1))[0])
    (tmp_path / "c/warehouse/tables/t" / FILE.format(1)).write_bytes(b"2")
    damage.report(files, "c", store.error(table, store.faults(table, None)))
    if overwritten:
        records = overwrite(1, 2)
    if noticed_by == "a new driver":
        checksums = TableChecksums(store, java, records)
    checksums.notice(damage.reports(files, "c"))
    assert len(damage.reports(files, "c")) == (not overwritten)


def test_the_first_format_stays_readable():
    table = Table.decode((FOLDER / "table_checksums_1.json").read_bytes())
    assert table == Table("shop.t", "m", (FileEntry(FILE.format(0), 1, digest_of(b"1")),))

"""The arithmetic and the stored forms of row counts."""

import json
from types import SimpleNamespace

import pytest

from checkpoint import layout, manifest
from jobserver.model import SqlQuery
from jobserver.model.affected_rows import AffectedRows, counts_and_result, with_counts
from tests.fakes.segments import SECRET
from tests.frozen import FOLDER

NO_ROWS = '{"schema":[],"rows":[],"truncated":false}'


def job(result, sql=None):
    return SimpleNamespace(result=result, spec=SimpleNamespace(sql=sql, main_class="job:run", binaries=()))


def test_a_merge_has_deleted_the_rows_that_it_has_neither_kept_nor_updated():
    counts = {"kept": 5, "updated": 3, "inserted": 4}
    assert AffectedRows.changed(10, 12, counts, overwrites=False) == AffectedRows(4, 3, 2, 9)


@pytest.mark.parametrize(
    "counts", [None, {"kept": 10, "updated": 6, "inserted": 8}, {"kept": 5, "inserted": 4}]
)
def test_counts_that_differ_from_the_written_rows_are_not_reported(counts):
    assert AffectedRows.changed(100, 12, counts, overwrites=False) is None


@pytest.mark.parametrize(
    "rows", [AffectedRows(), AffectedRows(1, 2**62, 3, 2**62 + 4), AffectedRows.written(7, None)]
)
def test_counts_survive_in_a_manifest(rows):
    assert AffectedRows.unpacked(json.loads(json.dumps(rows.packed()))) == rows


def test_the_record_of_an_older_driver_has_no_counts():
    assert AffectedRows.unpacked(0) is None


def test_only_the_result_of_a_statement_is_split():
    stored = with_counts(NO_ROWS, AffectedRows.written(7, None))
    assert counts_and_result(job(stored, SqlQuery("x"))) == (
        {"inserted": 7, "updated": 0, "total": 7},
        NO_ROWS,
    )
    assert counts_and_result(job(stored)) == (None, stored)


def test_stored_counts_stay_readable():
    data = (FOLDER / "manifest_row_counts_1.json").read_bytes()
    progress = manifest.decode(data, SECRET, layout.manifest_name(1, 0)).progress
    assert {name: AffectedRows.unpacked(each.appended[0].rows) for name, each in progress.items()} == {
        "merge": AffectedRows(4, 3, 2, 9),
        "overwrite": AffectedRows(7, 0, None, 7),
    }
    result = (FOLDER / "row_counts_result_1.json").read_text().strip()
    counts = {"inserted": 4, "updated": 3, "deleted": 2, "total": 9}
    assert counts_and_result(job(result, SqlQuery("x"))) == (counts, NO_ROWS)

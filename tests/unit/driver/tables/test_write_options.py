"""The versions of applications that a table stores."""

import json

import pytest

from checkpoint import layout, manifest
from checkpoint.records import Kind, NamedObject, Records, TableDetails, has_unlisted_files, line_of
from jobserver.driver.tables.write_options import MAX_APPLICATIONS, AlreadyWritten, WriteOptions
from jobserver.model.derived import StatementRefused
from tests.frozen import FOLDER

TABLE = NamedObject(
    "t", Kind.DATAFRAME, "1", "materialize", "sync", table=TableDetails("default", "{}", "job")
)


def test_only_a_greater_version_is_written():
    table = WriteOptions("a", 5).versioned(WriteOptions("a", 0).versioned(TABLE))
    for version in (4, 5):
        with pytest.raises(AlreadyWritten):
            WriteOptions("a", version).versioned(table)
    assert WriteOptions("A", 0).versioned(table).table.transactions == (("a", 5), ("A", 0))


def test_a_table_at_its_limit_refuses_new_applications_and_forgets_none():
    table = TABLE
    for version, application in enumerate([*range(MAX_APPLICATIONS), 0]):
        table = WriteOptions(str(application), version).versioned(table)
    with pytest.raises(StatementRefused, match="Reuse one"):
        WriteOptions("new", 0).versioned(table)
    with pytest.raises(AlreadyWritten):
        WriteOptions("1", 1).versioned(table)


def test_the_frozen_sample_has_its_versions():
    data = (FOLDER / "manifest_transactions_1.json").read_bytes()
    stored = manifest.decode(data, b"frozen", layout.manifest_name(1, 9))
    assert stored.objects["shop.orders"].table.transactions == (("copy", 0), ('é"', 2**63 - 1))
    assert (json.loads(data)["format"], manifest.encode(stored, b"frozen")) == (7, data)


def test_only_a_table_with_versions_needs_the_new_manifest_format():
    table = WriteOptions("b", 1).versioned(WriteOptions('"', 2**63 - 1).versioned(TABLE))
    line = line_of(table)
    assert json.loads(line)["table"]["transactions"] == [['"', 2**63 - 1], ["b", 1]]
    assert Records({"t": line})["t"] == table
    assert has_unlisted_files(line)
    assert b"transactions" not in line_of(TABLE)
    assert not has_unlisted_files(line_of(TABLE))

"""The frozen samples of manifest format 6, and of the offset of a stream that reads a table."""

import json
from dataclasses import replace

from checkpoint import layout, manifest
from checkpoint.appends import is_ancestor
from checkpoint.records import RowNumbers, line_of
from checkpoint.streams.row_numbers import Offset, position_of
from checkpoint.view_details import ViewDetails
from jobserver.driver.catalog.entries import entry
from jobserver.model.constraints import Check, Constraints, constraints_in
from tests.frozen import FOLDER

SECRET = b"frozen"
DATA = (FOLDER / "manifest_tables_1.json").read_bytes()
TABLE = "shop.orders"


def sample():
    return manifest.decode(DATA, SECRET, layout.manifest_name(1, 9))


def test_the_sample_is_written_again_with_the_same_bytes():
    stored = sample()
    assert json.loads(DATA)["format"] == 6
    assert manifest.encode(stored, SECRET) == DATA
    assert all(line_of(record) in DATA for record in stored.objects.values())


def test_the_table_has_its_details():
    table = sample().objects[TABLE].table
    assert (table.schema, table.created_by) == ("shop", "job")
    assert table.former_columns == {"key": "id", "secret": None}
    assert table.numbers == RowNumbers(1798800000000, layout.pair(1, 1), layout.pair(1, 6), 4, 2)
    described = json.loads(table.description)
    assert (described["comment"], described["properties"]) == ("All orders", {"team": "sales"})
    assert described["statistics"]["columns"]["id"][".max"] == "6"


def test_revised_and_renamed_segments_name_their_folders_and_files():
    record = sample().objects[TABLE]
    ids = [layout.pair(1, number) for number in (1, 4, 7)]
    assert record.paths == (
        f"objects/draft/{ids[0]}",
        f"objects/draft/{ids[1]}",
        f"objects/shop~2eorders/{ids[2]}",
    )
    assert [each.key for each in record.segments] == [f"{ids[0]}#5f0c1a9e77b2", *ids[1:]]
    assert [file.name for file in record.segments[0].entries] == ["part-1"]


def test_the_history_has_the_version_before_the_delete_and_the_rename():
    (past,) = sample().history
    assert (past.name, past.operation, past.at) == (TABLE, "DELETE", 1798800060.5)
    assert (past.record.name, past.record.version, past.record.rows) == ("draft", past.version, 4)
    assert [file.name for file in past.record.segments[0].entries] == ["part-0", "part-1"]
    assert sample().discarded == (layout.pair(1, 0),)


def test_the_materialized_view_follows_an_ordinary_view():
    assert list(ViewDetails.of(sample().objects["total"].definition).follows) == ["view shop.recent"]


def test_a_stream_that_has_read_five_rows_continues_after_the_three_that_remain():
    offset = Offset(**json.loads((FOLDER / "table_offset_1.json").read_text()))
    assert (offset.rows, position_of(offset, sample().objects[TABLE])) == (5, 3)


def test_a_stored_version_knows_the_ancestors_that_it_does_not_list():
    data = (FOLDER / "manifest_linear_1.json").read_bytes()
    record = manifest.decode(data, SECRET, layout.manifest_name(1, 40)).objects["events"]
    assert line_of(record) in data
    older = [replace(record, version=layout.version(1, number)) for number in (2, 3, 4)]
    assert [is_ancestor(each, record) for each in older] == [False, True, True]


def test_a_description_has_the_identity_and_the_partitions_of_its_table():
    old = sample().objects[TABLE]
    description = (FOLDER / "table_description_2.json").read_text()
    found = json.loads(entry(replace(old, table=replace(old.table, description=description)), None))
    assert (found["identity"], found["partitions"]) == ("0b0e6a52-3c1d-4f6e-9a57-8d2f41c7b9e3", ["day"])
    assert json.loads(entry(old, None))["identity"].startswith("job")


def test_a_description_has_the_constraints_of_its_table():
    old, description = sample().objects[TABLE], (FOLDER / "table_description_3.json").read_text()
    checks = (Check("positive", "V > 0"), Check("early day", "day between 0 and 8"))
    assert constraints_in(description) == Constraints(checks, (("id",),))
    assert manifest.format_of(line_of(replace(old, table=replace(old.table, description=description)))) == 7

"""Which files of a streaming table can be followed, and when their dialect is known."""

import json

import pytest
from pyspark.sql.types import StructType

from jobserver.driver.ingest import source
from jobserver.driver.ingest.dialects import HEAD_BYTES, detect
from jobserver.tabular.errors import UnreadableFile

SCHEMA = StructType().add("id", "long").add("name", "string")


def dialect(head, form, is_complete=True):
    read = source.parse(f"SELECT * FROM STREAM read_files('/in', format => '{form}')")
    return detect(head, is_complete, read, SCHEMA)


@pytest.mark.parametrize(
    ("form", "head", "terminator"),
    [
        ("json", b'{"id": 1}\r\n', b"\n"),
        ("json", b'{\n{"id": 1}\n', b"\n"),
        ("json", b'[\n{"id": 1}\n]', None),
        ("json", '{"id": 1}\n'.encode("utf-16"), None),
        ("csv", b"id,name\r1,a\r", b"\r"),
        ("csv", b'id,name\n1,"a\nb"\n', None),
    ],
)
def test_a_file_is_cut_only_between_records(form, head, terminator):
    assert dialect(head, form).terminator == terminator


def test_a_growing_file_gets_no_dialect_but_its_final_one():
    data = "Orders of March\n\nName;ID\nZoë;1\nRené;2\n".encode()
    found = {dialect(data[:end], "csv", is_complete=False) for end in range(len(data) + 1)}
    assert found == {None, dialect(data, "csv")}
    assert json.loads(dialect(data, "csv").text)["targets"] == [1, 0]


@pytest.mark.parametrize("start", ['{"name":"', '{"name": "'])
def test_a_sample_that_ends_within_a_character_is_still_utf_8(start):
    assert dialect((start + "é" * HEAD_BYTES).encode()[:HEAD_BYTES], "json").text == ""


def test_a_file_without_any_known_column_is_refused():
    with pytest.raises(UnreadableFile, match=r"its header is 'x', 'y'.*enforceSchema"):
        dialect(b"x,y\n1,2\n", "csv")

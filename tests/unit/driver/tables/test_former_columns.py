"""How a stream's columns map to those of an altered table."""

from dataclasses import replace

import pytest
from pyspark.sql.types import LongType, StructField, StructType

from checkpoint.records import Definition, Kind, NamedObject
from jobserver.driver.tables.former_columns import current_names, noted


def struct(names, kind=None):
    return StructType([StructField(name, kind or LongType()) for name in names])


TABLE = NamedObject(
    "t", Kind.DATAFRAME, "", "", "", schema=struct("ab").json(), definition=Definition("streaming table", "")
)


def altered(steps):
    """Each step has the next columns, one letter each. A step that keeps their number renames one."""
    table, before = TABLE, "ab"
    for names in steps.split():
        pairs = zip(before, names, strict=True) if len(before) == len(names) else ()
        renamed = {old: new for old, new in pairs if old != new}
        table, before = noted(table, replace(table, schema=struct(names).json()), renamed), names
    return table


@pytest.mark.parametrize(
    ("steps", "expected"),
    [
        ("cb db", ["d", "b"]),
        ("cb ab", ["A", "b"]),
        ("cb b", [None, "b"]),
        ("a ab", ["A", "b"]),
        ("a b", ["b", None]),
        ("abc ac ab", ["A", "b"]),
    ],
)
def test_a_stream_follows_renamed_and_dropped_columns(steps, expected):
    assert current_names(altered(steps), ["A", "b"]) == expected


def test_columns_cannot_swap_their_names_under_a_stream():
    with pytest.raises(ValueError, match="name a for the column c"):
        altered("cb ca")


def test_the_nested_fields_of_a_streaming_table_are_fixed():
    old, new = (replace(TABLE, schema=struct("a", struct(name)).json()) for name in "xy")
    with pytest.raises(ValueError, match="nested fields"):
        noted(old, new, {})


@pytest.mark.parametrize(
    ("steps", "expected"), [("a", ["A", "b"]), ("cb c", ["c", "b"]), ("a b", ["b", None])]
)
def test_a_stream_that_adds_columns_keeps_the_values_of_a_dropped_one(steps, expected):
    assert current_names(altered(steps), ["A", "b"], adds=True) == expected

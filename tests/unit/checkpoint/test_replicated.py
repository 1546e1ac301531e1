"""Which DataFrames of a manifest a replica may read."""

from dataclasses import replace

import pytest

from checkpoint.manifest import Kind, NamedObject
from checkpoint.records import VIEW, Definition, Position
from checkpoint.replicated import replicated_frames

SALES = NamedObject("Sales", Kind.DATAFRAME, "v1", "materialize", "sync")


def view(name, source, version, mode="incremental"):
    definition = Definition(VIEW, "select 1", {}, {"mode": mode}, positions={source: Position(version)})
    return replace(SALES, name=name, version=f"{name}1", definition=definition)


def readable(words, *records):
    return set(replicated_frames({record.name: record for record in records}, words.split()))


def test_words_name_dataframes_in_any_case_and_other_objects_do_not_matter():
    value = replace(SALES, name="amount", kind=Kind.VALUE, durability="async")
    assert readable("select amount from sales", SALES, value) == {"sales"}


@pytest.mark.parametrize("change", [{"durability": "async"}, {"strategy": "recipe"}, {"strategy": "source"}])
def test_one_dataframe_that_only_the_owner_has_keeps_the_whole_query_there(change):
    assert not readable("sales other", SALES, replace(SALES, name="other", **change))


def test_names_that_differ_only_in_case_are_left_to_the_owner():
    assert not readable("sales", SALES, replace(SALES, name="sales"))


def test_a_view_is_readable_only_while_all_its_sources_are_where_it_has_read_them():
    views = view("inner", "Sales", "v1"), view("outer", "inner", "inner1")
    assert readable("outer", SALES, *views) == {"outer"}
    assert not readable("outer", replace(SALES, version="v2"), *views)
    assert not readable("outer", replace(SALES, durability="async"), *views)
    assert not readable("outer", *views)
    assert readable("snapshot", view("snapshot", "Sales", "v0", "snapshot")) == {"snapshot"}

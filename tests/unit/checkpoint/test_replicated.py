"""Which DataFrames of a manifest a replica may read."""

from dataclasses import replace

import pytest

from checkpoint.manifest import Kind, NamedObject
from checkpoint.records import VIEW, Definition, Position
from checkpoint.replicated import MAX_COMPUTED_ROWS, replicated_frames
from checkpoint.view_details import ViewDetails

SALES = NamedObject("Sales", Kind.DATAFRAME, "v1", "materialize", "sync")


def view(name, source, version, mode="incremental", state=None):
    details = ViewDetails("id", "job", None, None, (), mode=mode, state=state)
    definition = details.stored_in(Definition(VIEW, "select 1", positions={source: Position(version)}))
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


def test_a_stale_view_needs_its_sources_and_a_replica_must_have_them_all():
    views = view("inner", "Sales", "v1"), view("outer", "inner", "inner1")
    assert readable("outer", SALES, *views) == {"outer"}
    assert readable("outer", replace(SALES, version="v2"), *views) == {"outer", "inner", "sales"}
    assert not readable("outer", replace(SALES, durability="async"), *views)
    assert not readable("outer", *views)
    assert readable("snapshot", SALES, view("snapshot", "Sales", "v0", "snapshot")) == {"snapshot"}


@pytest.mark.parametrize(
    ("mode", "state", "is_readable"),
    [("incremental", None, True), ("incremental", "sum", False), ("full", None, False)],
)
def test_a_large_stale_view_is_readable_only_if_its_stored_rows_stay(mode, state, is_readable):
    large = replace(view("large", "Sales", "v1", mode, state), rows=MAX_COMPUTED_ROWS + 1)
    assert readable("large", SALES, large)
    assert bool(readable("large", replace(SALES, version="v2"), large)) == is_readable


def test_the_details_of_a_view_keep_their_released_keys_and_those_of_later_releases():
    keys = "id created_by comment schedule current_schema mode reason state last_refresh later"
    stored = Definition(VIEW, "select 1", details={key: key.upper() for key in keys.split()})
    assert replace(ViewDetails.of(stored), state=None).stored_in(stored).details == {
        **stored.details,
        "state": None,
    }

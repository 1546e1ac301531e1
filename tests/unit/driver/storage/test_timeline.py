"""A time stands for a version only while exactly its rows were the table's."""

import itertools
import time
from dataclasses import replace

import pytest

from checkpoint.records import Retention
from jobserver.driver.storage import timeline
from jobserver.model.derived import StatementRefused
from tests.fakes.files import MemoryFiles
from tests.unit.driver.objects.test_undo import Undoable


@pytest.fixture
def table(monkeypatch):
    monkeypatch.setattr(time, "time", itertools.count(1_800_000_000.0).__next__)
    table = Undoable(MemoryFiles())
    table.update([1])
    return table


def count_at(table, at):
    """The number of rows, or None if the time is refused."""
    try:
        return timeline.by_time(table.record, table.undo.history(table.name), at, time.time()).rows
    except StatementRefused:
        return None


def test_an_append_makes_earlier_times_of_its_version_unknown_and_a_compaction_does_not(table):
    for row in range(7):
        before_append = time.time()
        table.append([row])
    after_append = time.time()
    assert table.compact()
    table.append([9], replace=True)
    times = (before_append, after_append, time.time(), time.time() + 60)
    assert [count_at(table, at) for at in times] == [None, 8, 1, None]


def test_a_time_before_an_expiry_is_refused_even_without_the_retention_period(table):
    table.append([500])
    table.parts.rewrites.set_retention(table.name, Retention("at", 100), 10)
    before = time.time()
    assert table.maintenance.expire(table.name, 400)
    table.parts.rewrites.set_retention(table.name, None, 10)
    assert [count_at(table, at) for at in (before, time.time())] == [None, 1]


def test_no_time_is_answered_after_an_older_release_has_written_or_expired_rows(table):
    table.append([500])
    table.parts.rewrites.set_retention(table.name, Retention("at", 100), 10)
    before = table.record
    assert table.maintenance.expire(table.name, 400)
    for origin in ('{"changed_at":1.0}', before.origin):  # an expiry by 0.5.0 keeps the origin
        with pytest.raises(StatementRefused, match="Use a version"):
            timeline.by_time(replace(table.record, origin=origin), [], time.time(), time.time())


def test_a_reverted_version_does_not_answer_for_the_time_in_between(table):
    table.append([2])
    older = table.record
    table.append([3])
    between = time.time()
    table.registry.put_back(older)
    assert [count_at(table, at) for at in (between, time.time())] == [None, 2]


def test_a_new_table_does_not_answer_with_the_rows_of_a_dropped_one(table):
    table.append([2])
    before = time.time()
    table.drop()
    table.update([3])
    assert count_at(table, before) is None

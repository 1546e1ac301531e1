"""How changes are merged into the stored settings of a context."""

import pytest

from jobserver.model.access.team_limits import Limit, TeamLimits
from jobserver.model.contexts.changes import changed, digest, driver_digest, needs_new_driver, not_set
from jobserver.model.contexts.keys import flatten
from jobserver.model.contexts.settings import EXTRA_OPTIONS, FORMAT, HEAP, ContextSettings, for_storage
from jobserver.model.errors import BadRequest

DEFAULTS = {"num-cpu-cores": 2, "spark": {"sql": {"shuffle": {"partitions": 8}}}}
MEMORY, PARTITIONS = "spark.driver.memory", "spark.sql.shuffle.partitions"
SHARED = "spark.jobserver.context.SessionContextFactory"


@pytest.mark.parametrize(
    ("created", "changes", "equivalent"),
    [
        ({HEAP: "1g"}, {MEMORY: "2g"}, {MEMORY: "2g"}),
        ({MEMORY: "1g"}, {HEAP: "2g"}, {HEAP: "2g"}),
        ({MEMORY: "1g"}, {MEMORY: None}, {}),
        ({"spark.cores.max": 5}, {"num-cpu-cores": None}, {}),
        ({HEAP: "1g"}, {PARTITIONS: 3}, {HEAP: "1g", PARTITIONS: 3}),
        ({PARTITIONS: 3}, {PARTITIONS: None}, {}),
        ({"hadoop.a": 1}, {"spark.hadoop.a": None}, {}),
        ({EXTRA_OPTIONS: "-Xmx1g"}, {EXTRA_OPTIONS: "-Xmx2g"}, {EXTRA_OPTIONS: "-Xmx2g"}),
        ({"spark": {"a": 1}}, {"spark": None}, {"spark": {"a": 1}}),
    ],
)
def test_a_change_gives_the_settings_of_a_context_that_was_created_so(created, changes, equivalent):
    after = changed(for_storage(DEFAULTS, created), changes, DEFAULTS)
    assert ContextSettings.stored(after) == ContextSettings.stored(for_storage(DEFAULTS, equivalent))
    assert digest(changed(after, changes, DEFAULTS)) == digest(after)


def test_later_defaults_apply_only_to_keys_that_are_unset():
    assert flatten(changed({"a": 1, "b": 1}, {"a": None}, {"a": 2, "b": 2, "c": 2})) == {"a": "2", "b": "1"}
    assert not_set({HEAP: "1g"}, {MEMORY: None, "a": None, "b": 1}) == ["a"]


@pytest.mark.parametrize(
    ("stored", "changes", "message"),
    [
        ({}, {"spark.proxy.user": "bob"}, "spark.proxy.user cannot be changed"),
        ({"spark.proxy.user": "ann"}, {"spark.proxy.user": None}, "spark.proxy.user cannot be changed"),
        ({}, {"restore-from": "id"}, "restore-from cannot be changed"),
        ({}, {"start-asleep": True}, "start-asleep cannot be changed"),
        ({}, {"spark.session.hive.enabled": True}, "Hive support cannot be changed"),
        ({}, {"passthrough.spark.sql.warehouse.dir": "/w"}, "warehouse.dir cannot be changed"),
        ({}, {"replicas": 9}, "replicas is '9'; it must be a whole number from 0 to 8"),
        ({"standby": "warm"}, {"replicas": 1}, "replicas cannot be combined with standby=warm"),
        ({"replicas": 1, FORMAT: 3}, {"standby": "cold"}, "replicas cannot be combined with standby=cold"),
        ({"context-factory": SHARED}, {"replicas": 1}, "replicas cannot be combined with context-factory"),
        ({"replicas": 2, FORMAT: 2}, {"max-jobs": 2}, "replicas; set or unset"),
        ({MEMORY: "64g"}, {"replicas": 1}, "spark.driver.memory; set or unset"),
        ({}, {FORMAT: None}, "set by the server"),
        ({}, {"max-jobs": 0}, "max-jobs is '0'"),
        ({EXTRA_OPTIONS: "-Xmx1g"}, {MEMORY: "2g"}, "-Xmx"),
        ({MEMORY: "64g"}, {"max-jobs": 2}, "spark.driver.memory; set or unset"),
    ],
)
def test_a_change_that_would_not_do_what_it_says_is_rejected(stored, changes, message):
    with pytest.raises(BadRequest, match=message):
        changed(stored, changes, {})


def test_a_setting_that_an_earlier_release_ignored_applies_once_it_is_set_again():
    after = changed({MEMORY: "2g"}, {MEMORY: "2g"}, {})
    assert ContextSettings.stored(after).heap == "2g"
    assert needs_new_driver({MEMORY: "2g"}, after)


@pytest.mark.parametrize("stored", [{"replicas": 2}, {"replicas": 2, FORMAT: 2}, {"replicas": "many"}])
def test_a_key_named_replicas_that_an_earlier_release_stored_applies_only_once_it_is_set_again(stored):
    assert ContextSettings.stored(stored).replicas == 0
    assert "replicas has no effect" in ContextSettings.stored(stored).warnings[0]
    after = changed(stored, {"replicas": 2}, {})
    assert (ContextSettings.stored(after).replicas, needs_new_driver(stored, after)) == (2, True)


@pytest.mark.parametrize("others", [{}, {MEMORY: "2g"}])
@pytest.mark.parametrize("old", [None, 0, 1, "2"])
@pytest.mark.parametrize("new", [None, "0", 1, 3])
def test_only_a_change_between_no_replicas_and_some_needs_a_new_driver(others, old, new):
    before = for_storage({}, others if old is None else {**others, "replicas": old})
    after = changed(before, {"replicas": new, "max-jobs": 3}, {})
    expected = (old in (None, 0)) != (new in (None, "0"))
    assert needs_new_driver(before, after) == (driver_digest(before) != driver_digest(after)) == expected


def test_each_replica_counts_toward_the_driver_memory_of_a_team():
    limits, before = TeamLimits(default_heap=100), for_storage({}, {"replicas": 1})
    assert (limits.memory_of({}), limits.memory_of(before)) == (None, 200)
    assert limits.growth(before, changed(before, {"replicas": 3}, {})) == {Limit.DRIVER_MEMORY: 200}

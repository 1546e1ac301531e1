"""The model of context settings: what new contexts accept, what is stored, and how earlier releases' contexts are read."""

from __future__ import annotations

import hashlib
import json

import pytest

from jobserver.api.openapi.schemas import BODIES
from jobserver.daemon.from_settings import default_settings, spec
from jobserver.daemon.predefined_contexts import check_predefined
from jobserver.model.access.team_limits import TeamLimits
from jobserver.model.contexts.default_master import with_default_master, without_default_master
from jobserver.model.contexts.launch_spec import heap_bytes, launch_variables
from jobserver.model.contexts.setting_rules import SettingRules
from jobserver.model.contexts.settings import CLASS_PATH_LAST, SETTINGS, ContextSettings, for_storage
from jobserver.model.errors import BadRequest, SettingsRefused
from jobserver.protocols.livy import bodies, placement
from jobserver.settings import Settings
from jobserver.settings.contexts import ContextsSettings, DriverSettings
from tests.frozen import FOLDER

SERVER = Settings()
DEFAULTS = SERVER.contexts.defaults
PREFIXES = ("", "launcher.", "passthrough.")


def created(own):
    return for_storage(DEFAULTS, own)


def server_with(spark_conf=None, **contexts):
    update = {"driver": DriverSettings(spark_conf=spark_conf or {}), "contexts": ContextsSettings(**contexts)}
    return SERVER.model_copy(update=update)


@pytest.mark.parametrize("size", ["512m", "512M", "512mb", "512MiB", "524288k", "536870912b"])
def test_every_size_setting_accepts_both_notations(size):
    keys = ("spark.driver.memory", "memory-per-node", "accelerator-memory", "reuse-memory")
    parsed = ContextSettings.parse(dict.fromkeys(keys, size))
    sizes = heap_bytes(parsed.heap), heap_bytes(parsed.executor_memory), parsed.accelerator_memory
    assert {*sizes, parsed.reuse_memory} == {2**29}


@pytest.mark.parametrize("name", [name for name, one in SETTINGS.items() if one.type.form == "true or false"])
def test_every_boolean_setting_accepts_the_same_words(name):
    key = SETTINGS[name].key
    values = [
        getattr(ContextSettings.parse({key: word}), name) for word in ("yes", "TRUE", True, "off", False)
    ]
    assert values == [True, True, True, False, False]
    with pytest.raises(BadRequest, match=f"{key} is 'ture'; it must be true or false"):
        ContextSettings.parse({key: "ture"})


@pytest.mark.parametrize("prefix", PREFIXES)
@pytest.mark.parametrize(
    ("key", "value"),
    [
        ("spark.remote", "sc://localhost/;token=hidden"),
        ("spark.api.mode", "connect"),
        ("spark.driver.extraJavaOptions", "-Dpassword=hidden -Xmx8gigs"),
        ("spark.driver.defaultJavaOptions", "-XX:MaxHeapSize="),
        ("spark.driver.extraJavaOptions", "-Dpassword='hidden"),
    ],
)
def test_a_launch_setting_that_cannot_work_is_rejected_without_showing_its_value(prefix, key, value):
    with pytest.raises(BadRequest, match=f"{prefix}{key} cannot be applied: ") as rejected:
        created({prefix + key: value})
    assert "hidden" not in rejected.value.message


@pytest.mark.parametrize("key", ["launcher.spark.proxy.user", "passthrough.spark.session.hive.enabled"])
def test_our_own_spark_keys_are_rejected_with_a_prefix(key):
    with pytest.raises(BadRequest, match=f"{key} has no effect; use spark"):
        created({key: "true"})
    assert spec(SERVER, {key: "true"}) == spec(SERVER, {})


def test_a_setting_replaces_its_default_in_any_spelling():
    defaults = {**DEFAULTS, "launcher": {"spark": {"driver.memory": "2g", "master": "local[3]"}}}
    own = {
        "spark.executor.memory": "3g",
        "spark.cores.max": 9,
        "spark.driver.memory": "4g",
        "spark.master": "local",
    }
    made = spec(SERVER, for_storage(defaults, own))
    assert made.driver_memory == "4g"
    assert dict(made.spark_conf) == {
        "spark.cores.max": "9",
        "spark.executor.memory": "3g",
        "spark.master": "local",
    }


def test_launch_settings_are_also_stored_as_earlier_releases_read_them():
    stored = created(
        {"spark.driver.memory": "3GiB", "memory-per-node": "640MiB", "spark.pyspark.driver.python": "py"}
    )
    keys = ("launcher.spark.driver.memory", "memory-per-node", "python.executable")
    assert [stored[key] for key in keys] == ["3g", "640m", "py"]
    assert for_storage(DEFAULTS, stored) == stored


def test_ordinary_settings_are_stored_unchanged_and_keep_the_digest_of_earlier_releases():
    own = {"launcher.spark.driver.memory": "2g", "memory-per-node": "1GB", "spark.a": 1, "mine": [1]}
    assert created(own) == {**DEFAULTS, **own}
    conf = {
        "spark.a": "1",
        "spark.cores.max": "4",
        "spark.executor.memory": "1GB",
        "spark.master": "local[2]",
    }
    written = json.dumps([list(conf.items()), "2g", "", None])
    assert spec(SERVER, created(own)).digest == hashlib.sha256(written.encode()).hexdigest()


@pytest.mark.parametrize(
    "old",
    [
        {"spark.driver.memory": "500g"},
        {"passthrough.spark.driver.memory": "lots"},
        {"spark.pyspark.driver.python": "/missing"},
        {"spark.driver.defaultJavaOptions": "-javaagent:/missing.jar"},
        {"spark.api.mode": "connect"},
        {"spark.yarn.tags": "jobserver-driver-1"},
        {"python.fresh-processes": "ture"},
        {"context-factory": "no.such.Factory"},
        {"max-jobs": "many"},
        {"standby": "lukewarm"},
    ],
)
def test_a_stored_value_that_had_no_effect_still_has_none_and_is_reported(old):
    stored = {**DEFAULTS, **old}
    assert spec(SERVER, stored) == spec(SERVER, DEFAULTS)
    assert TeamLimits().memory_of(stored) is None
    assert len(ContextSettings.stored(stored).warnings) == 1


def test_stored_values_that_had_an_effect_keep_it():
    old = {"spark.driver.extraJavaOptions": "-Xmx3g", "spark.driver.extraClassPath": "/lib/*"}
    assert ContextSettings.stored(old).spark == {**old, CLASS_PATH_LAST: "true"}
    assert (
        CLASS_PATH_LAST
        not in ContextSettings.stored(created({"spark.driver.extraClassPath": "/lib/*"})).spark
    )
    off = ContextSettings.stored(
        dict.fromkeys(("accelerator-memory", "reuse-memory", "idle-timeout"), "much")
    )
    assert (off.accelerator_memory, off.reuse_memory, off.idle_timeout) == (0, 0, float("inf"))


@pytest.mark.parametrize("prefix", PREFIXES)
def test_the_memory_budget_and_team_limits_count_the_same_heap(prefix):
    stored = created({f"{prefix}spark.driver.memory": "3g"})
    assert TeamLimits().memory_of(stored) == heap_bytes(spec(SERVER, stored).driver_memory) == 3 * 2**30


def test_the_heap_of_a_livy_jar_counts_in_any_spelling():
    body = {"file": "a.jar", "conf": {"passthrough.spark.driver.memory": "3g"}}
    usual = spec(SERVER, DEFAULTS)
    opening = placement.in_own_context(bodies.batch(json.dumps(body).encode()), usual, usual, {})
    assert TeamLimits().memory_of_session({}, opening.document) == 3 * 2**30


def test_the_servers_own_launch_settings_take_effect():
    server = server_with({"spark.driver.memory": "2G", "spark.pyspark.driver.python": "py"})
    assert (spec(server, {}).driver_memory, spec(server, {}).python) == ("2g", "py")
    assert spec(server, created({"spark.driver.memory": "3g"})).driver_memory == "3g"
    server = server_with(defaults={"spark.driver.memory": "4g"})
    assert spec(server, default_settings(server)).driver_memory == "4g"


def test_the_servers_own_settings_are_validated():
    with pytest.raises(SettingsRefused, match=r"driver\.spark_conf: .*spark\.remote cannot be applied"):
        check_predefined(server_with({"spark.remote": "local"}))
    with pytest.raises(SettingsRefused, match=r"contexts\.defaults: .*max-jobs is '0'"):
        check_predefined(server_with(defaults={"max-jobs": 0}))


@pytest.mark.parametrize("prefix", PREFIXES)
@pytest.mark.parametrize(
    ("rule", "key"),
    [
        ("launcher.spark.driver.memory", "spark.driver.memory"),
        ("spark.driver.memory", "spark.driver.memory"),
        ("python.executable", "spark.pyspark.driver.python"),
        ("memory-per-node", "spark.executor.memory"),
        ("num-cpu-cores", "spark.cores.max"),
        ("spark.*.extraJavaOptions", "spark.driver.defaultJavaOptions"),
        ("spark.driver.extraClassPath", "spark.driver.defaultExtraClassPath"),
    ],
)
def test_no_spelling_bypasses_the_operators_rules(prefix, rule, key):
    with pytest.raises(BadRequest, match="forbidden"):
        SettingRules(forbidden=[rule]).check({prefix + key: "9"})
    with pytest.raises(BadRequest, match="at most 8"):
        SettingRules(maxima={rule: "8"}).check({prefix + key: "9"})


def test_a_rule_for_sparks_key_covers_ours():
    with pytest.raises(BadRequest, match="forbidden"):
        SettingRules(forbidden=["spark.pyspark.*"]).check({"python": {"executable": "py"}})


def test_inherited_variables_come_first_as_in_spark_submit():
    spark = {"spark.driver.extraLibraryPath": "/b", "spark.driver.cores": "3"}
    assert launch_variables(spark, {"LD_LIBRARY_PATH": "/a", "OMP_NUM_THREADS": "1"}) == {
        "LD_LIBRARY_PATH": "/a:/b"
    }
    assert launch_variables({}, {}) == {}


def test_openapi_lists_every_key_and_alias():
    listed = BODIES["ContextSettings"]["properties"]
    assert {"max-jobs", "spark.driver.memory", "launcher.spark.driver.memory"} <= listed.keys()
    assert not any("](" in one["description"] for one in listed.values())


def test_the_frozen_sample_keeps_the_effect_of_its_launch_settings():
    stored = ContextSettings.stored(json.loads((FOLDER / "context_settings_2.json").read_text()))
    assert (stored.heap, stored.default_java_options, stored.warnings) == ("3g", "-Dteam=risk", ())
    assert (stored.spark["spark.driver.extraClassPath"], stored.class_path_last) == ("/opt/lib/*", None)


def test_the_frozen_sample_keeps_its_replicas_and_the_master_that_a_server_chose():
    stored = json.loads((FOLDER / "context_settings_3.json").read_text())
    assert stored == with_default_master(for_storage({}, {"replicas": 2}), available=8, heap=2**30)
    assert (ContextSettings.stored(stored).replicas, ContextSettings.stored(stored).master) == (2, "local[8]")
    assert ContextSettings.stored(without_default_master(stored)).master is None


@pytest.mark.parametrize("options", ["-Xmx3g", "-Xmx1g -Da=b -mx3072M", "-XX:MaxHeapSize=3221225472"])
def test_a_heap_size_in_the_jvm_options_still_works_and_counts_as_the_heap(options):
    own = {"spark.driver.memory": "1g", "spark.driver.extraJavaOptions": options}
    launched = spec(SERVER, created(own))
    assert heap_bytes(launched.driver_memory) == 3 * 2**30
    assert dict(launched.spark_conf)["spark.driver.extraJavaOptions"] == options
    with pytest.raises(BadRequest, match="at most 2g"):
        SettingRules(maxima={"spark.driver.memory": "2g"}).check(own)

"""Settings: what a file may say, and the sentences for what it may not."""

import pytest
import yaml
from hypothesis import given
from hypothesis import strategies as st
from pydantic import ValidationError

from jobserver.daemon.from_settings import driver_hosts
from jobserver.daemon.predefined_contexts import check_predefined
from jobserver.model.errors import SettingsRefused
from jobserver.model.units import bytes_of, duration_text, seconds_of, size_text
from jobserver.settings import Settings, defaults, load, secret_of, settings_of
from jobserver.settings.document import default_file, schema
from jobserver.settings.environment import filled
from jobserver.settings.loading import known_keys
from tests.unit import ROOT

CONFIG = ROOT / "config"


def refusal(values):
    with pytest.raises(SettingsRefused) as refused:
        check_predefined(settings_of(values))
    return refused.value.message


def file_with(folder, text):
    file = folder / "server.yaml"
    file.write_text(text)
    return file


def test_the_default_file_means_the_defaults():
    assert load(CONFIG / "jobserver.yaml") == defaults()


def test_the_default_file_is_the_one_made_from_the_model():
    assert (CONFIG / "jobserver.yaml").read_text() == default_file()


def test_the_schema_is_the_one_made_from_the_model():
    assert (CONFIG / "schema.json").read_text() == schema()


def test_the_default_file_shows_every_key():
    sections = yaml.safe_load(default_file())
    shown = [*sections, *(f"{name}.{key}" for name, keys in sections.items() for key in keys)]
    assert sorted(shown) == sorted(known_keys())


def test_every_key_is_described():
    bare = [
        f"{name}.{key}"
        for name in Settings.model_fields
        for key, field in type(getattr(defaults(), name)).model_fields.items()
        if not field.description
    ]
    assert bare == []


def test_an_empty_file_and_an_empty_section_mean_the_defaults(tmp_path):
    assert load(file_with(tmp_path, "")) == defaults()
    assert load(file_with(tmp_path, "ha:\n  # nothing set\nserver: {}\n")) == defaults()


def test_values_of_a_file_are_taken(tmp_path):
    settings = load(file_with(tmp_path, "ha: {claim_stagger: 50ms}\ndriver: {memory: 512MiB}\n"))
    assert settings.ha.claim_stagger == 0.05
    assert settings.driver.memory == 512 * 2**20


def test_settings_cannot_be_changed_after_loading():
    with pytest.raises(ValidationError):
        defaults().ha.claim_stagger = 1.0


@pytest.mark.parametrize(
    ("key", "near"),
    [
        ("ha.claim_stager", "ha.claim_stagger"),
        ("zookeeper.sesion_timeout", "zookeeper.session_timeout"),
        ("databse", "database"),
        ("ha.session_timeout", "zookeeper.session_timeout"),
        ("orphan_timeout", "driver.orphan_timeout"),
    ],
)
def test_an_unknown_key_is_refused_by_its_full_name_with_the_near_one(key, near):
    section, _, name = key.partition(".")
    message = refusal({section: {name: "1s"} if name else {}})
    assert message == f"{key} is not a known setting; did you mean {near}?"


def test_an_unknown_key_unlike_any_other_gets_no_suggestion():
    assert refusal({"server": {"qqqqq": 1}}) == "server.qqqqq is not a known setting."


@pytest.mark.parametrize(
    ("section", "key", "value", "expected"),
    [
        ("server", "port", "8090", "server.port: '8090' is not an integer."),
        ("server", "port", 70000, "server.port: 70000 is not at most 65535."),
        ("server", "host", 7, "server.host: 7 is not a string."),
        ("server", "zone", "rack 1", "server.zone: 'rack 1' is not of the form"),
        ("contexts", "max_jobs", 0, "contexts.max_jobs: 0 is not at least 1."),
        ("contexts", "max_jobs", True, "contexts.max_jobs: True is not an integer."),
        ("ha", "standby", "hott", "ha.standby: 'hott' is not one of 'cold', 'warm' or 'hot'."),
        ("driver", "driver_timeout", "1s", "driver.driver_timeout: '1s' is not at least 3."),
        ("zookeeper", "hosts", "zk1", "zookeeper.hosts: 'zk1' is not of the form"),
        ("driver", "spark_conf", [1], "driver.spark_conf: [1] is not a mapping of keys to values."),
    ],
)
def test_a_wrong_value_is_refused_with_key_value_and_what_was_expected(section, key, value, expected):
    assert refusal({section: {key: value}}).startswith(expected)


@pytest.mark.parametrize("value", [4, 4.5, "4", "4 s", "-4s", "4S", "s", "", None, True])
def test_a_duration_without_a_good_unit_is_refused(value):
    message = refusal({"zookeeper": {"session_timeout": value}})
    assert message.startswith(f"zookeeper.session_timeout: {value!r} is not a duration with its unit")


@pytest.mark.parametrize("value", [30, "30", "30MB", "1.5GiB", "-1MiB", None])
def test_a_size_without_a_good_unit_is_refused(value):
    message = refusal({"api": {"max_body": value}})
    assert message.startswith(f"api.max_body: {value!r} is not a size with its unit")


@given(st.integers(min_value=0, max_value=10**11))
def test_a_duration_reads_back_as_it_was_written(milliseconds):
    seconds = milliseconds / 1000
    assert round(seconds_of(duration_text(seconds)) * 1000) == milliseconds


@given(st.integers(min_value=0, max_value=2**60))
def test_a_size_reads_back_as_it_was_written(size):
    assert bytes_of(size_text(size)) == size


@pytest.mark.parametrize(
    ("text", "seconds"), [("300ms", 0.3), ("4s", 4), ("1.5s", 1.5), ("2m", 120), ("1h", 3600), ("3d", 259200)]
)
def test_durations_mean_what_they_say(text, seconds):
    assert seconds_of(text) == seconds


def test_a_section_that_is_no_mapping_is_refused():
    assert refusal({"server": [1]}) == "server: [1] is not a section (a mapping of keys to values)."


def test_all_faults_are_told_at_once():
    lines = refusal({"server": {"port": "x"}, "ha": {"standby": "x", "y": 1}}).splitlines()
    assert [line.split(":")[0].split(" ")[0] for line in lines] == ["server.port", "ha.standby", "ha.y"]


@pytest.mark.parametrize(
    ("values", "keys", "why"),
    [
        (
            {"checkpoint": {"async_interval": "10m"}},
            ["checkpoint.async_max_lag", "checkpoint.async_interval"],
            "rejected even when",
        ),
        (
            {"driver": {"adopt_timeout": "30s"}, "ha": {"takeover_timeout": "30s"}},
            ["driver.adopt_timeout", "ha.takeover_timeout"],
            "times out while it waits for the old driver",
        ),
        (
            {"driver": {"start_timeout": "50s"}, "ha": {"takeover_timeout": "40s"}},
            ["driver.start_timeout", "ha.takeover_timeout"],
            "a healthy driver is still starting",
        ),
        (
            {"contexts": {"creation_timeout": "30s"}},
            ["driver.start_timeout", "contexts.creation_timeout"],
            "creating a context can time out",
        ),
        (
            {"driver": {"orphan_timeout": "11s"}, "zookeeper": {"session_timeout": "8s"}},
            ["driver.orphan_timeout", "zookeeper.session_timeout", "driver.adopt_timeout"],
            "exit before another server can adopt them",
        ),
        (
            {"driver": {"orphan_timeout": "20s", "driver_timeout": "20s"}},
            ["driver.orphan_timeout", "driver.driver_timeout"],
            "before the owner considers it failed",
        ),
        (
            {"ha": {"incumbent_grace": "58s", "takeover_timeout": "58s"}, "driver": {"start_timeout": "5s"}},
            ["ha.incumbent_grace", "ha.takeover_timeout"],
            "delay the start of a takeover",
        ),
        (
            {"zookeeper": {"session_timeout": "2s"}},
            ["zookeeper.call_timeout", "zookeeper.session_timeout"],
            "after its session has expired",
        ),
        (
            {"driver": {"warm_drivers": 0}},
            ["ha.standby", "driver.warm_drivers"],
            "no warm standby would ever be available",
        ),
        (
            {"cluster": {"secret": "a", "secret_file": "b"}},
            ["cluster.secret", "cluster.secret_file"],
            "only one of them",
        ),
        (
            {"server": {"host": "10.0.0.1"}},
            ["server.host", "cluster.secret"],
            "anyone could impersonate a server",
        ),
        (
            {"server": {"host": "0.0.0.0"}, "cluster": {"secret": "a"}},
            ["server.host", "server.advertise"],
            "have no address to connect to",
        ),
        (
            {"server": {"host": "0.0.0.0", "advertise": "http://0.0.0.0:8090"}, "cluster": {"secret": "a"}},
            ["server.advertise"],
            "each server would connect to itself",
        ),
        (
            {"server": {"advertise": "a.example:8090"}},
            ["server.advertise"],
            "not a valid URL",
        ),
        (
            {"server": {"advertise": "http://127.0.0.1:8090/path"}},
            ["server.advertise"],
            "must not have a path or a trailing slash",
        ),
        (
            {"server": {"advertise": "http://a.example:8090"}},
            ["server.advertise", "server.host", "driver.host"],
            "could not adopt them",
        ),
        (
            {"driver": {"host": "0.0.0.0"}},
            ["driver.host"],
            "a wildcard address",
        ),
        (
            {"contexts": {"predefined": {"bad": {"num-cpu-cores": "four"}}}},
            ["contexts.predefined.bad", "num-cpu-cores"],
            "must be a whole number",
        ),
        (
            {"contexts": {"predefined": {"bad": {"standby": "tepid"}}}},
            ["contexts.predefined.bad", "standby"],
            "must be one of cold, warm, hot",
        ),
        (
            {"contexts": {"predefined": {"bad": {"cp": 5}}}},
            ["contexts.predefined.bad", "cp"],
            "must be a list of names",
        ),
        (
            {"contexts": {"predefined": {"1st": {}}}},
            ["contexts.predefined.1st"],
            "must start with letters",
        ),
    ],
)
def test_values_that_are_unsafe_together_are_refused_with_both_keys_and_the_reason(values, keys, why):
    message = refusal(values)
    assert all(key in message for key in keys), message
    assert why in message


def test_of_the_configured_contexts_only_those_that_could_not_start_are_refused():
    bad, good = {"max-jobs": 0}, {"num-cpu-cores": 2, "cp": ["jobs", "http://a.example/b.jar"]}
    assert refusal({"contexts": {"predefined": {"bad": bad, "good": good}}}).count("predefined") == 1
    assert settings_of({"contexts": {"predefined": {"good": good}}}).contexts.predefined == {"good": good}


def test_an_address_of_all_interfaces_is_taken_with_a_secret_and_an_address_to_advertise():
    values = {
        "server": {"host": "0.0.0.0", "advertise": "http://a.example:8090"},
        "cluster": {"secret": "x"},
    }
    assert settings_of(values).server.url == "http://a.example:8090"


@pytest.mark.parametrize(
    ("server", "driver", "hosts"),
    [
        ({}, None, ("127.0.0.1", "127.0.0.1")),
        ({"host": "10.0.0.1"}, None, ("10.0.0.1", "10.0.0.1")),
        ({"host": "0.0.0.0", "advertise": "http://a.example:8090"}, None, ("0.0.0.0", "a.example")),
        ({"host": "0.0.0.0", "advertise": "http://a.example:8090"}, "10.0.0.2", ("0.0.0.0", "10.0.0.2")),
        ({"host": "10.0.0.1"}, "10.0.0.2", ("10.0.0.2", "10.0.0.2")),
    ],
)
def test_drivers_tell_an_address_that_other_machines_reach(server, driver, hosts):
    values = {"server": server, "driver": {"host": driver}, "cluster": {"secret": "x"}}
    assert driver_hosts(settings_of(values)) == hosts


def test_the_address_to_advertise_is_host_and_port_unless_it_is_set():
    assert settings_of({"server": {"port": 9000}}).server.url == "http://127.0.0.1:9000"


def test_spark_settings_may_be_numbers_and_booleans():
    conf = settings_of({"driver": {"spark_conf": {"a": True, "b": 2, "c": "x"}}}).driver.spark_conf
    assert conf == {"a": "true", "b": "2", "c": "x"}


def test_settings_of_spark_are_the_texts_that_were_typed(tmp_path):
    typed = {"zone": "+10:00", "id": "010", "version": "1.10", "day": "2026-01-31", "no": "5", "plain": "0.5"}
    lines = "".join(f"    {key}: {value}\n" for key, value in typed.items())
    for section, key in (("driver", "spark_conf"), ("contexts", "defaults")):
        settings = load(file_with(tmp_path, f"{section}:\n  {key}:\n{lines}"))
        found = getattr(getattr(settings, section), key)
        assert {name: str(value) for name, value in found.items()} == typed
    settings = load(file_with(tmp_path, "driver:\n  spark_conf: {a: yes, b: 1_000, c: '010'}\n"))
    assert settings.driver.spark_conf == {"a": "true", "b": "1000", "c": "010"}


def test_a_no_break_space_that_breaks_a_file_is_named(tmp_path):
    with pytest.raises(SettingsRefused, match=r"\(line 3, column 7\); line 2 contains a no-break space"):
        load(file_with(tmp_path, "server:\n  id:\N{NO-BREAK SPACE}s1\n  port: 8091\n"))


def test_a_file_from_before_configurations_had_a_limit_of_their_own_means_them_too():
    assert settings_of({"api": {"max_body": "100MiB"}}).api.max_config == 100 * 2**20
    assert settings_of({"api": {"max_body": "2GiB", "max_config": "1MiB"}}).api.max_config == 2**20
    assert settings_of({}).api.max_config < settings_of({}).api.max_body


def test_defaults_of_jobs_are_read_as_if_they_were_posted(tmp_path):
    lines = (
        "{country: NO, zip: 010, day: 2026-01-31, list: [off, 1.10, 2], on: true, n: 2, r: 0.5, none: null}"
    )
    settings = load(file_with(tmp_path, f"contexts:\n  job_defaults: {lines}\n"))
    assert settings.contexts.job_defaults == {
        **{"country": "NO", "zip": "010", "day": "2026-01-31", "list": ["off", "1.10", 2]},
        **{"on": True, "n": 2, "r": 0.5, "none": None},
    }
    with pytest.raises(SettingsRefused, match=r"job_defaults: .* is not a JSON-compatible configuration"):
        load(file_with(tmp_path, "contexts:\n  job_defaults: {a: .inf}\n"))


def test_a_key_written_twice_is_refused_with_its_line(tmp_path):
    file = file_with(tmp_path, "server:\n  port: 1\n  port: 2\n")
    with pytest.raises(SettingsRefused, match=r"duplicate key 'port' \(line 3, column 3\)"):
        load(file)


@pytest.mark.parametrize("text", ["server: [", "- a\n- b\n", "just text"])
def test_a_file_that_holds_no_sections_is_refused_by_name(tmp_path, text):
    file = file_with(tmp_path, text)
    with pytest.raises(SettingsRefused, match=str(file)):
        load(file)


def test_a_file_that_is_not_there_is_refused_by_name(tmp_path):
    with pytest.raises(SettingsRefused, match=r"nothing\.yaml cannot be read"):
        load(tmp_path / "nothing.yaml")


def test_the_secret_is_shown_neither_in_a_picture_of_the_settings_nor_in_a_refusal():
    assert "hush" not in repr(settings_of({"cluster": {"secret": "hush"}}))
    assert "['hush']" not in refusal({"cluster": {"secret": ["hush"]}})
    assert "hush" not in refusal({"cluster": {"secret": "hush", "name": "no good"}})


def test_the_secret_comes_from_its_key_or_the_first_line_of_its_file(tmp_path):
    file = tmp_path / "secret"
    file.write_text("from file \nmore\n")
    assert secret_of(settings_of({"cluster": {"secret": "from key"}}).cluster) == "from key"
    assert secret_of(settings_of({"cluster": {"secret_file": str(file)}}).cluster) == "from file"
    assert secret_of(defaults().cluster) == ""


@pytest.mark.parametrize("text", ["", "\nsecond line"])
def test_an_empty_secret_file_is_refused(tmp_path, text):
    file = tmp_path / "secret"
    file.write_text(text)
    with pytest.raises(SettingsRefused, match="must contain the secret"):
        secret_of(settings_of({"cluster": {"secret_file": str(file)}}).cluster)


def test_a_missing_secret_file_is_refused(tmp_path):
    with pytest.raises(SettingsRefused, match=r"cluster\.secret_file cannot be read"):
        secret_of(settings_of({"cluster": {"secret_file": str(tmp_path / "none")}}).cluster)


def test_a_file_takes_values_from_the_environment(tmp_path, monkeypatch):
    monkeypatch.setenv("PORT0", "31090")
    monkeypatch.delenv("SERVER_ID", raising=False)
    settings = load(file_with(tmp_path, 'server: {id: "${SERVER_ID:-s7}", port: "${PORT0}"}\n'))
    assert (settings.server.id, settings.server.port) == ("s7", 31090)


@pytest.mark.parametrize(
    ("text", "value"),
    [
        ("8090", 8090),
        ("true", True),
        ("", None),
        ("4s", "4s"),
        ("http://a:1", "http://a:1"),
        ("a: {b: #1", "a: {b: #1"),
        ("2026-99-99", "2026-99-99"),
        ("=", "="),
    ],
)
def test_a_value_of_the_environment_means_what_it_would_as_one_plain_value_of_the_file(text, value):
    assert filled({"s": {"a": "${X}", "b": ["${Y:-" + text + "}"]}}, {"X": text}) == {
        "s": {"a": value, "b": [value]}
    }


def test_a_default_stands_for_an_empty_variable_too():
    assert filled({"a": "${X:-1}", "b": "${X:-}"}, {"X": ""}) == {"a": 1, "b": None}


@pytest.mark.parametrize("text", ["$X", "a${X}", "${X}/b", "${spark.home}", "${env:X}", "${X-1}"])
def test_a_text_that_is_not_wholly_a_variable_stays_as_it_is(text):
    assert filled({"a": text}, {"X": "1"}) == {"a": text}


def test_absent_variables_are_all_refused_with_their_keys(tmp_path, monkeypatch):
    for name in ("PORT0", "SECRET"):
        monkeypatch.delenv(name, raising=False)
    with pytest.raises(SettingsRefused) as refused:
        load(file_with(tmp_path, 'server: {port: "${PORT0}"}\ncluster: {secret: "${SECRET}"}\n'))
    assert refused.value.message.splitlines() == [
        "server.port: the environment variable PORT0 is not set. Set it, or specify a default: ${PORT0:-…}.",
        "cluster.secret: the environment variable SECRET is not set. Set it, or specify a default: ${SECRET:-…}.",
    ]


def test_a_mark_at_the_start_of_a_file_is_no_part_of_it(tmp_path):
    secret, settings = tmp_path / "secret", tmp_path / "server.yaml"
    secret.write_text("hush\n", encoding="utf-8-sig")
    settings.write_text(f"cluster: {{secret_file: {secret}}}", encoding="utf-8-sig")
    assert secret_of(load(settings).cluster) == "hush"


def test_a_zone_may_be_named_by_a_number():
    assert settings_of({"server": {"zone": 1}}).server.zone == "1"


@pytest.mark.parametrize(("own", "zone"), [("", "west"), ("zone: east", "east"), ("zone: ''", None)])
def test_the_zone_comes_from_the_environment_unless_the_file_has_one(own, zone, tmp_path, monkeypatch):
    monkeypatch.setenv("JOBSERVER_ZONE", "west")
    (tmp_path / "settings.yaml").write_text(f"server: {{{own}}}")
    assert load(tmp_path / "settings.yaml").server.zone == zone

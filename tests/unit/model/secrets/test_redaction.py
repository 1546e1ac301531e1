"""The rule for secrets, and its use for streams, logs and command lines."""

from __future__ import annotations

import json
import logging
import os
import random
import sqlite3
import stat
import sys
import time
import zipfile

import pyspark
import pytest

from jobserver.cli.serve import log_masker
from jobserver.driver.jobs.job_log import JobLog
from jobserver.driver.jvm.argument_files import without_secrets
from jobserver.driver.jvm.masked_log import MaskedLog
from jobserver.driver.masking import LARGE_CONFIG, RECENT_JOBS, DriverSecrets
from jobserver.jars.locations import spark_jars
from jobserver.model import AttemptOutcome, AttemptRef, ErrorInfo, OutcomeKind, SqlQuery
from jobserver.model.errors import SettingsRefused
from jobserver.model.secrets.redaction import (
    DEFAULT_REGEX,
    MASK,
    SETTING,
    Masker,
    MaskingFormatter,
    Redaction,
)
from jobserver.settings import settings_of
from jobserver.store.engine.sqlite import writing_engine

RULE = Redaction()
SECRET = "hunter2-x9"


def test_the_default_and_the_mask_are_those_of_spark():
    [jar] = spark_jars().glob("spark-core_*.jar")
    with zipfile.ZipFile(jar) as core:
        settings = core.read("org/apache/spark/internal/config/package$.class")
        assert MASK.encode() in core.read("org/apache/spark/util/Utils$.class")
    older = tuple(map(int, pyspark.__version__.split(".")[:2])) < (4, 3)
    assert DEFAULT_REGEX.removesuffix("|credential" if older else "").encode() in settings


@pytest.mark.parametrize(
    "template",
    [
        "jdbc:postgresql://db/shop?user=ann&password={}&ssl=true",
        "jdbc:sqlserver://db:1433;user=ann@corp;password={};encrypt=true",
        "jdbc:oracle:thin:ann/{}@db:1521:shop",
        "postgresql://ann:{}@db:5432/shop?application=a@b",
        "https://ann@corp:{}@repo/a.whl",
        "https://{}@repo:8443/a.whl",
        "ann:{}@db/shop",
        "GET /contexts/a?url=jdbc%3Ah2%3Fpassword%3D{} failed",
        "-Xss1m -Djavax.net.ssl.keyStorePassword={} -Da=b",
        "run --db-password {} --day monday",
        "CREATE TABLE t USING jdbc OPTIONS (user 'ann', password '{}', dbtable 't')",
        'CREATE TABLE t USING jdbc OPTIONS (\n  -- the login\n  PASSWORD "{}")',
        "OPTIONS ('fs.s3a.secret.key' = '{}')",
        "OPTIONS (`fs.s3a.access.key` '{}')",
        "read_kafka(subscribe => 'a', `kafka.ssl.keystore.key` => '{}')",
        "read_kafka(subscribe => 'a', `kafka.sasl.jaas.config` => '{}')",
        "OPTIONS (url 'jdbc:mysql://db/?password={}')",
        "SET spark.hadoop.fs.s3a.secret.key = {}; SELECT 1",
        "set password={}",
        "db:\n  password: {}\n  user: ann",
        "db.password = {}",
        'options {{\n  key: "password"\n  value: "{}"\n}}',
        "f(password={}, user=u)",
        'spark.read.option("password", "{}").load()',
        "spark.conf.set('fs.s3a.secret.key', '{}')",
        "connect(user='ann', password=r'{}')",
        "os.environ['API_TOKEN'] = '{}'",
        'val token = """{}"""',
        'Map("password" -> "{}")',
        '{{"user": "ann", "password": "{}"}}',
        '"{{\\"password\\": \\"{}\\"}}"',
        "== SQL ==\nOPTIONS (password '{}\n---^^^",
    ],
)
def test_only_the_secret_in_a_text_is_masked(template):
    masked = template.format(MASK)
    assert RULE.text(template.format(SECRET)) == masked == RULE.text(masked)
    assert RULE.secrets_in(template.format(SECRET)) == {SECRET}
    assert RULE.masked_key({"a": {"b": masked}}) == "a.b"


@pytest.mark.parametrize(
    ("template", "secret"),
    [
        ("s3a://KEY:{}@bucket/a", "ab/cd+ef"),
        ("mysql://ann:{}@db/shop", "p@ss:word"),
        ("mysql://ann:{}@db/shop", "123,x"),
        ("OPTIONS (password '{}')", r"it''s a \' b"),
        ("user=ann;password={{{}}};a=b", "a;b c"),
    ],
)
def test_a_secret_may_contain_delimiters(template, secret):
    assert RULE.text(template.format(secret)) == template.format(MASK)


@pytest.mark.parametrize(
    "text",
    [
        "Unexpected token 'x' at line 1",
        "invalid token: expired",
        "unexpected token: 'FROM'",
        'print("token:", t)\nprint("b")',
        "token = tokenize(text)",
        "token 'daily' was not found",
        "SELECT token, password FROM users a JOIN b ON a.token = b.token",
        'frame.select("token", "frequency")',
        "abfss://container@account.dfs.core.windows.net/a",
        "http://host:8080/users/ann@corp",
        "http://[::1]:80/a@b",
        "run --token --verbose",
        f"SELECT * FROM settings WHERE value <> '{MASK}'",
    ],
)
def test_other_text_is_neither_changed_nor_rejected(text):
    assert RULE.text(text) == text
    assert RULE.masked_key(text) is None


def test_a_value_is_masked_if_its_key_or_the_value_itself_matches():
    config = {
        "db": {"Password": 123456, "user": "ann", "url": "mysql://ann:abc@db", "token": None},
        "fs.s3a.access": {"key": "abc"},
        "options": "-Dsecret=abc -Da=b",
        "credentials": [{"id": "abc"}],
        "arguments": ["--day", "1", "--password", "-abc", "--size", 5],
    }
    assert RULE.config(config) == {
        "db": {"Password": MASK, "user": "ann", "url": f"mysql://ann:{MASK}@db", "token": None},
        "fs.s3a.access": {"key": MASK},
        "options": MASK,
        "credentials": [{"id": MASK}],
        "arguments": ["--day", "1", MASK, MASK, "--size", 5],
    }


def test_operators_can_replace_the_regex_but_not_with_an_invalid_one():
    rule = Redaction.of({SETTING: "(?i).*pin.*"})
    assert rule.config({"PIN": 1, "token": 2}) == {"PIN": MASK, "token": 2}
    assert rule.text("a pin=1 token=2") == f"a pin={MASK} token=2"
    with pytest.raises(SettingsRefused, match=r"spark\.redaction\.regex in driver\.spark_conf is invalid"):
        settings_of({"driver": {"spark_conf": {SETTING: "("}}})


def test_known_secrets_are_masked_in_any_spelling_but_descriptions_and_short_values_are_not():
    config = {
        "password": 'a/b "c" d',
        "max_tokens": 100000,
        "token_column": "user_id",
        "aws.credentials.provider": "org.example.Chain",
    }
    masker = Masker(RULE, RULE.secrets_in(config))
    text = r'a/b "c" d, a%2Fb%20%22c%22%20d, a/b \"c\" d, 100000 user_id, org.example.Chain'
    assert masker.text(text) == f"{MASK}, {MASK}, {MASK}, 100000 user_id, org.example.Chain"


@pytest.mark.parametrize(
    "unit", ["a", "password", "password=", "(token '", "://a:b", "token ", "http://a", " ", "\\"]
)
def test_repetitive_text_does_not_take_quadratic_time(unit):
    began = time.process_time()
    RULE.text("token" + unit * (200_000 // len(unit)) + " @")
    assert time.process_time() - began < 3


def test_a_stream_is_masked_in_the_same_way_wherever_it_is_split():
    masker, chance = Masker(RULE, ["abcabca", "abcabcabb", "cccccc"]), random.Random(1)
    for _ in range(500):
        parts = [chance.choice([b"abc", b"a", b"b", b"ccc", b"\xff\n"]) for _ in range(20)]
        output, rest = b"", b""
        for part in parts:
            masked, rest = masker.stream(rest + part)
            output += masked
        assert output + masker.stream(rest, last=True)[0] == masker.stream(b"".join(parts), last=True)[0]


def test_job_output_is_masked_and_loses_nothing_else():
    secrets = DriverSecrets().begin(json.dumps({"password": SECRET}), None)
    log = JobLog(AttemptRef("job", 1), 1000, lambda _: None, secrets=secrets)
    for part in (b"Row(tokens=3) hunt", b"er2-x9 hunt"):
        log.write(part)
    log.finish()
    assert log.tail().data == f"Row(tokens=3) {MASK} hunt".encode()


def test_errors_and_warnings_are_masked_but_results_are_not():
    driver = DriverSecrets()
    driver.configure({"spark.a.secret": "of-spark"})
    driver.add({"db": {"password": "of-context"}})
    job = driver.begin('{"token": "of-config"}', SqlQuery("SET password=of-text", '{"secret": "of-args"}'))
    text, masked = "of-spark of-context of-config of-text of-args", " ".join([MASK] * 5)
    outcome = AttemptOutcome("job", 1, OutcomeKind.FAILED, text, ErrorInfo(text, "E", text), warnings=(text,))
    assert job.outcome(outcome) == AttemptOutcome(
        "job", 1, OutcomeKind.FAILED, text, ErrorInfo(masked, "E", masked), warnings=(masked,)
    )
    driver.end(job)
    assert driver.text(text) == masked


def test_a_secret_of_a_session_is_masked_in_its_jobs_and_in_the_log_until_well_after_its_end():
    def run(session):
        job = driver.begin(json.dumps({"session": session, "text": "", "details": {}}), None, in_session=True)
        driver.end(job)
        return job.masker.text(text)

    driver, text, masked = DriverSecrets(), "of-call of-statement", f"{MASK} {MASK}"
    driver.add_to_session("a", {"db.password": "of-call"})
    driver.add_to_session("a", "SET db.token=of-statement")
    assert run("a") == masked
    assert {run("b") for _ in range(RECENT_JOBS)} == {text}
    assert driver.text(text) == masked
    driver.end_session("a")
    assert driver.text(text) == masked
    for _ in range(RECENT_JOBS):
        run("b")
    assert driver.text(text) == text


def test_a_job_that_restarts_before_its_session_is_restored_gets_the_secrets_of_the_session():
    driver = DriverSecrets()
    job = driver.begin(json.dumps({"session": "a", "text": "", "details": {}}), None, in_session=True)
    driver.add_to_session("b", {"db.password": "of-other"})
    assert job.masker.text("of-call of-other") == "of-call of-other"
    driver.add_to_session("a", {"db.password": "of-call"})
    assert job.masker.text("of-call of-other") == f"{MASK} of-other"


def test_a_successful_job_costs_no_search_and_a_large_configuration_is_not_retained():
    driver = DriverSecrets()
    job = driver.begin(json.dumps({"a": "x" * LARGE_CONFIG}), None)
    job.outcome(AttemptOutcome("job", 1, OutcomeKind.FINISHED, "1"))
    driver.end(job)
    assert job._found is None
    unshared = object()
    assert sys.getrefcount(job) == sys.getrefcount(unshared)


def test_the_server_log_masks_tracebacks_and_the_secrets_of_its_settings():
    settings = settings_of({"contexts": {"predefined": {"shop": {"db.password": SECRET}}}})
    error = ValueError(f"{SECRET} at mysql://ann:abc@db")
    record = logging.LogRecord("a", logging.ERROR, "", 0, "%s", ("token=abc",), (ValueError, error, None))
    line = MaskingFormatter(log_masker(settings).text, "%(message)s").format(record)
    assert line == f"token={MASK}\nValueError: {MASK} at mysql://ann:{MASK}@db"


def test_the_jvm_log_is_complete_after_a_flush_although_a_child_keeps_the_pipe_open(tmp_path):
    log = MaskedLog(tmp_path / "jvm.log", Masker(RULE, [SECRET]).text)
    with os.fdopen(os.dup(log.input), "wb", buffering=0) as child:
        log.start()
        for part in (b"one hunt", b"er2-x9\ntwo"):
            child.write(part)
        log.flush()
        assert log.path.read_text() == f"one {MASK}\ntwo"


def test_a_command_without_secrets_is_not_changed(tmp_path):
    command = ["java", "-Da=/secrets/b", "-cp", "a/*", "Main", "--day", "1"]
    assert without_secrets(command, tmp_path, RULE) == command
    assert not list(tmp_path.iterdir())


@pytest.mark.parametrize("exists", [False, True])
def test_only_its_owner_can_read_an_sqlite_database(tmp_path, exists):
    path = tmp_path / "meta.db"
    if exists:
        sqlite3.connect(path).close()
        path.chmod(0o644)
    engine = writing_engine(str(path), timeout=5, synchronous="NORMAL")
    with engine.begin() as connection:
        connection.exec_driver_sql("CREATE TABLE a (b)")
    modes = {file.name: stat.S_IMODE(file.stat().st_mode) for file in tmp_path.iterdir()}
    engine.dispose()
    assert modes == dict.fromkeys(["meta.db", "meta.db-wal", "meta.db-shm"], 0o600)


def test_with_the_spark_ui_a_secret_stays_masked_after_many_other_jobs():
    driver = DriverSecrets()
    driver.configure({"spark.ui.enabled": "true"})
    for config in ({"token": SECRET}, *({"n": number} for number in range(1000))):
        driver.end(driver.begin(json.dumps(config), None))
    assert SECRET not in driver.text(f"Filter (k#1 = {SECRET})")


def test_a_kafka_login_is_masked_whole_and_its_password_also_on_its_own():
    text = """`kafka.sasl.jaas.config` => 'Module required apiKey="key-4711" password="hunter22";'"""
    assert Redaction().text(text) == f"`kafka.sasl.jaas.config` => '{MASK}'"
    assert Masker(Redaction()).including(text).text("cannot parse hunter22") == f"cannot parse {MASK}"

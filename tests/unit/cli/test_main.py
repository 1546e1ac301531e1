"""The commands: what they print, how they end, and how they ask a cluster that is failing over."""

import contextlib
import json
import os
import re
import shlex
import signal
import subprocess
import sys
import termios
import threading
import time
from http.server import BaseHTTPRequestHandler, HTTPServer

import pytest
from typer.testing import CliRunner

from jobserver import __version__
from jobserver.cli import db, demo, moves, scripts, status
from jobserver.cli.credentials import DEFAULT_RETRY_TIMEOUT, client
from jobserver.cli.main import app
from jobserver.cli.up import Stopped, base_sections, ended_text, ending_signals, ignoring_signals
from jobserver.local.ports import free_ports
from jobserver.model.errors import BadRequest, LocalPartFailed, MoveRefused, SettingsRefused, WrongSchema
from jobserver.settings.document import default_file


def jobserver(*words):
    return subprocess.run(
        [sys.executable, "-m", "jobserver.cli.main", *map(str, words)],
        capture_output=True,
        text=True,
        check=False,
    )


@pytest.fixture
def service(tmp_path):
    """An HTTP service that gives the prepared answers, one after another, and notes what it was asked."""
    answers, asked = [], []

    class Handler(BaseHTTPRequestHandler):
        def do_POST(self):
            body = self.rfile.read(int(self.headers.get("Content-Length", 0)))
            asked.append((self.path, dict(self.headers), body))
            code, answer = answers.pop(0)
            if code is None:
                return  # the connection closes without an answer, as when a server is killed
            data = json.dumps(answer).encode()
            self.send_response(code)
            self.send_header("Content-Length", str(len(data)))
            self.end_headers()
            self.wfile.write(data)

        do_GET = do_DELETE = do_POST

        def log_message(self, *args):
            pass

    server = HTTPServer(("127.0.0.1", 0), Handler)
    thread = threading.Thread(target=server.serve_forever, args=(0.01,), daemon=True)
    thread.start()
    server.answers, server.asked = answers, asked
    server.url = f"http://127.0.0.1:{server.server_port}"
    yield server
    server.shutdown()
    server.server_close()
    thread.join()


PICTURE = {
    "servers": [
        {"id": "s1", "url": "http://a:1", "pid": 11, "state": "alive"},
        {"id": "s2", "url": "http://a:2", "pid": 12, "state": "draining"},
    ],
    "leader": "s2",
    "contexts": [
        {
            "name": "demo",
            "id": "x",
            "state": "RUNNING",
            "epoch": 3,
            "owner": "s1",
            "driver": {"host": "a", "pid": 21, "jvm_pid": 22},
            "standbys": [{"server": "s2", "mode": "hot"}],
            "last_failover": {"at": "2026-01-31T12:00:00Z", "kind": "adopted", "seconds": 0.213},
        }
    ],
}


def cells(table):
    return [list(column.cells) for column in table.columns]


def test_a_good_settings_file_is_called_good(tmp_path):
    file = tmp_path / "a.yaml"
    file.write_text("ha: {claim_stagger: 50ms}\n")
    done = jobserver("config", "check", file)
    assert (done.returncode, done.stdout) == (0, f"{file} is valid.\n")


def test_a_bad_settings_file_is_refused_with_its_sentences_and_no_stack(tmp_path):
    file = tmp_path / "a.yaml"
    file.write_text("ha: {claim_stager: 50ms}\n")
    for command in (("config", "check", file), ("serve", "--config", file), ("up", "--config", file)):
        done = jobserver(*command)
        assert done.returncode == 1
        assert done.stderr == "ha.claim_stager is not a known setting; did you mean ha.claim_stagger?\n"


def test_an_address_that_no_server_could_use_is_no_good_setting(tmp_path):
    file = tmp_path / "a.yaml"
    file.write_text("database: {url: 'mysql://127.0.0.1/jobs?wait=1'}\n")
    done = jobserver("config", "check", file)
    assert done.returncode == 1
    assert done.stderr.startswith("the database URL has unknown parameters: wait (supported: ")
    file.write_text(
        "database: {url: 'mysql://127.0.0.1/jobs'}\n"
    )  # the environment of the servers names the user
    assert jobserver("config", "check", file).returncode == 0


def test_the_default_settings_file_can_be_printed():
    assert jobserver("config", "default").stdout == default_file()


def test_commands_for_settings_users_and_database_tell_programs_the_same_as_json(tmp_path):
    file, users, saved = (tmp_path / name for name in ("a.yaml", "users.yaml", "all.jsonl"))
    file.write_text(
        f"database: {{url: 'sqlite:///{tmp_path}/j.db'}}\ncheckpoint: {{root: '{tmp_path}/checkpoints'}}\n"
    )
    (tmp_path / "checkpoints").mkdir()

    def told(*words, given=None):
        done = CliRunner().invoke(app, [*map(str, words), "--json"], input=given, catch_exceptions=False)
        assert done.exit_code == 0, done.output
        return json.loads(done.stdout)

    user = told("config", "user", "ann", "--permission", "jobs", given="secret\n")
    assert user["ann"]["permissions"] == ["jobs"]
    users.write_text(json.dumps({"users": user}))
    assert told("config", "check-users", users) == {"file": str(users), "users": 1}
    assert told("config", "check", file) == {"file": str(file), "good": True}
    assert told("config", "default")["zookeeper"]["session_timeout"] == "4s"
    assert told("db", "current", "--config", file) == {"revision": None}
    revision = told("db", "upgrade", "--config", file)
    assert revision["revision"]
    assert told("db", "current", "--config", file) == told("db", "check", "--config", file) == revision
    pruned = told("db", "prune", "--dry-run", "--config", file)
    assert (pruned["dryRun"], pruned["jobs"], pruned["unfinished"]) == (True, 0, [])
    exported = told("db", "export", saved, "--config", file)
    assert exported["file"] == str(saved)
    assert told("db", "import", saved, "--config", file) == exported


def test_a_file_that_cannot_be_read_or_written_is_named_in_a_sentence(tmp_path, service):
    latin = tmp_path / "latin.conf"
    latin.write_bytes("a = ü".encode("latin-1"))
    absent = tmp_path / "absent" / "rows.json"
    for words, sentence in (
        (("submit", "x", "--main", "y", "--config", latin), f"{latin} is not valid UTF-8 (at byte 4)"),
        (("sql", "select 1", "--out", absent), f"directory not found: {absent.parent}"),
    ):
        done = jobserver(*words, *(("--url", service.url) if words[0] != "db" else ()))
        assert (done.returncode in (1, 2), sentence in done.stderr, "Traceback" in done.stderr) == (
            True,
            True,
            False,
        )


def test_who_makes_a_user_that_may_do_nothing_is_told_so():
    for words, hint in (((), True), (("--permission", "jobs"), False)):
        done = CliRunner().invoke(app, ["config", "user", "ann", *words], input="secret\n")
        assert ("ann has no permissions" in done.stderr) == hint
        assert done.stdout.startswith("  ann:\n")


def test_the_command_starts_without_loading_what_it_does_not_need():
    code = (
        "import sys, jobserver.cli.main;"
        "print([m for m in ('aiohttp', 'sqlalchemy', 'pydantic', 'kazoo', 'pyspark') if m in sys.modules])"
    )
    done = subprocess.run([sys.executable, "-c", code], capture_output=True, text=True, check=True)
    assert done.stdout == "[]\n"


def test_the_command_tells_its_version_and_each_part_its_options():
    assert jobserver("--version").stdout == f"jobserver {__version__}\n"
    assert "--version" in jobserver("-h").stdout
    for words in (("sql",), ("config", "check")):
        assert jobserver(*words, "-h").stdout == jobserver(*words, "--help").stdout != ""


def test_token_help_lists_revoke_and_hides_its_alias():
    listed = jobserver("token", "--help").stdout
    assert "revoke" in listed
    assert "withdraw" not in listed


def test_a_schema_is_made_and_told(tmp_path):
    file = tmp_path / "a.yaml"
    file.write_text(f"database: {{url: 'sqlite:///{tmp_path}/j.db'}}\n")
    with pytest.raises(WrongSchema, match="jobserver db upgrade"):
        db.check(file)
    assert "no tables yet" in db.current(file).sentence
    assert "at revision" in db.upgrade(file).sentence
    assert "at revision" in db.current(file).sentence
    assert "is compatible with this version" in db.check(file).sentence


def test_status_of_nobody_is_one_sentence():
    url = f"http://127.0.0.1:{free_ports(1)[0]}"
    done = jobserver("status", "--url", url)
    assert done.returncode == 1
    assert f"Cannot connect to a server at {url}. Start a local cluster" in done.stderr
    assert done.stderr.count("\n") == 1


def test_who_asks_at_a_terminal_where_no_server_is_learns_at_once_what_to_do():
    urls = [f"http://127.0.0.1:{port}" for port in free_ports(2)]
    began = time.monotonic()
    drawn = on_terminal("jobs", JOBSERVER_URL=" ".join(urls))
    assert time.monotonic() - began < DEFAULT_RETRY_TIMEOUT
    assert (
        f"{', '.join(urls)}. Start a local cluster with `jobserver up`, or specify other servers with `--url`."
        in drawn
    )


def test_a_script_may_ask_a_server_that_is_still_starting(service):
    service.answers.append((200, []))
    port = free_ports(1)[0]
    asking = subprocess.Popen(
        [sys.executable, "-m", "jobserver.cli.main", "jobs", "--json", "--url", f"http://127.0.0.1:{port}"],
        stdout=subprocess.PIPE,
        stderr=subprocess.PIPE,
        text=True,
    )
    assert "Cannot connect to a server" in asking.stderr.readline()
    late = HTTPServer(("127.0.0.1", port), service.RequestHandlerClass)
    late.handle_request()
    late.server_close()
    assert asking.communicate() == ("[]\n", "")


def test_status_as_json_is_the_answer_as_it_is(service):
    service.answers.append((200, PICTURE))
    done = jobserver("status", "--json", "--url", service.url)
    assert json.loads(done.stdout) == PICTURE


def test_an_invalid_query_is_told_without_the_words_of_older_clients(service, tmp_path):
    for message, told in {
        "One(SparkJobInvalid([PARSE_SYNTAX_ERROR] near 'slect'.\n== SQL ==))": "[PARSE_SYNTAX_ERROR] near 'slect'.\n== SQL ==",
        "Many(SparkJobInvalid(no a (or b)), SparkJobInvalid(no c))": "no a (or b)\nno c",
    }.items():
        service.answers += [(400, {"status": "VALIDATION FAILED", "result": {"message": message}})] * 2
        for more in ((), ("--out", tmp_path / "rows.json")):
            done = jobserver("sql", "slect 1", "--url", service.url, *more)
            assert (done.returncode, done.stderr) == (1, f"{told}\n")


def test_a_drain_that_has_nowhere_to_move_contexts_to_is_not_waited_for_for_ever(service):
    last = {"id": "s1", "state": "draining", "contexts": 2, "leaving": ["a", "b"], "kept_drivers": []}
    service.answers += [(202, {}), (200, {"servers": [last, {"id": "s2", "state": "drained"}]})]
    with pytest.raises(MoveRefused, match="2 contexts remain, and no other server accepts contexts"):
        moves.drain(client([service.url]), "s1", "1s", keep_drivers=False, wait=True, patience=0.0)


def test_a_refused_move_is_told_with_its_status(service):
    service.answers += [(409, {"status": "ERROR", "result": "s2 drains"}), (404, {"result": "no server s9"})]
    with pytest.raises(MoveRefused, match=r"^Request rejected \(409\): s2 drains$"):
        moves.switchover(client([service.url]), "ctx", "s2", "30", keep_driver=False)
    with pytest.raises(BadRequest, match=r"^Request rejected \(404\): no server s9$"):
        moves.undrain(client([service.url]), "s9")
    assert service.asked[0][0] == "/contexts/ctx/switchover?to=s2&grace=30000ms&keep-driver=false"


def test_a_grace_that_is_no_length_of_time_is_refused_before_anything_is_sent(service):
    with pytest.raises(BadRequest, match="--grace must be a duration"):
        moves.drain(client([service.url]), "s1", "soon", keep_drivers=False, wait=True)
    assert service.asked == []


def test_status_lists_the_versions_of_the_servers_if_they_differ():
    def text(*versions):
        servers = [
            {**one, "version": version} for one, version in zip(PICTURE["servers"], versions, strict=True)
        ]
        return status.versions_text({"servers": servers})

    assert text("0.2.0", "0.2.0") == status.versions_text(PICTURE) == ""
    assert text("0.1.0", "0.2.0+g1a2b3c4d") == "Versions: 0.1.0 on s1, 0.2.0+g1a2b3c4d on s2"


def test_status_names_the_drivers_that_a_drain_left_on_a_machine():
    kept = {**PICTURE["servers"][1], "kept_drivers": ["demo"]}
    states = cells(status.servers_table({**PICTURE, "servers": [PICTURE["servers"][0], kept]}))[-1]
    assert states == ["alive", "draining, leader (drivers kept: demo)"]


def test_status_shows_leader_owner_driver_standbys_and_the_last_failover():
    assert cells(status.servers_table(PICTURE))[-1] == ["alive", "draining, leader"]
    contexts, failovers = cells(status.contexts_table(PICTURE)), cells(status.failovers_table(PICTURE))
    assert [column[0] for column in contexts] == ["demo", "RUNNING", "s1", "pid 21 on a", "s2 (hot)"]
    assert [column[0] for column in failovers] == ["demo", "2026-01-31T12:00:00Z", "adopted", "0.21 s", "3"]


def test_status_lists_only_replicas_with_their_lag_and_share():
    replica = {"server": "s2", "mode": "hot", "replica": {"lag": 1.5, "queries": 30, "share": 0.375}}
    table = status.replicas_table(
        {"contexts": [{"name": "shop", "standbys": [{"server": "s3", "mode": "hot"}, replica]}]}
    )
    assert [list(column.cells) for column in table.columns] == [["shop"], ["s2"], ["1.5 s"], ["30"], ["38%"]]


def test_status_shows_dashes_for_what_a_starting_context_does_not_have():
    empty = {"name": "x", "state": "STARTED", "epoch": 0, "owner": None, "driver": None, "standbys": []}
    picture = {"contexts": [{**empty, "last_failover": None}]}
    assert [column[0] for column in cells(status.contexts_table(picture))] == ["x", "STARTED", "-", "-", "-"]
    assert status.failovers_table(picture).row_count == 0


def on_terminal(*words, typed="", **environment):
    """What a command draws on a terminal of 80 columns, where this is typed."""
    code = "import sys, jobserver.cli.main; jobserver.cli.main.main()"
    ours, terminal = os.openpty()
    termios.tcsetwinsize(terminal, (24, 80))
    environment = {**os.environ, "TERM": "xterm", **environment}
    running = subprocess.Popen(
        [sys.executable, "-c", code, *map(str, words)],
        stdin=terminal,
        stdout=terminal,
        stderr=terminal,
        env=environment,
    )
    os.close(terminal)
    os.write(ours, typed.encode())
    drawn = b""
    with contextlib.suppress(OSError):  # so the terminal ends
        while piece := os.read(ours, 2**16):
            drawn += piece
    os.close(ours)
    running.wait()
    return re.sub(r"\x1b\[[0-9;]*m", "", drawn.decode().replace("\r\n", "\n"))


def a_cluster_of_usual_names():
    servers = [
        {
            "id": f"s{at}",
            "url": f"http://spark-{at}.local:8090",
            "pid": 4194303,
            "state": "alive",
            "warm_drivers": 1,
        }
        for at in (1, 2, 3)
    ]
    driver = {"host": "spark-1.local", "pid": 4194304, "jvm_pid": 4194305}
    standbys = [{"server": "s2", "mode": "hot"}, {"server": "s3", "mode": "warm"}]
    return {
        "servers": servers,
        "leader": "s3",
        "contexts": [{**PICTURE["contexts"][0], "name": "shop", "driver": driver, "standbys": standbys}],
    }


def test_lists_fit_into_80_columns_and_cut_nothing(service):
    picture = a_cluster_of_usual_names()
    job = {
        "jobId": "6d4b4cbe-1f7b-4e2c-8f47-6a3b8d3f0f3d",
        "status": "FINISHED",
        "contextId": "c1",
        "context": "shop",
    }
    job |= {"classPath": "sales:totals", "startTime": "2026-01-31T12:00:00.000Z", "duration": "0.1 secs"}
    own = {**job, "context": "9b2eef01-faf4-4c55-b328-11d4b41269f4-sales:totals"}
    service.answers += [(200, picture), (200, [job, own]), (200, []), (200, [job]), (200, [])]
    drawn = on_terminal("status", "--url", service.url)
    assert all(server["url"] in drawn and str(server["pid"]) in drawn for server in picture["servers"])
    assert "pid 4194304 on spark-1.local" in drawn
    listed = on_terminal("jobs", "--url", service.url)
    for line, context in zip(listed.splitlines()[1:3], ("shop", "-"), strict=True):
        assert line.split() == [job["jobId"], "FINISHED", "sales:totals", context]
    assert max(map(len, (drawn + listed).splitlines())) <= 80
    assert job["startTime"] in jobserver("jobs", "--url", service.url).stdout, "there is room for all of it"


@pytest.mark.parametrize(
    ("typed", "sent"),
    [
        ("yes", ["/contexts/shop"]),
        ("keep", ["/contexts/shop", "/contexts/shop?keep-checkpoint=true"]),
        ("", []),
        ("what", []),
    ],
)
def test_who_deletes_a_context_at_a_terminal_is_asked_about_its_data(service, typed, sent):
    service.answers += [(200, {"id": "c1"})] * 2
    drawn = on_terminal("delete", "shop", "--url", service.url, typed=f"{typed}\n")
    assert "permanently deletes its named objects" in drawn
    assert [path for path, *_ in service.asked] == sent
    assert ("Nothing was deleted." in drawn) == (not sent)


def test_nobody_is_asked_who_says_yes_before(service):
    service.answers.append((200, {}))
    assert on_terminal("delete", "shop", "--yes", "--url", service.url) == "Context shop was deleted.\n"


def test_names_are_shown_as_they_were_typed(service):
    name = "sales[eu] :warning: [bold]x[/]"
    service.answers += [(200, {**PICTURE, "contexts": [{**PICTURE["contexts"][0], "name": name}]})]
    assert name in on_terminal("status", "--url", service.url)


def test_no_control_character_of_a_job_reaches_a_terminal_and_all_of_them_a_program(service):
    value = "\x1b]0;title\x07 \x9b2J done"
    ended = {"jobId": "j", "status": "FINISHED", "result": value}
    service.answers += [(202, {"jobId": "j"}), (200, ended)] * 2
    words = ("submit", "code", "--main", "x:y", "--sync", "--url", service.url)
    assert on_terminal(*words).endswith("\\x1b]0;title\\x07 \\x9b2J done\n")
    assert jobserver(*words).stdout == f"{value}\n"
    service.answers.append((404, {"result": "no job \x1b[2J"}))
    assert on_terminal("kill", "j", "--url", service.url) == "no job \\x1b[2J\n"
    schema, cells = [{"name": "a\x1b"}, {"name": "list"}], ["b\x1b", ["é\x9b"]]
    rows = {"schema": schema, "rows": [cells], "truncated": False}
    service.answers += [(202, {"jobId": "j"}), (200, {**ended, "result": rows})]
    drawn = on_terminal("sql", "select 1", "--url", service.url)
    assert "a\\x1b" in drawn
    assert "b\\x1b" in drawn
    assert '["é\\x9b"]' in drawn


PYTHON_STACK = """Traceback (most recent call last):
  File "/opt/jobserver/job_process/process.py", line 1, in run
    return job.run()
  File "/var/driver/code/0123abcd/shop/prices.py", line 7, in total
    return row["price"]
KeyError: 'price'
"""
SCALA_STACK = """java.util.NoSuchElementException: None.get
\tat scala.None$.get(Option.scala:627)
\tat shop.Prices$.runJob(Prices.scala:7)
\tat java.base/java.lang.Thread.run(Thread.java:840)
"""


@pytest.mark.parametrize(
    ("name", "message", "stack", "frames"),
    [
        ("KeyError", "'price'", PYTHON_STACK, ['  File "shop/prices.py", line 7, in total', '    return row["price"]']),
        ("java.util.NoSuchElementException", "None.get", SCALA_STACK, ["\tat shop.Prices$.runJob(Prices.scala:7)"]),
    ],
    ids=["python", "scala"],
)  # fmt: skip
def test_a_failed_job_shows_its_own_frames_and_the_whole_stack_only_on_request(
    service, name, message, stack, frames
):
    end = {
        "jobId": "j",
        "status": "ERROR",
        "result": {"message": message, "errorClass": name, "stack": stack},
    }
    service.answers += [(202, {"jobId": "j"}), (200, end)] * 2
    command = ("submit", "shop", "--main", "shop.Prices", "--sync", "--url", service.url)
    first, *rest, hint = jobserver(*command).stderr.splitlines()
    assert (first, rest) == (f"job j ERROR: {name}: {message}", frames)
    assert "`jobserver logs j`" in hint
    done = jobserver("--stack", *command)
    assert (done.returncode, done.stderr) == (3, f"{first}\n{stack}")


@pytest.mark.parametrize(
    ("end", "code", "told"),
    [
        ({"status": "FINISHED", "result": None}, 0, ""),
        (
            {"status": "ERROR", "result": {"message": "exit code 7", "stack": "x"}},
            3,
            "job j ERROR: exit code 7\n",
        ),
    ],
)
def test_a_python_file_runs_as_a_script_whose_output_is_printed(service, tmp_path, end, code, told):
    script = tmp_path / "daily-report.py"
    script.write_text("print('sold 5')\n")
    service.answers += [(200, {}), (202, {"jobId": "j"}), (200, {"jobId": "j", **end}), (200, "sold 5")]
    words = ("--context", "shop", "--sync", "--url", service.url, "--", "--day", "2026-01-01")
    done = jobserver("submit", script, *words)
    assert (done.returncode, done.stdout, done.stderr) == (code, '"sold 5"', told)
    (_, submitted, _, printed) = service.asked
    assert "mainClass=daily_report%3A__main__&cp=daily-report" in submitted[0]
    assert submitted[2].decode().strip() == 'arguments = ["--day", "2026-01-01"]'
    assert printed[0] == "/jobs/j/log?offset=0"


JOBS = """
import logging
log = logging.getLogger(__name__)
def totals(spark, env, config): return rows(spark)
def rows(spark): return 1
class Largest:
    def run_job(self, context, runtime, data): return 1
"""


@pytest.mark.parametrize(
    ("source", "words", "told"),
    [
        (
            JOBS,
            ["code.py"],
            "Specify --main code:totals or --main code.Largest, or use --main code:__main__ to run it as a script",
        ),
        (
            JOBS,
            ["code.py", "--main", "code:totals", "--", "--day", "1"],
            "--day 1. Only scripts accept arguments",
        ),
        ("", ["code"], "the entry point of code. Specify --main package.module:function"),
        ("", ["absent.py"], "file not found: absent.py"),
    ],
)
def test_who_does_not_say_what_to_run_is_told_what_there_is(tmp_path, monkeypatch, source, words, told):
    monkeypatch.chdir(tmp_path)
    (tmp_path / "code.py").write_text(source)
    done = jobserver("submit", *words)
    assert (done.returncode, done.stdout, told in done.stderr) == (2, "", True), done.stderr


def test_a_script_is_told_from_jobs_by_what_it_calls():
    calls = "def run(spark, day, path): pass\n"
    assert list(scripts.jobs_in(calls.encode())) == [":run"]
    for more in ("run(1, 2, 3)", "if __name__ == '__main__': start()", "if"):
        assert list(scripts.jobs_in(f"{calls}{more}".encode())) == []


@pytest.mark.parametrize("given", ["option", "options", "environment"])
def test_status_asks_the_next_server_of_several_when_one_is_away(service, given):
    dead = f"http://127.0.0.1:{free_ports(1)[0]}"
    words = {"option": ["--url", f"{dead} {service.url}"], "options": ["--url", dead, "--url", service.url]}
    service.answers.append((200, PICTURE))
    done = CliRunner().invoke(
        app,
        ["status", "--json", *words.get(given, [])],
        env={"JOBSERVER_URL": f"{dead} {service.url}"} if given == "environment" else {},
        catch_exceptions=False,
    )
    assert json.loads(done.stdout) == PICTURE


def test_the_demo_refuses_a_directory_with_the_data_of_another_cluster(tmp_path):
    (tmp_path / "jobserver.db").touch()
    with pytest.raises(LocalPartFailed, match="requires an empty directory"):
        demo.run(tmp_path, 3, 18000, None, keep=False)


def test_the_standby_option_goes_over_the_settings_file(tmp_path):
    file = tmp_path / "a.yaml"
    file.write_text("ha: {standby: hot, claim_stagger: 50ms}\n")
    assert base_sections("cold", file) == {"ha": {"standby": "cold", "claim_stagger": "50ms"}}
    assert base_sections(None, file)["ha"]["standby"] == "hot"
    assert base_sections(None, None) == {}


def test_files_of_the_settings_are_looked_for_where_up_was_started(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    (tmp_path / "users.yaml").touch()
    (tmp_path / "code.py").touch()
    file = tmp_path / "a.yaml"
    file.write_text(
        "access: {users_file: users.yaml}\nbinaries: {preload: {code: code.py}}\n"
        "database: {password_file: in-the-folder-of-each-server}\ncontexts: {predefined: {shop: {num-cpu-cores: 1}}}\n"
    )
    assert base_sections(None, file) == {
        "access": {"users_file": f"{tmp_path}/users.yaml"},
        "binaries": {"preload": {"code": f"{tmp_path}/code.py"}},
        "database": {"password_file": "in-the-folder-of-each-server"},
        "contexts": {"predefined": {"shop": {"num-cpu-cores": 1}}},
    }


def test_settings_are_no_good_whose_files_no_server_could_read(tmp_path):
    file = tmp_path / "a.yaml"
    for settings, fault in {
        "access: {users_file: absent.yaml}": "access.users_file: absent.yaml cannot be read",
        "binaries: {preload: {code: absent.py}}": "binaries.preload: code: absent.py cannot be read",
    }.items():
        file.write_text(settings)
        done = jobserver("config", "check", file)
        assert (done.returncode, done.stderr.startswith(fault)) == (1, True), done.stderr


def test_settings_are_checked_before_anything_is_started(tmp_path):
    file = tmp_path / "a.yaml"
    file.write_text("driver: {warm_drivers: 0}\n")
    with pytest.raises(SettingsRefused, match="no warm standby would ever be available"):
        base_sections("warm", file)


def test_who_loses_a_server_of_up_is_told_the_command_that_starts_it_again(tmp_path):
    settings = tmp_path / "my cluster" / "server.yaml"
    told = ended_text("s1", -signal.SIGKILL, settings)
    assert told.startswith("Server s1 has exited (killed by SIGKILL). ")
    assert shlex.split(told.partition(": ")[2]) == ["jobserver", "serve", "--config", str(settings)]


@pytest.mark.parametrize("number", [signal.SIGINT, signal.SIGTERM, signal.SIGHUP])
def test_every_signal_that_asks_for_the_end_ends_the_command_the_same_way(number):
    with pytest.raises(Stopped), ending_signals():
        signal.raise_signal(number)


def test_a_second_signal_before_the_cleanup_has_begun_does_not_skip_it():
    with ending_signals():
        with pytest.raises(Stopped):
            signal.raise_signal(signal.SIGINT)
        signal.raise_signal(signal.SIGTERM)


def test_a_second_signal_does_not_disturb_the_cleaning_up():
    with ending_signals(), ignoring_signals():
        signal.raise_signal(signal.SIGINT)

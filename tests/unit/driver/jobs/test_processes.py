"""Python jobs in real processes, from the driver's order to what is left of them. Only the JVM is missing."""

import contextlib
import itertools
import json
import os
import select
import signal
import socket
import subprocess
import sys
import threading
import time
from collections import deque
from pathlib import Path
from types import SimpleNamespace
from unittest.mock import MagicMock

import pytest

from jobserver.driver.jobs import processes
from jobserver.driver.jobs.processes import JobProcesses, Kills
from jobserver.driver.jobs.python_jobs import PythonJobs, facts_of
from jobserver.driver.jobs.rebuilding import makes
from jobserver.driver.jobs.requests import Requests
from jobserver.driver.orders import JobFailed, RunOrder
from jobserver.driver.threads.jobthreads import JobThreads, RunningAttempt
from jobserver.driver.threads.killing import Killer
from jobserver.job_process.loading import LoadRefused
from jobserver.model import AttemptRef, BinaryType, OutcomeKind, Pool
from jobserver.model.contexts.memory import JOB_LIMIT_VARIABLE
from sparkjobserver.api import JobEnvironment
from tests.fakes.named_objects import LIMIT, in_thread
from tests.fakes.uploads import Place


class Output:
    """The output of an attempt."""

    def __init__(self):
        self.data = b""
        self.written = threading.Condition()

    def write(self, data):
        with self.written:
            self.data += data
            self.written.notify_all()

    def await_text(self, text):
        with self.written:
            assert self.written.wait_for(lambda: text in self.data, LIMIT), self.data


class Run:
    """One attempt, and what became of it. `pid`: its process."""

    def __init__(self, number):
        self.attempt = RunningAttempt(
            AttemptRef(f"job-{number}", 1), f"group-{number}", "batch", log=Output()
        )
        self.result = None

    @property
    def output(self):
        return self.attempt.log.data.decode()

    @property
    def pid(self):
        return self.attempt.process.pid


class Driver:
    """The driver's side of job processes."""

    def __init__(self, folder):
        self.place = Place(folder)
        self.spark = spark = MagicMock()
        spark.context._jvm.java.lang.ProcessHandle.current().pid.return_value = 0
        self.gone = threading.Event()
        self.processes = JobProcesses(spark, folder / "values", {}, self._answer, self.gone.set)
        self.jobs = PythonJobs(self.place.uploads, self.processes, 10**6, 1.0)
        self.killer = Killer(Kills(spark, self.processes), LIMIT)
        self._numbers = itertools.count(1)

    def _answer(self, process, channel):
        Requests(SimpleNamespace(processes=self.processes, exchange=MagicMock()), process, channel).serve()

    def run(self, source, main="job:run", config="{}", started=lambda run: None, objects=None):
        """Run a job of this module and give its process back. Raises what says that it failed."""
        run = Run(next(self._numbers))
        data = source.encode()
        code = self.place.unpacked(data, main, BinaryType.PYTHON)
        self.place.stored[code.source.digest] = data
        binary = SimpleNamespace(name="b", type=BinaryType.PYTHON, digest=code.source.digest, path=None)
        order = RunOrder(run.attempt.ref, main, (binary,), config, Pool.BATCH)
        job = self.jobs.begin(
            order, run.attempt, JobEnvironment(run.attempt.ref.job_id, objects, None, epoch=1)
        )
        started(run)
        try:
            run.problems = job.validate()
            run.result = None if run.problems else job.run()
            return run
        finally:
            self.processes.give_back(run.attempt.process)

    def end(self):
        """Let the template end, and with it all of them."""
        self.processes._start_fork_server = lambda: None
        if self.processes._orders is not None:
            self.processes._orders.shutdown(socket.SHUT_RDWR)


@pytest.fixture(scope="module")
def driver(tmp_path_factory):
    yield from started_driver(tmp_path_factory)


@pytest.fixture
def own_driver(tmp_path_factory):
    """A driver that a test may break."""
    yield from started_driver(tmp_path_factory)


def started_driver(tmp_path_factory):
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(processes, "FORK_SERVER", "tests.fakes.job_template")
        patch.setattr(processes, "java_classes", MagicMock())
        patch.setattr(processes, "LEAVING", 0.1)
        patch.setattr(processes.java_classes.new(), "open", lambda name, token: place_in_jvm())
        folder = tmp_path_factory.mktemp("driver")
        patch.setenv("NO_FORKS", str(folder / "no-forks"))
        made = Driver(folder)
        yield made
        made.end()


def place_in_jvm():
    return MagicMock(port=lambda: 1, close=lambda milliseconds: 0)


def job(body, before=""):
    """A module with a function whose body this is."""
    lines = "".join(f"    {line}\n" for line in body.splitlines())
    return f"import logging, os, signal, socket, sys, threading, time\n{before}\ndef run(spark, env, config):\n{lines}"


def test_a_job_gets_its_session_and_configuration_and_returns_json(driver):
    run = driver.run(job("return [spark, env.job_id, config['a'], {1: None}]"), config='{"a": "größer"}')
    name = run.attempt.ref.job_id
    assert run.result == f'["session of job {name}","{name}","gr\\u00f6\\u00dfer",{{"1":null}}]'


def test_the_next_job_of_the_same_code_runs_in_the_same_process_and_one_of_other_code_does_not(driver):
    code = job("seen.append(1)\nreturn len(seen)", "seen = []")
    first, second, other = driver.run(code), driver.run(code), driver.run(code + "\n# new")
    assert [one.result for one in (first, second, other)] == ["1", "2", "1"]
    assert first.pid == second.pid != other.pid


def test_each_process_draws_random_numbers_of_its_own(driver):
    draw = job("import random\nreturn [random.random(), sys.modules['numpy.random'].random()]")
    first, second = (json.loads(driver.run(f"{draw}# {number}").result) for number in range(2))
    assert set(first).isdisjoint(second)


@pytest.mark.parametrize(
    "deed",
    [
        "os.chdir('/')",
        "os.environ['X'] = '1'",
        "sys.path.append('/x')",
        "os.umask(0o077)",
        "import resource\nresource.setrlimit(resource.RLIMIT_FSIZE, (2**40, 2**40))",
        "signal.alarm(600)",
        "socket.setdefaulttimeout(1)",
        "sys.setrecursionlimit(5000)",
        "logging.disable()",
        "logging.getLogger().setLevel('DEBUG')",
        "logging.getLogger().addHandler(logging.NullHandler())",
        "os.dup2(os.open('/dev/null', os.O_WRONLY), 1)",
        "os.close(2)",
        "signal.signal(signal.SIGTERM, signal.SIG_IGN)",
        "signal.signal(signal.SIGCHLD, signal.SIG_IGN)",
        "threading.Thread(target=time.sleep, args=[60]).start()",
        "threading.Thread(target=time.sleep, args=[60], daemon=True).start()",
        "if os.fork() == 0: time.sleep(60)",
        "if os.fork() == 0: os._exit(0)",
        "folder = __import__('tempfile').mkdtemp()\nos.chdir(folder)\nos.rmdir(folder)",
    ],
)
def test_a_process_that_a_job_has_changed_serves_no_other(driver, deed):
    code = job(f"if config['first']:\n    {deed.replace(chr(10), chr(10) + '    ')}\nreturn os.getpid()")
    first = driver.run(code, config='{"first": true}')
    second = driver.run(code, config='{"first": false}')
    assert int(first.result) == first.pid != second.pid == int(second.result)
    assert first.attempt.process.ended.wait(LIMIT)
    assert first.attempt.process.control.socket.fileno() == -1


@pytest.mark.parametrize("fresh", ["false", "true"])
def test_what_a_job_has_left_to_threads_and_to_its_end_is_done(driver, monkeypatch, fresh):
    monkeypatch.setattr(processes, "LEAVING", LIMIT)
    monkeypatch.setattr(driver.jobs, "context", facts_of({"python.fresh-processes": fresh}))
    run = driver.run(
        job("atexit.register(print, 'told')\nthreading.Timer(0.1, print, ['sent']).start()", "import atexit")
    )
    run.attempt.log.await_text(b"sent\ntold\n")


@pytest.mark.parametrize(
    "deed",
    [
        "sys.stdout.close()",
        "sys.stdout = None",
        "threading.Thread(target=print).start()\n[one.join() for one in threading.enumerate() if one.name != 'MainThread']",
        "os.waitpid(os.posix_spawn('/bin/true', ['true'], {}), 0)",
        "os.environ['X'] = '1'\ndel os.environ['X']",
        "os.environ.setdefault('KMP_INIT_AT_FORK', 'FALSE')",
        "raise ValueError('wrong')",
        "raise SystemExit(3)",
    ],
)
def test_a_job_that_leaves_nothing_leaves_its_process_to_the_next(driver, deed):
    code = job(f"if config['first']:\n    {deed.replace(chr(10), chr(10) + '    ')}\nprint('told')")
    pids = []
    with contextlib.suppress(JobFailed):
        driver.run(code, config='{"first": true}', started=lambda run: pids.append(run.pid))
    second = driver.run(code, config='{"first": false}')
    assert second.pid == pids[0]
    assert second.output == "told\n"


def test_where_each_job_is_to_have_a_fresh_process_it_has_one(driver, monkeypatch):
    monkeypatch.setattr(driver.jobs, "context", facts_of({"python.fresh-processes": "true"}))
    code = job("return 'fresh'")
    assert driver.run(code).pid != driver.run(code).pid


def test_paths_of_the_context_come_after_all_others(driver, monkeypatch):
    monkeypatch.setattr(driver.jobs, "context", facts_of({"python.paths": "/c, /d", "a": 1}))
    path = driver.run(job("return sys.path[:1] + sys.path[-2:]")).result
    assert path.endswith('"/c","/d"]')
    assert str(driver.place.folder) in path.split(",")[0]


def test_output_comes_whole_and_in_its_order_also_from_children(driver):
    run = driver.run(
        job(
            "print('one')\nos.system('echo two')\nlogging.getLogger('mine').info('three')\nos.write(2, b'four\\n')\n"
            "sys.stdout.write('five \\ud800')"
        )
    )
    lines = run.output.splitlines()
    assert [lines[0], lines[1], lines[3], lines[4]] == ["one", "two", "four", "five \\ud800"]
    assert lines[2].endswith("INFO mine: three")


def test_output_that_never_ends_lets_the_driver_attend_to_others():
    reading, writing = os.pipe()
    os.set_blocking(reading, False)
    process, pieces = processes.JobProcess(MagicMock(), MagicMock(), reading, None, "tag"), itertools.count()

    def write(data):
        assert next(pieces) < 100
        os.write(writing, data)

    process.attempt = SimpleNamespace(log=SimpleNamespace(write=write))
    os.write(writing, b"again")
    assert process.read_output()
    os.close(writing)
    os.close(reading)


def test_a_script_gets_its_arguments_and_fails_with_its_exit_code(driver):
    script = "import sys\nif __name__ == '__main__':\n    print(sys.argv[1:])\n    sys.exit(int(sys.argv[1]))"
    run = driver.run(script, "tool:__main__", '{"arguments": [0, "b"]}')
    assert (run.result, run.output) == ("null", "['0', 'b']\n")
    with pytest.raises(JobFailed, match="exit code 4"):
        driver.run(script, "tool:__main__", '{"arguments": [4]}')


CHECKED = """
from sparkjobserver.api import ValidationProblem
class Checked:
    def validate(self, context, env, config):
        return [ValidationProblem("no a")] if "a" not in config else config["a"]
    def run_job(self, context, env, data):
        return data
"""


def test_a_class_checks_its_input_first(driver):
    assert driver.run(CHECKED, "job.Checked").problems == ["no a"]
    assert driver.run(CHECKED, "job.Checked", '{"a": 7}').result == "7"


@pytest.mark.parametrize(
    ("body", "error_class", "text"),
    [
        ("return 1 / 0", "ZeroDivisionError", "division by zero"),
        ("sys.exit('enough')", "SystemExit", "instead of returning a result"),
        ("os._exit(3)", "JobProcessEnded", "ended with exit code 3"),
        (
            "os.kill(os.getpid(), signal.SIGKILL)",
            "JobProcessEnded",
            "terminated by SIGKILL, possibly because the machine ran out",
        ),
        ("os.kill(os.getpid(), signal.SIGSEGV)", "JobProcessEnded", "terminated by SIGSEGV"),
        ("a = []\na.append(a)\nreturn a", "ResultTooDeep", "contains itself"),
    ],
)
def test_a_failed_job_says_how_it_failed(driver, body, error_class, text):
    with pytest.raises(JobFailed, match=text) as failed:
        driver.run(job(body))
    assert failed.value.error.error_class == error_class


def test_a_job_over_the_memory_limit_is_killed_and_told_why(monkeypatch, request):
    monkeypatch.setenv(JOB_LIMIT_VARIABLE, str(256 * 2**20))
    driver = request.getfixturevalue("own_driver")
    with pytest.raises(
        JobFailed, match=r"killed because it used \d+ MiB .* memory\.job_limit allows 256 MiB"
    ):
        driver.run(job("data = b'x' * 300 * 2**20\ntime.sleep(60)"))
    assert driver.run(job("return len(b'x' * 50 * 2**20) >> 20")).result == "50"


def test_what_the_driver_does_in_spark_for_a_job_ends_with_its_process(driver):
    runs = []
    with pytest.raises(JobFailed):
        driver.run(job("os._exit(1)"), started=runs.append)
    driver.spark.java.scala_context.cancelJobGroup.assert_called_with(runs[0].attempt.group)


def test_a_rebuild_stops_its_job_at_the_object_even_if_the_signal_is_late(driver, monkeypatch, tmp_path):
    send = driver.processes.signal
    monkeypatch.setattr(driver.processes, "signal", lambda *order: threading.Timer(0.3, send, order).start())
    code = job(f"try:\n  env.named_objects.update('a', list)\nfinally:\n  os.mkdir('{tmp_path}/continued')")
    assert makes("a", None, lambda build, options: None, lambda objects: driver.run(code, objects=objects))
    assert not (tmp_path / "continued").exists()


def test_code_that_cannot_be_loaded_is_refused(driver):
    with pytest.raises(LoadRefused, match="run was not found in module job") as refused:
        driver.run("x = 1")
    assert refused.value.kind is OutcomeKind.NOT_FOUND


def killed(driver, source, said):
    """Begin a job, kill it when it has said that, and wait until nothing of it is left."""
    begun = []
    ended = in_thread(lambda: driver.run(source, started=begun.append))
    while not begun:
        threading.Event().wait(0.001)
    (run,), reported = begun, threading.Event()
    run.attempt.log.await_text(said)
    JobThreads().start(run.attempt, lambda: run.attempt.process.ended.wait(LIMIT))
    assert driver.killer.kill(run.attempt, reported.set)
    assert reported.wait(LIMIT)
    with pytest.raises(JobFailed):
        ended()
    assert driver.killer.abandoned == 0
    return run


CLEANS_UP = """
ready, tell = os.pipe()
child = os.fork()
if child == 0:
    os.write(tell, b".")
    time.sleep(60)
os.read(ready, 1)
try:
    print(child, "begun")
    time.sleep(60)
finally:
    print("clean")
"""


def runs(pid):
    """Whether a process has not ended. Who has to hear of that may not have asked yet."""
    try:
        return Path(f"/proc/{pid}/stat").read_text().rpartition(")")[2].split()[0] not in "ZX"
    except OSError:
        return False


def test_a_killed_job_may_clean_up_and_its_children_end_with_it(driver):
    run = killed(driver, job(CLEANS_UP.strip()), b"begun")
    assert run.output.endswith("clean\n")
    deadline = time.monotonic() + LIMIT
    while runs(int(run.output.split()[0])):
        assert time.monotonic() < deadline


SLEEPS_THROUGH_SIGTERM = """
def announce():
    ready.wait()
    signal.pthread_sigmask(signal.SIG_UNBLOCK, {signal.SIGTERM})
    print("begun")
    time.sleep(60)
signal.pthread_sigmask(signal.SIG_BLOCK, {signal.SIGTERM})
ready = threading.Event()
threading.Thread(target=announce, daemon=True).start()
try:
    ready.set()
    time.sleep(60)
finally:
    print("clean")
"""


def test_a_killed_job_cleans_up_even_if_sigterm_does_not_interrupt_its_blocking_call(driver):
    """Another thread receives the signal here. The effect is the same if the signal arrives just before the call."""
    assert killed(driver, job(SLEEPS_THROUGH_SIGTERM.strip()), b"begun").output == "begun\nclean\n"


def test_a_child_that_its_job_terminates_ends_without_a_word(driver):
    run = driver.run(
        job(
            "child = os.fork()\nif child == 0: time.sleep(60)\nos.kill(child, signal.SIGTERM)\nreturn os.waitpid(child, 0)[1]"
        )
    )
    assert (int(run.result), run.output) == (signal.SIGTERM, "")


def test_a_job_that_ignores_its_kill_ends_nevertheless(driver):
    deaf = "signal.signal(signal.SIGTERM, signal.SIG_IGN)\nprint('begun')\nwhile True: time.sleep(60)"
    assert killed(driver, job(deaf), b"begun").attempt.process.status == -signal.SIGKILL


def test_a_process_that_ended_while_it_waited_for_a_job_is_replaced(driver):
    code = job("return 'good'")
    first = driver.run(code)
    os.kill(first.pid, signal.SIGKILL)
    assert first.attempt.process.ended.wait(LIMIT)
    assert driver.run(code).result == '"good"'


def test_jobs_that_start_together_after_a_move_need_no_new_process(own_driver, monkeypatch):
    pool = own_driver.processes
    monkeypatch.setattr(pool, "prepare", lambda: None)  # its thread would outlive the test
    pool.prepare_for_move()
    spares = {process.pid for process in pool._idle}
    assert len(spares) == processes.READY_FOR_MOVE
    assert {pool.take("code").pid for _ in spares} == spares


def test_only_one_spare_process_outlasts_the_idle_timeout(own_driver):
    pool = own_driver.processes
    pool.prepare_for_move()
    kept, *surplus = spares = list(pool._idle)
    pool._end_unused(time.monotonic())
    assert pool._idle == spares
    pool._end_unused(time.monotonic() + processes.IDLE + 1)
    assert pool._idle == [kept]
    assert all(process.ended.wait(LIMIT) for process in surplus)


def test_where_no_process_can_be_forked_the_others_go_on(driver):
    code = job("return os.getpid()")
    before, refused = driver.run(code), driver.place.folder / "no-forks"
    refused.touch()
    with pytest.raises(JobFailed, match="failed to start a process for the job"):
        deque(driver.run(job(f"return {number}")) for number in range(4))  # some may be ready
    assert driver.run(code).pid == before.pid
    refused.unlink()
    assert driver.run(job("return 'good'")).result == '"good"'


def test_the_template_outlives_the_drivers_group_to_end_what_jobs_have_begun(driver):
    assert int(driver.run(job("return os.getpgid(os.getppid())")).result) != os.getpgrp()


def test_the_template_ends_what_jobs_have_begun_also_if_the_driver_had_not_read_all_that_it_was_told():
    ours, theirs = socket.socketpair(socket.AF_UNIX, socket.SOCK_SEQPACKET)
    with theirs:
        arguments = [sys.executable, "-m", processes.FORK_SERVER, str(theirs.fileno())]
        template = subprocess.Popen(arguments, pass_fds=[theirs.fileno()], start_new_session=True)
    assert select.select([ours], [], [], LIMIT)[0]  # it says that it is ready
    ours.close()
    assert template.wait(LIMIT) == 0


def test_the_end_of_the_template_is_that_of_the_driver_whose_jobs_run_again_then(own_driver):
    driver = own_driver
    with pytest.raises(JobFailed, match="SIGKILL"):
        driver.run(job("os.kill(os.getppid(), signal.SIGKILL)\ntime.sleep(60)"))
    assert driver.processes.lost, "so this is not told as the job's own end"
    assert driver.gone.is_set()


def test_the_template_starts_although_what_it_imports_ahead_fails(tmp_path):
    (tmp_path / "broken.py").write_text("raise AttributeError('np.NaN was removed')")
    code = (
        f"import sys; sys.path.append({str(tmp_path)!r}); from jobserver.job_process import fork_server; "
        "fork_server._FIRST_CALL = 'broken'; fork_server.main()"
    )
    ours, theirs = socket.socketpair(socket.AF_UNIX, socket.SOCK_SEQPACKET)
    with (
        subprocess.Popen([sys.executable, "-c", code, str(theirs.fileno())], pass_fds=[theirs.fileno()]),
        ours,
    ):
        theirs.close()
        assert ours.recv(100) == b'{"ready": true}'


@pytest.mark.parametrize("lives", [True, False])
def test_a_template_that_was_started_ahead_is_used_unless_it_has_ended(driver, tmp_path, lives):
    ahead = processes.start_fork_server() if lives else socket.socketpair()[0]
    own = Driver(tmp_path)
    own.processes.use_fork_server(ahead)
    try:
        assert own.run("def run(spark, env, config): return 1").result == "1"
        assert (own.processes._orders is ahead) == lives
    finally:
        own.end()

"""What the README shows works from the installed package and from the archive, without the checkout."""

import os
import re
import signal
import subprocess

import pytest

from jobserver.local.processes import wait_until
from jobserver.local.up import healthy
from tests.installation import ROOT, Installation
from tests.integration.conftest import _row_of_ports
from tests.integration.test_documents import Reader, examples
from tests.integration.test_package import check_web_ui, command


@pytest.fixture(scope="module")
def installed(tmp_path_factory):
    """The last commit, by its git address; pip makes the wheel."""
    commit = subprocess.check_output(["git", "rev-parse", "HEAD"], cwd=ROOT, text=True).strip()
    return Installation(tmp_path_factory.mktemp("installed"), f"git+{ROOT.as_uri()}@{commit}")


def driver_pid(reader):
    """The process ID that `jobserver status` shows for the driver of the README's context."""
    _, status = reader.run("jobserver status")
    [pid] = re.findall(r"(?m)^shop\b.*? pid (\d+) on ", status)
    return int(pid)


def test_the_installed_package_runs_the_examples_of_the_readme(installed, tmp_path):
    port = _row_of_ports(3)
    words = [installed.bin / "jobserver", "up", "--port", str(port)]
    with subprocess.Popen(words, cwd=installed.folder, env=installed.variables) as cluster:
        try:
            assert wait_until(lambda: all(healthy(f"http://127.0.0.1:{port + n}") for n in range(3)), 180)
            check_web_ui(f"http://127.0.0.1:{port}")
            reader = Reader(tmp_path, port)
            reader.variables |= installed.variables
            for example in examples("README.md"):
                reader.follow(example)
            killed = driver_pid(reader)
            os.kill(killed, signal.SIGKILL)
            reader.follow(example)  # "repeat the job: the result is the same"
            assert driver_pid(reader) != killed
        finally:
            cluster.send_signal(signal.SIGINT)
    assert cluster.returncode == 0


def test_the_installed_package_has_every_file_of_the_source(installed):
    [site] = installed.folder.glob("env/lib/*/site-packages")
    listed = ["git", "ls-files", "jobserver", "ha", "checkpoint", "sparkjobserver"]
    files = subprocess.check_output(listed, cwd=ROOT, text=True).splitlines()
    assert [name for name in files if not (site / name).exists()] == []


def test_the_installed_package_runs_the_demo(installed):
    code, output = installed.run("jobserver", "demo", "--port", str(_row_of_ports(3)))
    print(output)
    assert code == 0


def test_the_archive_runs_the_demo(today, tmp_path):
    subprocess.run(["tar", "-xzf", today.archive, "-C", tmp_path], check=True)
    words = command(tmp_path / today.folder, "jobserver", "demo", "--port", _row_of_ports(3), HOME=tmp_path)
    subprocess.run(words, cwd=tmp_path, check=True, timeout=600)

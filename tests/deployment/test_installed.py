"""The README's quick start works outside the checkout after each kind of installation, and the archive runs the demo.

Each quick start prints its time to the first result. The installations share one environment, so only
the first one, from a clone, installs the dependencies and starts with an empty cache.
"""

import os
import re
import shutil
import signal
import subprocess
import sys
import time
from types import SimpleNamespace

import pytest

from jobserver.local.processes import wait_until
from jobserver.local.up import healthy
from tests.deployment.conftest import ROOT
from tests.deployment.releases import READY
from tests.integration.conftest import _row_of_ports
from tests.integration.end_to_end.test_documents import Reader, examples
from tests.integration.installation.test_package import check_web_ui, command

PACKAGES = ("jobserver", "ha", "checkpoint", "sparkjobserver")


@pytest.fixture(scope="module")
def user(tmp_path_factory):
    """A fresh clone of the last commit, and a new virtual environment with its shell variables."""
    folder = tmp_path_factory.mktemp("user")
    clone, env = folder / "clone", folder / "env"
    subprocess.run(["git", "clone", "--quiet", ROOT, clone], check=True)
    subprocess.run([sys.executable, "-m", "venv", env], check=True)
    variables = {name: value for name, value in os.environ.items() if not name.startswith("PYTHON")}
    variables["PATH"] = f"{env}/bin:{os.environ['PATH']}"
    return SimpleNamespace(clone=clone, env=env, variables=variables, cache=folder / "cache")


def readme_command(start):
    return re.search(rf"(?m)^{start}[^#\n]*", (ROOT / "README.md").read_text())[0].strip()


def install(user, source, folder):
    """Installs the project. Returns the folder in which the user continues, and the seconds that pip took."""

    def run(line, cwd=folder):
        subprocess.run(line, shell=True, cwd=cwd, env=user.variables, stdout=subprocess.DEVNULL, check=True)

    run("pip uninstall --yes ha-spark-job-server")
    if source == "clone":
        line, folder = readme_command("pip install"), user.clone
    else:
        shutil.copytree(user.clone / "examples", folder / "examples")
        line = f"pip install git+{user.clone.as_uri()}"
    if source == "wheel":
        run(f"rm -rf build/lib && pip wheel --no-deps --wheel-dir {folder} .", user.clone)
        line = "pip install ./*.whl"
    began = time.monotonic()
    run(line, folder)
    return folder, time.monotonic() - began


def missing_files(user):
    [site] = user.env.glob("lib/*/site-packages")
    files = subprocess.check_output(["git", "ls-files", *PACKAGES], cwd=user.clone, text=True).splitlines()
    return [name for name in files if not (site / name).exists()]


def megabytes(user):
    return sum(file.stat().st_size for file in (user.env / "lib").rglob("*") if file.is_file()) / 1e6


@pytest.mark.parametrize("source", ["clone", "wheel", "git URL"])
def test_the_quick_start_works_after_an_installation(user, source, tmp_path, tmp_path_factory, capsys):
    folder, installation = install(user, source, tmp_path)
    assert missing_files(user) == []
    port, variables = _row_of_ports(3), {**user.variables, "XDG_CACHE_HOME": str(user.cache)}
    # With an empty cache, a command may wait for a driver that starts without the class archive.
    reader = Reader(tmp_path_factory.mktemp("reader"), port, timeout=READY)
    reader.folder = folder
    reader.variables = variables | {name: reader.variables[name] for name in ("CURL_HOME", "JOBSERVER_URL")}
    words, began = [*readme_command("jobserver up").split(), "--port", str(port)], time.monotonic()
    with subprocess.Popen(words, cwd=folder, env=variables) as cluster:
        try:
            assert wait_until(lambda: all(healthy(f"http://127.0.0.1:{port + n}") for n in range(3)), READY)
            started, results = time.monotonic() - began, []
            for example in examples("README.md"):
                reader.follow(example)
                if '"rows"' in example.text:
                    results.append(time.monotonic() - began)
            check_web_ui(f"http://127.0.0.1:{port}")
            assert '"lastFailover":{' in reader.run('curl "$JOBSERVER_URL/contexts/shop"')[1]
        finally:
            cluster.send_signal(signal.SIGINT)
    assert cluster.returncode == 0
    with capsys.disabled():
        print(
            f"\nQuick start from the {source}: pip install {installation:.0f} s ({megabytes(user):.0f} MB in total), "
            f"jobserver up {started:.0f} s, first result after another {results[0] - started:.0f} s; "
            f"load average {os.getloadavg()[0]:.1f}."
        )


def test_the_archive_runs_the_demo(today, cache, tmp_path):
    words = command(today.home, "jobserver", "demo", "--port", _row_of_ports(3), XDG_CACHE_HOME=cache)
    subprocess.run(words, cwd=tmp_path, check=True, timeout=600)

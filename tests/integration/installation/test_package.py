"""The archive of `make package` on a machine that has Python and Java, and nothing else of what is here.

It is unpacked below a path with a space, where nobody may write, and its commands find no HOME, no LANG and no other variable.
"""

from __future__ import annotations

import hashlib
import json
import os
import re
import shutil
import signal
import subprocess
import sys
from collections.abc import Iterator
from contextlib import contextmanager
from importlib.metadata import distributions
from pathlib import Path
from typing import Any
from urllib.request import urlopen

import pytest
from packaging.utils import canonicalize_name

from jobserver.jvm.build import scala_version
from jobserver.local.java import find_java
from jobserver.local.ports import free_ports
from jobserver.local.processes import end_all, naming, wait_until
from jobserver.local.up import healthy
from scripts.sbom import JAVASCRIPT, bill_of_materials
from tests import sbom

pytestmark = [pytest.mark.spark, pytest.mark.rank(10)]

ROOT = Path(__file__).parents[3]
PATH = f"{sys.base_prefix}/bin:{find_java().command.parent}:/usr/bin:/bin"
BOUND = ["setpriv", "--bounding-set=-dac_override"] if os.geteuid() == 0 else []
"""Where tests run as root, commands may still not write to what is read-only."""
PATIENCE = 120


@pytest.fixture(scope="module")
def archive(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Path]:
    """The folder that was in the archive."""
    place = tmp_path_factory.mktemp("a machine")
    subprocess.run([sys.executable, "-m", "scripts.package", "--to", place], cwd=ROOT, check=True)
    (packed,) = place.iterdir()
    subprocess.run(["tar", "-xzf", packed, "-C", place], check=True)
    packed.unlink()
    (folder,) = place.iterdir()
    subprocess.run(["chmod", "-R", "a-w", folder], check=True)
    yield folder
    subprocess.run(["chmod", "-R", "u+w", folder], check=True)
    shutil.rmtree(folder)


def command(archive: Path, name: str, *words: object, **variables: object) -> list[str]:
    """A command of the archive, with these variables only."""
    given = [f"{key}={value}" for key, value in {"PATH": PATH, **variables}.items()]
    return [*BOUND, "env", "-i", *given, str(archive / "bin" / name), *map(str, words)]


def told(words: list[str]) -> tuple[int, str, str]:
    """Exit code, stdout and stderr."""
    done = subprocess.run(words, cwd="/", capture_output=True, text=True, check=False, timeout=PATIENCE)
    return done.returncode, done.stdout, done.stderr


@contextmanager
def served(archive: Path, folder: Path, zookeeper: str) -> Iterator[str]:
    """The address of a server of the archive, whose files are all below a folder."""
    port = free_ports(1)[0]
    settings = {
        "server": {"port": port, "dir": str(folder / "s1")},
        "cluster": {"name": "packed", "secret": "secret"},
        "zookeeper": {"hosts": zookeeper},
        "database": {"url": f"sqlite:///{folder}/jobserver.db"},
        "checkpoint": {"root": str(folder / "checkpoints")},
        "driver": {"warm_drivers": 0},
        "ha": {"standby": "cold"},
    }
    file = folder / "server.yaml"
    file.write_text(json.dumps(settings))
    assert told(command(archive, "jobserver", "db", "upgrade", "--config", file, DATA_DIR=folder))[0] == 0
    with (folder / "log").open("wb") as log:
        server = subprocess.Popen(
            command(archive, "jobserver", "serve", "--config", file, DATA_DIR=folder), cwd="/", stderr=log
        )
    try:
        url = f"http://127.0.0.1:{port}"
        assert wait_until(lambda: healthy(url) or server.poll() is not None, PATIENCE)
        assert server.poll() is None, (folder / "log").read_text()
        yield url
        server.send_signal(signal.SIGTERM)
        assert server.wait(PATIENCE) == 0
    finally:
        end_all(naming(folder), grace=5)


def check_web_ui(url: str) -> None:
    """Checks that the server itself serves the editor, the chart library and the other files that its start page names."""
    with urlopen(url) as page:
        files = re.findall(r'(?:src|href)="(html/[^"]+)"', page.read().decode())
    assert {"html/ace.js", "html/ext-language_tools.js", "html/Chart.bundle.js"} <= set(files)
    for file in files:
        with urlopen(f"{url}/{file}") as reply:
            assert reply.read(), file


def test_a_command_starts_where_it_may_write_to_its_data_folder_only(archive: Path, tmp_path: Path) -> None:
    settings = ROOT / "config" / "jobserver.yaml"
    check = ("jobserver", "config", "check", settings)
    assert told(command(archive, *check, DATA_DIR=tmp_path)) == (0, f"{settings} is valid.\n", "")
    assert told(command(archive, *check)) == (
        1, "", f"jobserver cannot write to {archive}. Set DATA_DIR to a writable directory.\n"
    )  # fmt: skip


def test_another_python_is_refused_with_one_sentence(archive: Path, tmp_path: Path) -> None:
    other = tmp_path / "python"
    other.write_text("#!/bin/sh\necho 3.8\n")
    other.chmod(0o755)
    wanted = "{}.{}".format(*sys.version_info)
    for python, trouble in {
        other: f"{other} is Python 3.8. Set PYTHON to the path of Python {wanted}.",
        tmp_path / "none": f"{tmp_path}/none was not found. Install it, or set PYTHON to its path.",
    }.items():
        found = told(command(archive, "jobserver", "--help", DATA_DIR=tmp_path, PYTHON=python))
        assert found == (1, "", f"jobserver needs Python {wanted}, but {trouble}\n")


def test_a_server_runs_a_job_that_a_scheduler_submits(archive: Path, tmp_path: Path, zookeeper: Any) -> None:
    words = ["--cp", "word_count", "--main", "word_count:word_count", "--conf", 'input.strings=["a b", "a"]']
    with served(archive, tmp_path, zookeeper.address) as url:
        upload = ("upload", archive / "examples" / "word_count.py")
        assert told(command(archive, "jobserver", *upload, DATA_DIR=tmp_path, JOBSERVER_URL=url))[0] == 0
        code, value, news = told(command(archive, "jobserver-submit", *words, JOBSERVER_URL=url))
        assert code == 0, news
        assert json.loads(value) == {"a": 2, "b": 1}
        check_web_ui(url)


def test_the_scala_api_is_in_the_archive(archive: Path, tmp_path: Path) -> None:
    code, printed, errors = told(
        command(archive, "jobserver", "classpath", DATA_DIR=tmp_path, XDG_CACHE_HOME=tmp_path / "cache")
    )
    jars = [Path(jar) for jar in printed.strip().split(":")]
    assert (code, [jar.name.partition("-")[0].partition("_")[0] for jar in jars[:3]]) == (
        0,
        ["jobserver", "config", "scalactic"],
    ), errors
    assert all(jar.is_file() and jar.is_relative_to(archive) for jar in jars)
    assert not (tmp_path / "cache").exists(), "something was downloaded or compiled"


def test_the_bill_of_materials_is_valid_and_names_no_build_path_or_registry(archive: Path) -> None:
    text = (archive / "sbom.cdx.json").read_text()
    sbom.validate(text)
    assert not re.search(r"pypi\.org|pythonhosted|maven\.org|npmjs\.org|repository_url|file:/", text)
    paths = set(re.findall(r'"/([^":]+)', text))
    assert paths
    assert [path for path in paths if not (path.startswith("lib/") and (archive / path).exists())] == []


def test_the_bill_of_materials_lists_the_packages_and_jars_of_the_archive(archive: Path) -> None:
    bill = json.loads((archive / "sbom.cdx.json").read_text())
    assert f"jobserver-{bill['metadata']['component']['version']}" == archive.name
    python = {canonicalize_name(each.name): each.version for each in distributions(path=[f"{archive}/lib"])}
    assert {canonicalize_name(name): v for name, v in sbom.versions(bill, "pypi").items()} == python
    assert sbom.versions(bill, "maven")[f"spark-core_{scala_version()}"] == python["pyspark"]
    assert sbom.versions(bill, "npm").keys() >= {"ace-builds", "chart.js", "swagger-ui"}

    parts = [part for each in bill["components"] for part in (each, *each.get("externalReferences", ()))]
    digests = {digest["content"] for part in parts for digest in part.get("hashes", ())}
    for jar in archive.rglob("*.jar"):
        data = jar.read_bytes()
        assert hashlib.sha1(data).hexdigest() in digests or hashlib.sha256(data).hexdigest() in digests, jar


def test_the_same_files_have_the_same_bill_of_materials(archive: Path) -> None:
    chosen = [*archive.glob("lib/jobserver/jvm/bundled/*/*.jar"), *archive.glob("lib/py4j-*/METADATA")]
    files = {str(file.relative_to(archive)): file for file in chosen}
    files |= {path: archive / path for path, _ in JAVASCRIPT.values()}
    assert bill_of_materials(files, "name", "1", 0) == bill_of_materials(files, "name", "1", 0)

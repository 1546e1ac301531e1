"""Makes the sample of a release: `python -m tests.frozen.sample NAME` (see `tests/frozen/__init__.py`).

A cluster as `jobserver up` starts it lives twice and stores what clients can make it store. It ends while jobs run. All its files
go into the sample, with `answers.json`, what it answered near its end, and `mariadb.json`, the same tables on MariaDB.
"""

from __future__ import annotations

import base64
import json
import os
import shutil
import signal
import subprocess
import sys
import tarfile
import urllib.error
import urllib.request
from collections.abc import Callable, Iterator, Mapping
from contextlib import contextmanager
from pathlib import Path
from typing import Any
from urllib.parse import quote

import yaml

from jobserver.cli.db import upgrade_url
from jobserver.local import processes
from jobserver.local.java import find_java
from jobserver.local.ports import free_ports
from jobserver.local.up import LocalCluster, Plan
from jobserver.settings.document import default_file
from tests.frozen import FOLDER, MADE_AT
from tests.integration.harness.bundles_by_hand import EGG, WHEEL, ZIP, egg, wheel, zipped
from tests.integration.harness.jars_by_hand import jar
from tests.mariadb import of_server

ROOT = Path(MADE_AT)
FILES = "viewfs://sample/files"
"""The folder `files` of the cluster, in paths that are stored: the settings say where it is."""
USER = "ann:secret"
HOLD = ROOT / "hold"
"""While this file is there, jobs of the sample do not end."""
NOBODY = "http://127.0.0.1:9/told"
"""A callback that nobody takes."""
EXAMPLES = Path(__file__).parents[2] / "examples"


def settings() -> dict[str, Any]:
    """Every key with its default, but for those that let one small server keep all for ever."""
    values: dict[str, Any] = yaml.safe_load(default_file())
    values["cluster"]["name"] = "sample"
    values["ha"]["standby"] = "cold"
    values["driver"]["spark_conf"] = {
        "spark.sql.session.timeZone": "UTC",
        "spark.hadoop.fs.viewfs.mounttable.sample.link./files": f"file://{ROOT}/files",
    }
    values["access"]["users_file"] = f"{ROOT}/users.yaml"
    values["callbacks"]["tries"] = 1
    values["retention"] |= {key: None for key in values["retention"] if key.endswith("_age")}
    return values


class Asking:
    """Requests to the one server of a sample's cluster, as its user."""

    def __init__(self, url: str) -> None:
        self.url = url

    def ask(self, path: str, body: bytes | str | None = None, method: str = "", **headers: str) -> bytes:
        """The body of the answer, whatever its status. A POST where there is something to send."""
        data = body.encode() if isinstance(body, str) else body
        known = {
            "Authorization": f"Basic {base64.b64encode(USER.encode()).decode()}",
            "Content-Type": "text/plain",
        }
        named = {name.replace("_", "-"): value for name, value in headers.items()}
        request = urllib.request.Request(self.url + path, data, known | named, method=method or None)
        try:
            with urllib.request.urlopen(request, timeout=120) as answer:
                return bytes(answer.read())
        except urllib.error.HTTPError as error:
            return error.read()

    def get(self, path: str) -> Any:
        """The JSON of an answer."""
        return json.loads(self.ask(path))

    def answer(self, path: str) -> Any:
        """The body of any answer: JSON as it is, the rest as text."""
        body = self.ask(path)
        try:
            return json.loads(body)
        except ValueError:
            return body.decode()

    def run(
        self, main: str, config: Mapping[str, Any] = {}, query: str = "context=shop&sync=true", **headers: str
    ) -> Any:
        """What POST /jobs answers for a job of `sample_jobs.py`, or of another upload: `binary/main class`."""
        binary, _, main = main.rpartition("/")
        path = f"/jobs?cp={binary or 'sample'}&mainClass={main}&timeout=100&{query}"
        return json.loads(self.ask(path, json.dumps(config), **headers))


@contextmanager
def cluster() -> Iterator[Asking]:
    """One server on the files below ROOT, as `jobserver up` starts it."""
    with LocalCluster(Plan(ROOT, 1, free_ports(1)[0], settings()), prepare_database=upgrade_url) as running:
        yield Asking(running.url("s1"))


def wait_until(seen: Callable[[], bool]) -> None:
    """Returns when it is so."""
    assert processes.wait_until(seen, 100), "not within 100 s"


def first_life(shop: Asking, java: Path) -> None:
    """Uploads, saved texts, and contexts: one that lives on, one that ended and was kept, one that could not start."""
    uploads = {
        "sample": ("text/x-python", (FOLDER / "sample_jobs.py").read_bytes()),
        "word_count": ("text/x-python", (EXAMPLES / "word_count.py").read_bytes()),
        "copy_stream": ("text/x-python", (EXAMPLES / "copy_stream.py").read_bytes()),
        "in_egg": (EGG, egg({"in_egg.py": code("egg")})),
        "in_wheel": (WHEEL, wheel({"in_wheel/__init__.py": code("wheel")}, "in_wheel")),
        "in_zip": (ZIP, zipped({"in_zip.py": code("zip")})),
        "in_jar": ("application/java-archive", jar(java, (EXAMPLES / "WordLengths.java").read_text())),
    }
    for name, (kind, data) in uploads.items():
        shop.ask(f"/binaries/{name}", data, Content_Type=kind)
    shop.ask("/binaries/replaced", code("old"), Content_Type="text/x-python")
    shop.ask("/binaries/replaced", code("new"), Content_Type="text/x-python")
    shop.ask("/data/words", "to be or not to be")
    shop.ask("/configs/nightly", 'input { strings = ["a b", "a"] }, größe = 1.50', "PUT")
    shop.ask(
        "/queries/many",
        '{"sql": "select sum(id) from `Größe / m²` where id >= :least", "args": {"least": 0}}',
        "PUT",
    )
    shop.ask("/contexts/shop?max-jobs=6&spark.sql.shuffle.partitions=2", b"")
    shop.run("sample:make", {"files": f"{FILES}/in", "rows": 4, "nested": {"a.b": [1, None]}})
    shop.ask("/contexts/broken?spark.serializer=unknown.Serializer", b"")
    shop.ask("/contexts/kept", b"")
    shop.run("sample:make", {"files": f"{FILES}/in", "rows": 4}, "context=kept&sync=true")
    shop.ask("/contexts/kept?keep-checkpoint=true", method="DELETE")


def second_life(shop: Asking) -> dict[str, Any]:
    """Jobs of each kind with each end, and new versions of objects; then all that the cluster answers."""
    shop.run("sample:change")
    shop.run("sample:fail")
    shop.run("word_count/word_count.WordCount")  # refused by its `validate`
    shop.run("sample:missing")
    shop.run(
        "word_count/word_count.WordCount",
        query="context=shop&sync=true&config=nightly",
        Idempotency_Key="order 1",
    )
    for kind in ("egg", "wheel", "zip"):
        shop.run(f"in_{kind}/in_{kind}:answer")
    shop.run("in_jar/examples.WordLengths", {"input": {"words": ["to", "be", "not"]}})
    shop.run("sample:long_result")
    shop.run("sample:data", {"path": shop.get("/data")[0]})
    shop.run("copy_stream/copy_stream:copy", {"input": f"{FILES}/in", "output": f"{FILES}/out"})
    shop.ask("/jobs?query=many&context=shop&sync=true", '{"args": {"least": 90}}')
    shop.ask(
        "/jobs?context=shop&sync=true",
        'sql = "select * from types"',
        Accept="application/vnd.apache.arrow.stream",
    )
    killed = shop.run("sample:go_on", held("value"), f"context=shop&callbackUrl={NOBODY}")
    shop.ask(f"/jobs/{killed['jobId']}", method="DELETE")
    # a callback to the cluster itself, which saves what it is told as a config
    told = quote(shop.url.replace("//", f"//{USER}@") + "/configs/told")
    shop.run("in_zip/in_zip:answer", query=f"context=shop&sync=true&callbackUrl={told}")
    wait_until(lambda: "told" in str(shop.get("/configs")))
    contents = shop.run("sample:contents")["result"]
    return {"contents": contents, "answers": {path: shop.answer(path) for path in paths(shop)}}


def code(value: str) -> str:
    """A module with one job."""
    return f"def answer(spark, env, config):\n    return {value!r}\n"


def paths(shop: Asking) -> list[str]:
    """What can be read of things that have ended or do not change."""
    jobs = [job["jobId"] for job in shop.get("/jobs?limit=100")]
    of_jobs = [
        f"/jobs/{job}{part}" for job in jobs for part in ("", "/config", "/history", "/result", "/log")
    ]
    lists = ["/binaries", "/configs", "/configs/nightly", "/queries", "/queries/many", "/audit?limit=1000"]
    return lists + of_jobs


def lose_driver(shop: Asking) -> None:
    """Kills the driver of the context; returns when the next one is there."""
    (before,) = shop.get("/cluster")["contexts"]
    os.kill(before["driver"]["pid"], signal.SIGKILL)
    wait_until(lambda: shop.get("/cluster")["contexts"][0]["epoch"] > before["epoch"])
    wait_until(lambda: shop.get("/cluster")["contexts"][0]["state"] == "RUNNING")


def unfinished_jobs(shop: Asking) -> None:
    """Jobs that have saved progress and lost two drivers, so that one runs alone and the others wait; behind them a new one."""
    query = f"context=shop&maxAttempts=10&callbackUrl={NOBODY}"
    jobs = [
        shop.run("sample:go_on", held(what), query)["jobId"] for what in ("value", "long", "frame", "commit")
    ]
    wait_until(lambda: all(shop.get(f"/jobs/{job}/progress").get("message") == "saved" for job in jobs))
    lose_driver(shop)
    lose_driver(shop)
    wait_until(lambda: any(move["attempt"] == 3 for job in jobs for move in shop.get(f"/jobs/{job}/history")))
    shop.run("sample:go_on", held("value"), "context=shop")


def held(what: str) -> dict[str, str]:
    """The configuration of a job that goes on until the sample is made."""
    return {"what": what, "until_gone": str(HOLD)}


def mariadb_tables() -> list[str]:
    """The statements that make the tables of a new database, as MariaDB shows them. Leaves files below ROOT."""
    plan = Plan(ROOT, 1, free_ports(1)[0], mysql=True)
    with LocalCluster(plan, prepare_database=upgrade_url) as running:
        assert running.database is not None
        databases = of_server(running.database)
        names = [name for (name,) in databases.run("USE jobserver", "SHOW TABLES")]
        return [databases.run("USE jobserver", f"SHOW CREATE TABLE {name}")[0][1] for name in names]


def make(name: str) -> Path:
    """Makes the sample, in some minutes; its file."""
    tables = mariadb_tables()
    shutil.rmtree(ROOT, ignore_errors=True)
    os.environ["XDG_CACHE_HOME"] = f"{ROOT}-cache"  # the settings that `up` writes name it
    (ROOT / "files" / "in").mkdir(parents=True)
    for number in (1, 2):
        (ROOT / "files" / "in" / f"{number}.json").write_text(f'{{"id": {number}, "text": "größer"}}\n')
    entry = subprocess.run(
        [sys.executable, "-m", "jobserver.cli.main", "config", "user", "ann", "--permission", "*"],
        input="secret\n", capture_output=True, text=True, check=True,
    )  # fmt: skip
    HOLD.touch()
    (ROOT / "users.yaml").write_text(f"users:\n{entry.stdout}")
    (ROOT / "settings.yaml").write_text(yaml.safe_dump(settings(), sort_keys=False))
    with cluster() as shop:
        first_life(shop, find_java().command)
    with cluster() as shop:
        answers = second_life(shop)
        unfinished_jobs(shop)
    HOLD.unlink()
    (ROOT / "answers.json").write_text(json.dumps(answers, ensure_ascii=False, indent=1))
    (ROOT / "mariadb.json").write_text(json.dumps(tables, indent=1))
    return pack(name)


def pack(name: str) -> Path:
    """The file of the sample, with all that is below ROOT but what Spark unpacked there for itself."""
    file = FOLDER / f"{name}.tar.xz"
    with tarfile.open(file, "w:xz") as archive:
        archive.add(ROOT, ".", filter=lambda one: None if one.name.endswith(".so") else one)
    return file


if __name__ == "__main__":
    print(make(sys.argv[1]))

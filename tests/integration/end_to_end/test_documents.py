"""The examples in README.md and docs/ work as they stand there: each page in its order, all against one local cluster.

How a page says what an example is, by the language of the fenced block:

* `sh`: commands; each has to succeed. What they assign (`job=$(…)`) is there for the later ones of the page.
* `console`: `$ command`, with its output below; `…` stands for anything, and white space does not count.
* `python`, `yaml`, `hocon`, `json` whose first line is `# name.ext`: a file of that name, for later commands.
* Without a name `python` is run, `yaml` is loaded as settings, `hocon` and `json` are parsed.
* `<!-- not run: reason -->` in the line above leaves a block out. Blocks of other languages are text.
* `<!-- waits for a stream -->` in the line above a console repeats each of its commands until the output matches.
* `<!-- runs with PyIceberg -->` in the line above a Python block runs it in the environment of the Iceberg clients.

`localhost:8090` to `8092` are the cluster's three servers. Commands run in a folder with only `examples` and `cluster`; a page
begins without contexts.
"""

from __future__ import annotations

import json
import os
import re
import shlex
import signal
import subprocess
import sys
import time
import urllib.request
from collections.abc import Iterator
from dataclasses import dataclass
from pathlib import Path

import pytest
import yaml
from pyhocon import ConfigFactory

from jobserver.settings.loading import settings_of
from tests.clients.environments import program

pytestmark = [pytest.mark.spark, pytest.mark.sample, pytest.mark.rank(2)]

ROOT = Path(__file__).parents[3]
CLIENT_RECIPES = {"airflow.md", "connect.md", "dbt.md", "jdbc.md", "notebooks.md"}
"""The pages whose examples need other programs. tests/clients runs them."""
PAGES = [
    "README.md",
    *sorted(
        str(page.relative_to(ROOT)) for page in ROOT.glob("docs/**/*.md") if page.name not in CLIENT_RECIPES
    ),
]
SLOW_PAGES = {
    "docs/guides/clients/commands.md": "test_sql_command.py",
    "docs/guides/idle-contexts.md": "test_sleep.py",
    "docs/guides/live-data.md": "test_table_streams.py",
    "docs/guides/loading.md": "test_loads.py",
    "docs/guides/profiles.md": "test_profiles.py",
    "docs/guides/scala.md": "scala/test_kinds.py",
    "docs/guides/streaming-tables.md": "test_streaming_tables.py",
    "docs/guides/views.md": "test_materialized_views.py",
    "docs/operations/disaster-recovery.md": "test_backup_sample.py",
}
"""CI leaves these pages to `make spark`, and runs the named tests of their features."""
RUN = ("sh", "console", "python", "yaml", "hocon", "json")
FENCE = re.compile(r"(?:^<!-- not run: ([^\n]+) -->\n)?^```(\w+)\n(.*?)^```$", re.MULTILINE | re.DOTALL)
WAITS = "<!-- waits for a stream -->\n"
ICEBERG = "<!-- runs with PyIceberg -->\n"
FILE = re.compile(r"# ([\w.-]+\.\w+)\n")
SERVER = re.compile(r"\b(localhost|127\.0\.0\.1):809([0-2])\b")
PATIENCE = 60
"""Seconds that one command may take."""
TOO_LONG = -signal.SIGKILL
KEEP = "trap 'env -0 > .variables' EXIT; set -ea\n"


@dataclass(frozen=True)
class Example:
    """A block of a page; `place` is where it begins."""

    place: str
    language: str
    text: str
    waits: bool = False
    needs_iceberg: bool = False


def examples(page: str) -> Iterator[Example]:
    """The blocks of a page that are to be run."""
    text = (ROOT / page).read_text(encoding="utf-8")
    for found in FENCE.finditer(text):
        reason, language, body = found.groups()
        if language in RUN and not reason:
            place = f"{page}:{text.count(chr(10), 0, found.start(3))}"
            yield Example(
                place, language, body, *(text.endswith(mark, 0, found.start()) for mark in (WAITS, ICEBERG))
            )


class Reader:
    """Does what a page says, in a folder of its own."""

    def __init__(self, folder: Path, port: int, timeout: float = PATIENCE) -> None:
        self.timeout = timeout
        self.folder = folder
        self.port = port
        (folder / "examples").symlink_to(ROOT / "examples")
        (folder / ".curlrc").write_text(
            "silent\nshow-error\n"
        )  # as in a terminal, where no bar is drawn over the output
        path = f"{Path(sys.executable).parent}:{os.environ['PATH']}"
        url = f"http://127.0.0.1:{port}"
        self.variables = {**os.environ, "PATH": path, "CURL_HOME": str(folder), "JOBSERVER_URL": url}

    def follow(self, example: Example) -> None:
        """Runs or loads it. Fails with its place."""
        text = SERVER.sub(lambda found: f"{found[1]}:{self.port + int(found[2])}", example.text)
        named = FILE.match(text)
        if named and example.language not in ("sh", "console"):
            (self.folder / named[1]).write_text(text)
        elif example.language in ("sh", "python"):
            python = (
                f"AWS_EC2_METADATA_DISABLED=true {program('iceberg')}" if example.needs_iceberg else "python"
            )
            script = text if example.language == "sh" else f"{python} - <<'END'\n{text}END\n"
            code, output = self.run(script)
            assert code == 0, f"{example.place}: exit code {code}\n{output}"
        elif example.language == "console":
            for command, expected in conversation(text):
                deadline = time.monotonic() + self.timeout
                code, output = self.run(command)
                while (
                    example.waits and code == 0 and not says(expected, output) and time.monotonic() < deadline
                ):
                    code, output = self.run(command)
                assert expected or code == 0, f"{example.place}: exit code {code} of {command}\n{output}"
                assert says(expected, output), (
                    f"{example.place}: {command}\nsays\n{output}\nand not\n{expected}"
                )
        else:
            load(example.language, text)

    def run(self, commands: str) -> tuple[int, str]:
        """Exit code and output; the shell's variables are kept. What takes too long is ended with all that it has started."""
        shell = subprocess.Popen(
            ["bash", "-c", KEEP + commands],
            cwd=self.folder,
            env=self.variables,
            stdin=subprocess.DEVNULL,
            stdout=subprocess.PIPE,
            stderr=subprocess.STDOUT,
            start_new_session=True,
        )
        try:
            output, _ = shell.communicate(timeout=self.timeout)
        except subprocess.TimeoutExpired:
            os.killpg(shell.pid, signal.SIGKILL)
            output, _ = shell.communicate()
            return TOO_LONG, output.decode(errors="replace")
        kept = (self.folder / ".variables").read_bytes().decode().split("\0")
        self.variables = dict(one.split("=", 1) for one in kept if "=" in one)
        return shell.returncode, output.decode(errors="replace")


def load(language: str, text: str) -> None:
    """Reads a configuration."""
    if language == "yaml":
        settings_of(yaml.safe_load(text))
    elif language == "hocon":
        ConfigFactory.parse_string(text)
    else:
        json.loads(text)


def conversation(text: str) -> Iterator[tuple[str, str]]:
    """Each command of a console with the output that follows it."""
    for part in re.split(r"^\$ ", text, flags=re.MULTILINE)[1:]:
        lines = part.splitlines()
        end = next(at for at in range(1, len(lines) + 1) if is_whole("\n".join(lines[:at])))
        yield "\n".join(lines[:end]), "\n".join(lines[end:]).strip()


def is_whole(command: str) -> bool:
    """Whether a command ends here: no quote is open, and no next line is announced."""
    try:
        shlex.split(command, comments=True)
    except ValueError:
        return False
    return not command.endswith("\\")


def says(expected: str, output: str) -> bool:
    """Whether the output is the expected one; nothing is expected of a command that shows none."""
    words = [r"\s*".join(map(re.escape, re.sub(r"\s", "", part))) for part in expected.split("…")]
    return not expected or re.fullmatch(r"\s*" + r".*".join(words) + r"\s*", output, re.DOTALL) is not None


@pytest.fixture
def reader(cluster, tmp_path) -> Iterator[Reader]:
    """Who reads one page."""
    (tmp_path / "cluster").symlink_to(cluster.plan.directory)  # as after `jobserver up`
    yield Reader(tmp_path, cluster.plan.port)
    request = urllib.request.Request(f"{cluster.url('s1')}/contexts?reset=reboot", method="PUT")
    urllib.request.urlopen(request, timeout=PATIENCE).close()


def has_commands(page: str) -> bool:
    """Whether the page runs anything, and therefore needs the cluster and a reset afterward."""
    return any(example.language in ("sh", "console", "python") for example in examples(page))


@pytest.mark.parametrize(
    "page",
    [
        pytest.param(page, marks=[pytest.mark.extended(SLOW_PAGES[page])] if page in SLOW_PAGES else [])
        for page in filter(has_commands, PAGES)
    ],
)
def test_the_examples_of_a_page_work_as_they_stand_there(page: str, reader: Reader) -> None:
    for example in examples(page):
        reader.follow(example)


@pytest.mark.parametrize("page", [page for page in PAGES if any(examples(page)) and not has_commands(page)])
def test_the_configurations_of_a_page_without_commands_load(page: str, tmp_path: Path) -> None:
    reader = Reader(tmp_path, port=0)
    for example in examples(page):
        reader.follow(example)


def test_the_examples_of_every_folder_are_collected() -> None:
    folders = {str(Path(page).parent) for page in PAGES if has_commands(page)}
    assert folders >= {
        ".",
        "docs/start",
        "docs/guides",
        "docs/guides/clients",
        "docs/operations",
        "docs/reference",
    }


def test_a_not_run_marker_skips_only_the_next_block() -> None:
    text = "<!-- not run: a -->\n```sh\none\n```\n```sh\ntwo\n```\n<!-- not run: b -->\n```sh\nthree\n```\n"
    assert FENCE.findall(text) == [("a", "sh", "one\n"), ("", "sh", "two\n"), ("b", "sh", "three\n")]


def test_an_output_is_compared_but_for_white_space_and_what_is_left_open() -> None:
    assert says('{"id":"…","rows":[1, 2]}', '{"id":"4711","rows":[1,2]}\n')
    assert not says('{"id":"…","rows":[1, 2]}', '{"id":"4711","rows":[1,3]}\n')
    assert not says("done", "done twice")


def test_a_command_of_several_lines_is_told_from_its_output() -> None:
    text = "$ one \\\n  two\nits output\n$ cat <<< 'a\nb'\na\nb\n$ true\n"
    expected = [("one \\\n  two", "its output"), ("cat <<< 'a\nb'", "a\nb"), ("true", "")]
    assert list(conversation(text)) == expected

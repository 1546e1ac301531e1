"""Every test belongs to a suite of the Makefile, and a parallel run keeps related tests in one process."""

import re
import shutil
import subprocess
import sys
from pathlib import Path

import yaml

from jobserver.pyspark_compat.versions import TESTED
from scripts.matrix import ENTRIES
from scripts.release_check import SUITES
from tests.conftest import MARKED_FOLDERS, SUITE_MARKERS
from tests.unit import ROOT

TESTS = ROOT / "tests"
MAKEFILE = re.sub(r"#.*", "", (TESTS.parent / "Makefile").read_text())
NOT_SUITES = {
    *(
        "setup",
        "setup-debian",
        "setup-jre",
        "setup-spark35",
        "format",
        "lock",
        "settings",
        "pictures",
        "clean",
    ),
    *("wheel", "package", "image", "chart", "bench", "bench-lake", "help"),
    "docs",  # a part of `check`
    *("gate", "sample", "release-check"),  # these only combine other suites
}


def rule(target: str) -> str:
    """The lines of the Makefile that define a target and its variables."""
    lines = "".join(re.findall(rf"^{target}:.*\n(?:\t.*\n)*", MAKEFILE, re.MULTILINE))
    return lines.replace("$(MARKED)", " ".join(f"tests/{name}" for name in MARKED_FOLDERS))


def test_the_release_check_runs_every_suite_of_the_makefile() -> None:
    targets = set(re.findall(r"^([a-z][\w-]*):", MAKEFILE, re.MULTILINE))
    assert targets - NOT_SUITES == SUITES.keys()


def test_make_help_shows_ten_targets_first_and_then_each_other_target_once() -> None:
    output = subprocess.check_output(["make", "--no-print-directory", "help"], cwd=ROOT, text=True)
    first = re.findall(r"(?m)^  make (\S+) ", output)
    others = " ".join(re.findall(r"(?m)^  [A-Z][\w ]+: (.+)$", output)).split()
    assert len(first) == 10
    assert sorted(first + others) == sorted(SUITES.keys() | NOT_SUITES)


def test_the_makefile_reads_every_variable_that_the_release_check_sets() -> None:
    for suite in SUITES.values():
        for variable in (*suite.variables, *suite.sample, *suite.full):
            assert re.search(rf"\$\({variable.partition('=')[0]}[):]", MAKEFILE), variable


def test_a_suite_of_the_release_check_runs_every_folder_of_tests() -> None:
    rules = "".join(map(rule, SUITES))
    with_tests = {path.relative_to(TESTS).parts[0] for path in TESTS.rglob("test_*.py")}
    assert with_tests - set(re.findall(r" tests/(\w+)(?![\w/])", rules)) == set()
    programs = {path.parent.name for path in TESTS.glob("*/__main__.py")}
    assert programs - set(re.findall(r" -m tests\.(\w+) ", rules)) == set()


def test_the_nightly_workflow_runs_every_suite_that_a_hosted_runner_can() -> None:
    workflow = yaml.safe_load((TESTS.parent / ".github/workflows/nightly.yml").read_text())
    jobs = workflow["jobs"]["suites"]["strategy"]["matrix"]["suites"]
    assert sorted([*" ".join(jobs).split(), "kubernetes"]) == sorted(SUITES)


def test_the_matrix_has_an_entry_for_every_supported_spark_release() -> None:
    assert tuple(ENTRIES) == TESTED


def test_every_marker_that_make_test_excludes_has_its_own_target() -> None:
    excluded = re.search(r"^OTHER_SUITES := (.+)$", MAKEFILE, re.MULTILINE)[1].split(" or ")
    assert set(excluded) <= SUITE_MARKERS & set(re.findall(r"(?:-m '?|SMOKE := )(\w+)", MAKEFILE))
    assert f"MARKED := {' '.join(f'tests/{name}' for name in MARKED_FOLDERS)}\n" in MAKEFILE


def run_in_parallel(folder: Path, files: dict[str, str]) -> subprocess.CompletedProcess[str]:
    """Runs one empty test in each file, with the given markers and this project's `conftest.py`."""
    shutil.copy(TESTS / "conftest.py", folder)
    for name, marks in files.items():
        (folder / name).parent.mkdir(parents=True, exist_ok=True)
        (folder / name).write_text(f"from pytest import mark\npytestmark = [{marks}]\ndef test_it(): pass\n")
    options = ["-vv", "--numprocesses=2", "--no-loadscope-reorder", "--config-file=pyproject.toml"]
    command = [sys.executable, "-m", "pytest", *options, f"--rootdir={folder}", str(folder)]
    return subprocess.run(command, cwd=TESTS.parent, capture_output=True, text=True, check=False)


def test_busy_tests_start_first_and_run_in_one_process_in_the_order_of_their_ranks(tmp_path: Path) -> None:
    files = {
        "integration/test_a.py": "",
        "integration/test_b.py": "mark.busy, mark.rank(3)",
        "integration/folder/__init__.py": "mark.busy, mark.rank(2)",
        "integration/folder/test_c.py": "",
        "integration/test_d.py": "mark.busy, mark.rank(1)",
    }
    output = run_in_parallel(tmp_path, files).stdout
    ran = re.findall(r"\[(gw\d)\].* PASSED .*test_(\w)\.py", output)
    by_process = ["".join(name for where, name in ran if where == process) for process in ("gw0", "gw1")]
    assert sorted(by_process) == ["a", "dcb"], output


def test_a_suite_marker_is_an_error_in_a_folder_that_the_suite_does_not_collect(tmp_path: Path) -> None:
    done = run_in_parallel(tmp_path, {"unit/test_a.py": "mark.spark", "unit/test_b.py": ""})
    assert done.returncode == 1
    assert "test_it is marked spark, but that suite only collects" in done.stdout

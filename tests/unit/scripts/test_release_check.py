"""The release check runs real `make` targets, here those of a small repository."""

import os
import re
import subprocess
from pathlib import Path

import pytest

from scripts import release_check
from scripts.release_check import Suite, main

MAKEFILE = """
first:
	@echo first $(SEED) $(PART) $(SIZE) >> calls
	@echo 'SKIPPED [2] test_a.py:1: no browser'
	@test ! -e broken
second:
	@echo second >> calls
	@test ! -e editing || echo '# edited' >> Makefile
left:
	@test ! -e calls || ! grep -q first calls || echo 'left after first' >> calls
	@timeout 30 sh -c 'echo together > pipe'
right:
	@timeout 30 cat pipe >> calls
"""


def commit() -> None:
    author = ["-c", "user.name=Test", "-c", "user.email=test@example.org", "-c", "commit.gpgsign=false"]
    subprocess.run(["git", "add", "Makefile", "tests", "README.md"], check=True)
    subprocess.run(["git", *author, "commit", "--quiet", "--allow-empty", "--message=A commit"], check=True)


def calls() -> list[str]:
    return Path("calls").read_text().splitlines()


@pytest.fixture(autouse=True)
def repository(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.chdir(tmp_path)
    monkeypatch.delenv("PART", raising=False)
    monkeypatch.setattr(
        release_check, "SUITES", {"first": Suite(("SEED={seed}",), alone=True), "second": Suite()}
    )
    Path("Makefile").write_text(MAKEFILE)
    Path("tests").mkdir()
    Path("tests/test_a.py").touch()
    Path("README.md").touch()
    subprocess.run(["git", "init", "--quiet"], check=True)
    commit()


def test_it_continues_after_a_failure_and_reports_each_suite(capsys: pytest.CaptureFixture[str]) -> None:
    Path("broken").touch()
    assert main([]) == 1
    output = capsys.readouterr().out
    seed = re.search(r"with seed (\d+)", output)[1]
    assert calls() == [f"first {seed}", "second"]
    assert re.search(r"\| first +\| failed +\| +\d+ min \d\d s \| +2 \|", output)
    assert re.search(r"\| second +\| passed ", output)
    (log,) = Path("build").rglob("first.log")
    assert "no browser" in log.read_text()


def test_a_second_run_repeats_only_the_failed_suite_with_the_same_seed() -> None:
    Path("broken").touch()
    main([])
    Path("broken").unlink()
    assert main([]) == 0
    failed, *others = calls()
    assert others == ["second", failed]


@pytest.mark.parametrize("committed", [True, False])
def test_results_do_not_count_for_other_sources(committed: bool) -> None:
    assert main([]) == 0
    Path("Makefile").write_text(f"{MAKEFILE}\n")
    if committed:
        commit()
    assert main([]) == 0
    assert len(calls()) == 4


@pytest.mark.parametrize("file", ["tests/test_a.py", "README.md"])
def test_results_still_count_after_a_change_to_tests_or_documents(file: str) -> None:
    assert main([]) == 0
    Path(file).write_text("# changed")
    assert main([]) == 0
    commit()
    assert main([]) == 0
    assert len(calls()) == 2


def test_after_a_fix_only_the_named_suites_run_and_the_others_are_marked(
    capsys: pytest.CaptureFixture[str],
) -> None:
    assert main([]) == 0
    Path("Makefile").write_text(f"{MAKEFILE}\n")
    commit()
    capsys.readouterr()
    assert main(["second"]) == 0
    assert calls()[2:] == ["second"]
    output = capsys.readouterr().out
    assert re.search(r"\| first +\| passed on older source ", output)
    assert "1 of 2 suites have passed on this source" in output


def test_a_named_suite_runs_again_although_it_has_passed() -> None:
    assert main(["second"]) == main(["second"]) == 0
    assert calls() == ["second", "second"]


def test_a_full_run_has_its_own_sizes_and_results(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(release_check, "SUITES", {"first": Suite(sample=("SIZE=1",), full=("SIZE=9",))})
    assert main([]) == main(["--full"]) == 0
    assert calls() == ["first 1", "first 9"]


def test_two_suites_run_at_once_after_one_that_runs_alone(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(
        release_check, "SUITES", {"first": Suite(alone=True), "left": Suite(), "right": Suite()}
    )
    os.mkfifo("pipe")  # each side waits for the other
    assert main([]) == 0
    assert calls() == ["first", "left after first", "together"]


def test_a_suite_does_not_pass_if_the_sources_change_while_it_runs() -> None:
    Path("editing").touch()
    assert main(["second"]) == 1


def test_a_selection_reports_the_other_suites_as_not_run(capsys: pytest.CaptureFixture[str]) -> None:
    assert main(["second"]) == 0
    assert calls() == ["second"]
    output = capsys.readouterr().out
    assert re.search(r"\| first +\| not run ", output)
    assert 'SUITES="first"' in output


def test_an_unknown_suite_is_an_error() -> None:
    with pytest.raises(SystemExit, match="2"):
        main(["second", "third"])
    assert not Path("calls").exists()


def test_a_variable_of_the_calling_make_does_not_reach_a_suite(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("MAKEFLAGS", " -- PART=one")
    monkeypatch.setenv("PART", "one")
    main(["first"])
    assert "one" not in calls()[0]

"""The table of headline figures, and the command that writes it."""

import inspect
import re
from importlib import import_module

import pytest

from benchmarks import __main__ as command
from benchmarks.headline import FAILED_REQUESTS, FIGURES, README_LABELS, RUNS, markdown, with_table
from benchmarks.measure import Section, Series
from tests.unit import ROOT

PAGE = "# Page\n\n<!-- measured -->\nold\n<!-- end -->\n\nText.\n"


def section(benchmark, *_):
    series = [
        Series(figure.series, values=[0.0005, 0.0005, 2.0], baseline=Series("plain", values=[0.1]))
        for figure in FIGURES
        if figure.benchmark == benchmark
    ]
    peers = [Series(name, values=[0.02]) for figure in FIGURES for name, _ in figure.peers]
    return Section(benchmark, "", [*series, *peers, Series(FAILED_REQUESTS[1], "", values=[0, 2, 1])])


@pytest.fixture
def run(tmp_path, monkeypatch):
    """Runs the command with a substitute for the benchmarks, and a page in `tmp_path`."""
    (tmp_path / "page.md").write_text(PAGE)
    monkeypatch.setattr(command, "environment_text", lambda: "Measured here.")
    monkeypatch.setattr(command.signal, "signal", lambda *_: None)

    def main(measure, *words):
        monkeypatch.setattr(command, "measure", measure)
        monkeypatch.setattr("sys.argv", ["benchmarks", "--page", str(tmp_path / "page.md"), *words])
        command.main()

    return main


def test_the_default_run_replaces_only_the_table(run, tmp_path):
    run(section)
    text = (tmp_path / "page.md").read_text()
    assert text.startswith("# Page\n\n<!-- measured -->\n| Measurement |")
    assert "| Failover: server killed | 0.500 ms | 2.00 s | 100 ms without a failure |" in text
    assert "64 clients | 2,000/s | 0.5/s | - |" in text
    assert "| 100 ms in plain PySpark, 20.0 ms in Sail, 20.0 ms in DuckDB alone |" in text
    assert (
        "| 20.0 ms when repeated without the result cache, 20.0 ms in DuckDB alone, 20.0 ms in Sail |" in text
    )
    assert text.endswith("during the switchovers: 3.\nMeasured here.\n<!-- end -->\n\nText.\n")


@pytest.mark.parametrize(
    "cell",
    [
        "At least 20 times as fast as PySpark: met (200 times)<br>At most 3 ms more than DuckDB: met (-19.5 ms)",
        "At most 1.3 times as long as DuckDB: met (0.025 times)<br>Faster than Sail: met (40 times)",
        "At most 1.3 times as long, after subtracting 5 ms: met (-0.045 times)",
        "The p95 adds at most 150 ms: **missed** (1.9 s)",
        "At most 500 ms in every round: **missed** (2 s)",
        "At least 1,000/s: met (2,000/s)",
    ],
)
def test_the_last_column_says_whether_each_goal_is_met(run, tmp_path, cell):
    (readme := tmp_path / "README.md").write_text(PAGE)
    run(section, "--page", str(readme))
    assert f"| {cell} |\n" in (tmp_path / "page.md").read_text()
    assert "| Baseline (median) |\n" in readme.read_text()


@pytest.mark.parametrize("word", ["--quick", "queries"])
def test_a_quick_or_partial_run_changes_no_page(run, tmp_path, word):
    run(section, word)
    assert (tmp_path / "page.md").read_text() == PAGE


def test_a_failed_benchmark_changes_no_page(run, tmp_path):
    def failing(name, *_):
        if name == "waking":
            raise RuntimeError
        return section(name)

    with pytest.raises(SystemExit, match=r"no page was updated: waking$"):
        run(failing)
    assert (tmp_path / "page.md").read_text() == PAGE


def test_a_missing_series_is_an_error():
    measured = {name: section(name) for name in RUNS} | {"waking": Section("", "", [])}
    with pytest.raises(ValueError, match="waking did not measure"):
        markdown(measured, "")


def test_a_page_without_markers_is_rejected():
    with pytest.raises(ValueError, match="no lines"):
        with_table("# Page\n", "table")


@pytest.mark.parametrize("name", RUNS)
def test_each_run_contributes_a_figure_and_passes_valid_arguments(name):
    assert name in {figure.benchmark for figure in FIGURES}
    module, details = command.NAMES[name]
    inspect.signature(import_module(f"benchmarks.{module}").run).bind(None, **details, **RUNS[name][1])


@pytest.mark.parametrize("page", ["README.md", "docs/reference/performance.md"])
def test_the_published_tables_list_the_headline_figures(page):
    table = (ROOT / page).read_text().partition("<!-- measured -->")[2].partition("<!-- end -->")[0]
    labels = re.findall(r"^\| (.+?) \|", table, re.MULTILINE)[1:]
    assert labels == (list(README_LABELS) if page == "README.md" else [figure.label for figure in FIGURES])

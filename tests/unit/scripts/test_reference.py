"""The generated reference pages in docs/reference/ match the code."""

from __future__ import annotations

import re
from dataclasses import replace

import pytest

from jobserver.api.requests import submissions
from jobserver.api.requests.limits import ApiLimits
from scripts.reference import PAGES
from tests.unit import ROOT

DOCS = ROOT / "docs/reference"


@pytest.mark.parametrize("name", PAGES)
def test_reference_page_is_current(name: str) -> None:
    assert (DOCS / name).read_text(encoding="utf-8") == PAGES[name](), "run `make generate`"


def job_options():
    """The rows of the table of job options: query parameters, body keys and default."""
    section = (DOCS / "rest-api.md").read_text().partition("### Job options")[2].partition("\n#")[0]
    rows = [line.split("|")[1:4] for line in section.splitlines() if line.startswith("|")][2:]
    return [(re.findall("`(.+?)`", query), key.strip(" `"), default.strip()) for query, key, default in rows]


def test_the_table_of_job_options_lists_every_parameter_with_its_body_key():
    keys = {name: key for names, key, _ in job_options() for name in names}
    assert keys.keys() == {parameter.name for parameter in submissions.PARAMETERS}
    for key, parameter in (submissions.NUMBERS | submissions.FLAGS | submissions.CHOICES).items():
        assert keys[parameter.name] == f"jobserver.{key}"


def test_a_job_with_the_documented_defaults_equals_a_job_without_options():
    def submitted(query):
        wait = submissions.waiting(query, ApiLimits())
        job = submissions.submission(
            {"sql": "select 1", **query}, {}, wait, submissions.JobSubmitter("ann"), ApiLimits()
        )
        return replace(job, attempts_given=False, rerun_given=False)

    documented = {names[0]: default for names, _, default in job_options() if names and default.isalnum()}
    assert documented.keys() >= {"timeout", "maxAttempts", "onFailover", "pool", "reuse"}
    assert submitted(documented) == submitted({})


def test_the_readme_is_short():
    assert len(re.findall(r"\S*\w\S*", (ROOT / "README.md").read_text())) <= 800

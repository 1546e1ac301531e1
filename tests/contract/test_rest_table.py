"""Sends each row of `contract_table.py` to one server, and compares each line of `contract.md` with these rows.

`tests/integration/end_to_end/test_main_job.py` and `test_rest_on_fake_drivers.py` send the rows to real clusters.
"""

from __future__ import annotations

import re
from collections.abc import Mapping
from pathlib import Path

import pytest

from jobserver.api import ApiLimits
from jobserver.api.openapi.document import document
from jobserver.daemon.http_api import ALL_ROUTES
from tests.contract.conftest import LIVE, Rest
from tests.contract.contract_document import Line, lines, says
from tests.contract.contract_table import ALONE, ELSEWHERE, ROWS, Row
from tests.contract.situation import Situation

ALL = ROWS + ALONE
TESTS = Path(__file__).parents[1]


@pytest.mark.parametrize("row", ROWS if LIVE else ALL, ids=str)
async def test_a_request_is_answered_as_the_contract_says(rest: Rest, row: Row) -> None:
    async def send(
        method: str, path: str, body: bytes, headers: Mapping[str, str]
    ) -> tuple[int, str, Mapping[str, str]]:
        reply = await rest(method, path, body, headers)
        return reply.status, reply.text, reply.headers

    assert await Situation(send, rest.context).differences(row) == []


def on(route: str) -> list[Row]:
    """The rows that ask this route."""
    method, path = route.split(" ")
    shape = re.compile(re.sub(r"\\{\w+\\}", "[^/?]+", re.escape(path)) + r"/?(\?.*)?")
    found = [row.request.partition(" ") for row in ALL]
    return [
        row
        for row, (verb, _, target) in zip(ALL, found, strict=True)
        if verb == method and shape.fullmatch(target)
    ]


@pytest.mark.parametrize("line", lines("case"), ids=str)
def test_each_line_of_the_contract_has_a_row_that_says_the_same_or_a_test(line: Line) -> None:
    row = next((row for row in ALL if str(row) == str(line)), None)
    if row is None:
        assert str(line) in ELSEWHERE
    else:
        assert str(row.status) == line.cells["code"].partition(" ")[0]
        assert says(row.answer, line.cells["body"])


@pytest.mark.parametrize("line", lines("route"), ids=str)
def test_each_route_of_the_contract_is_asked_by_a_row(line: Line) -> None:
    assert on(line.name)


@pytest.mark.parametrize("line", lines("parameter"), ids=str)
def test_each_parameter_of_the_contract_is_described_and_used(line: Line) -> None:
    method, path = line.cells["of"].split(" ")
    described = {
        each["name"]: each["schema"]
        for each in document(ALL_ROUTES)["paths"][path][method.lower()]["parameters"]
    }
    limits = {"limit": ApiLimits().default_list, "timeout": int(ApiLimits().default_wait)}
    default = described[line.name].get("default", limits.get(line.name, ""))
    assert str(default).lower() == line.cells["default"]
    used = any(f"{line.name}=" in row.request for row in on(line.cells["of"]))
    assert used or str(line) in ELSEWHERE


@pytest.mark.parametrize("line", lines("setting"), ids=str)
def test_each_setting_of_a_context_is_shown(line: Line) -> None:
    named = any(line.name.rstrip("*") in f"{row.request} {row.body!r}" for row in on("POST /contexts/{name}"))
    assert named or str(line) in ELSEWHERE


def test_what_no_row_shows_is_shown_by_a_test_that_exists() -> None:
    for name in ELSEWHERE.values():
        module, _, function = name.rpartition(".")
        folder, _, file = module.rpartition(".")
        source = (TESTS / (folder.replace(".", "/") or "contract") / f"{file}.py").read_text()
        assert f"def {function}(" in source, name


def test_no_two_rows_have_one_name() -> None:
    assert len({str(row) for row in ALL}) == len(ALL)

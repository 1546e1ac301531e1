"""The web pages: they come complete from this package, and load no file from other servers."""

from __future__ import annotations

import re
from pathlib import Path

import pytest

import jobserver.api
from tests.contract.conftest import Rest

PAGE = Path(jobserver.api.__file__).with_name("page")


@pytest.mark.parametrize("path", ["/", "/html/api.html"])
async def test_all_that_a_page_needs_is_served_by_the_same_server(rest: Rest, path: str) -> None:
    reply = await rest("GET", path)
    assert (reply.status, reply.type) == (200, "text/html; charset=utf-8")
    found = re.findall(r'(?:src|href)="([^"]+)"', reply.text)
    assert found
    for address in found:
        assert "//" not in address
        at = address if path == "/" else f"/html/{address}"
        assert (await rest("HEAD", f"/{at.lstrip('/')}")).status == 200, address


async def test_pages_may_load_nothing_from_elsewhere(rest: Rest) -> None:
    reply = await rest("GET", "/")
    assert reply.headers["Content-Security-Policy"].startswith("default-src 'self'")
    for file in PAGE.iterdir():
        text = file.read_text(encoding="utf-8")
        assert re.findall(r"(?:https?:)?//[a-z]", text.replace("http://www.w3.org/2000/svg", "")) == []


async def test_a_file_is_sent_once_until_it_changes(rest: Rest) -> None:
    reply = await rest("GET", "/html/swagger-ui.css")
    assert (reply.status, reply.type) == (200, "text/css; charset=utf-8")
    again = await rest("GET", "/html/swagger-ui.css", None, {"If-None-Match": reply.headers["ETag"]})
    assert (again.status, again.text) == (304, "")


@pytest.mark.parametrize(
    "path",
    [
        "/html",
        "/html/",
        "/html/..%2Fpages.py",
        "/html/%2e%2e%2fapp.py",
        "/html/page",
        "/html/index.html",
        "/html/a/b",
    ],
)
async def test_no_other_file_can_be_reached(rest: Rest, path: str) -> None:
    reply = await rest("GET", path)
    assert (reply.status, reply.text) == (404, "The requested resource could not be found.")


@pytest.mark.parametrize(("path", "target"), [("/docs", "html/api.html"), ("/docs/", "../html/api.html")])
async def test_docs_leads_to_the_description(rest: Rest, path: str, target: str) -> None:
    reply = await rest("GET", path)
    assert (reply.status, reply.headers["Location"]) == (302, target)

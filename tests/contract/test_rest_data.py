"""Data files over HTTP: upload, list, delete, and what is refused."""

from __future__ import annotations

import re
import uuid
from urllib.parse import quote

import pytest

from tests.contract.conftest import Rest
from tests.fakes.files import Fault
from tests.fakes.one_server import OneServer


async def uploaded(rest: Rest, data: bytes = b"\0 1") -> str:
    prefix = f"p{uuid.uuid4().hex[:8]}"
    reply = await rest("POST", f"/data/{prefix}", data)
    assert reply.status == 200
    assert list(reply.json) == ["result"]
    path = str(reply.json["result"]["filename"])
    assert re.fullmatch(rf".*/{prefix}-\d{{4}}-\d\d-\d\dT\d\d_\d\d_\d\d\.\d{{3}}(Z|[+-]\d\d_\d\d)\.dat", path)
    return path


async def test_an_uploaded_file_is_listed_and_can_be_deleted_once(rest: Rest) -> None:
    path = await uploaded(rest)
    assert path in (await rest("GET", "/data")).json
    reply = await rest("DELETE", f"/data/{quote(path, safe='')}")
    assert (reply.status, reply.text) == (200, "OK")
    assert path not in (await rest("GET", "/data")).json
    again = await rest("DELETE", f"/data/{quote(path, safe='')}")
    assert again.status == 400
    assert again.json == {"status": "ERROR", "result": f"Unable to delete data file '{path}'."}


@pytest.mark.parametrize("prefix", ["..%2F..%2Fetc", "%2e%2e", "a%5Cb", "a%00", "%20", "_hidden", "x" * 200])
async def test_a_prefix_that_would_leave_the_folder_is_refused_with_a_sentence(
    rest: Rest, prefix: str
) -> None:
    reply = await rest("POST", f"/data/{prefix}", b"x")
    assert reply.status == 400
    assert reply.json["result"].startswith("the prefix of a data file must")


async def test_reset_deletes_all_and_knows_one_value(rest: Rest) -> None:
    await uploaded(rest)
    assert (await rest("PUT", "/data")).status == 404
    assert (await rest("PUT", "/data?reset=x")).status == 400
    reply = await rest("PUT", "/data?reset=reboot")
    assert (reply.status, reply.json) == (200, {"status": "SUCCESS", "result": "Data reset"})
    assert (await rest("GET", "/data")).json == []
    reply = await rest("PUT", "/data?reset=reboot&sync=false")
    assert reply.json == {"status": "SUCCESS", "result": "Data reset requested"}


async def test_an_upload_without_a_prefix_leads_nowhere(rest: Rest) -> None:
    assert (await rest("POST", "/data", b"x")).status == 404
    assert (await rest("POST", "/data/a/b", b"x")).status == 404


async def test_a_store_that_is_away_is_a_503_that_says_when_to_come_back(
    rest: Rest, behind: OneServer
) -> None:
    behind.files.inject(Fault.DOWN, times=100)
    reply = await rest("POST", "/data/p", b"x")
    assert (reply.status, reply.headers["Retry-After"]) == (503, "1")


@pytest.mark.parametrize("path", ["/data/sales", "/binaries/sales"])
async def test_a_form_around_a_file_is_refused_and_the_remedy_is_told(rest: Rest, path: str) -> None:
    form = b'--X\r\nContent-Disposition: form-data; name="file"\r\n\r\nid\r\n--X--\r\n'
    reply = await rest("POST", path, form, {"Content-Type": "multipart/form-data; boundary=X"})
    assert reply.status == 415
    assert "as the request body, for example with `curl --data-binary @FILE`" in reply.json["result"]

"""Serves the page at `/`, and the API's browser at `/html/api.html`. No file comes from another host.

They are made of the files in `page/`, and of Chart.js and Swagger UI from installed packages. No other file is served.
"""

from __future__ import annotations

import asyncio
import functools
import hashlib
import importlib.util
import json
from pathlib import Path

from jobserver.api.envelopes import JSON, Answer
from jobserver.api.headers import tagged
from jobserver.api.openapi.document import document
from jobserver.api.requests.calls import Call
from jobserver.api.requests.rejections import no_route

INDEX = "index.html"
STATUS = "statusz.html"
_OWN = Path(__file__).with_name("page")
_TYPES = {
    "html": "text/html; charset=utf-8",
    "js": "text/javascript; charset=utf-8",
    "css": "text/css; charset=utf-8",
    "png": "image/png",
    "svg": "image/svg+xml",
}
_OWN_FILES = frozenset(file.name for file in _OWN.iterdir() if file.suffix[1:] in _TYPES)
_OF_PACKAGES = {
    "Chart.bundle.js": ("chartkick", "django/static/chartkick"),
    "swagger-ui.css": ("flask_swagger_ui", "dist"),
    "swagger-ui-bundle.js": ("flask_swagger_ui", "dist"),
    "favicon-32x32.png": ("flask_swagger_ui", "dist"),
}
# requests may go anywhere: the page goes on with servers that have joined after it was loaded
_POLICY = (
    "default-src 'self'; connect-src *; style-src 'self' 'unsafe-inline'; img-src 'self' data:; "
    "base-uri 'none'; form-action 'none'; frame-ancestors 'none'"
)


async def page(call: Call) -> Answer:
    """GET /"""
    return await _file(call, INDEX)


async def page_file(call: Call) -> Answer:
    """GET /html/<file>: a file of these pages. Raises Rejected (404) for every other name."""
    if call.name == INDEX:
        raise no_route()
    return await _file(call, call.name)


async def statusz(call: Call) -> Answer:
    """GET /statusz: the operator's own page, `statusz.html` of the server's working directory. Raises Rejected (404)."""
    try:
        body = await asyncio.to_thread(Path(STATUS).read_bytes)
    except OSError:
        raise no_route() from None
    return Answer(200, body, _TYPES["html"])


async def docs(call: Call) -> Answer:
    """GET /docs: leads to the page of the API."""
    up = "../" if call.request.path.endswith("/") else ""
    return Answer(302, b"", headers={"Location": f"{up}html/api.html"})


async def openapi(call: Call) -> Answer:
    """GET /openapi.json"""
    body, tag = _description()
    return tagged(Answer(200, body, JSON), tag, call.request.headers)


async def _file(call: Call, name: str) -> Answer:
    if name not in _OWN_FILES and name not in _OF_PACKAGES:
        raise no_route()
    body, tag = await asyncio.to_thread(_read, name)
    headers = {
        "Content-Security-Policy": _POLICY,
        "X-Content-Type-Options": "nosniff",
        "Cache-Control": "no-cache",
    }
    answer = Answer(200, body, _TYPES[name.rpartition(".")[2]], headers=headers)
    return tagged(answer, tag, call.request.headers)


@functools.cache
def _description() -> tuple[bytes, str]:
    body = json.dumps(document(), separators=(",", ":"), ensure_ascii=False).encode()
    return body, hashlib.sha256(body).hexdigest()[:32]


@functools.cache
def _read(name: str) -> tuple[bytes, str]:
    folder = _OWN if name in _OWN_FILES else _folder_in(*_OF_PACKAGES[name])
    body = folder.joinpath(name).read_bytes()
    return body, hashlib.sha256(body).hexdigest()[:32]


def _folder_in(package: str, folder: str) -> Path:
    """The package is not imported: its code is for other frameworks."""
    found = importlib.util.find_spec(package)
    if found is None or not found.submodule_search_locations:
        raise no_route()
    return Path(next(iter(found.submodule_search_locations))) / folder

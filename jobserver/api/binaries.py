"""Uploads: code under /binaries (old clients say /jars), and data files under /data."""

from __future__ import annotations

from jobserver.api.envelopes import JSON, Answer, instant, json_answer, ok, text_answer
from jobserver.api.headers import tagged
from jobserver.api.requests.binary_formats import check_bytes, named_type
from jobserver.api.requests.calls import Call
from jobserver.api.requests.forms import SEND_THE_FILE, WITH_FILES, media_type
from jobserver.api.requests.names import check_binary_name
from jobserver.api.requests.parameters import Flag, Word
from jobserver.model import BinaryRecord, BinaryType
from jobserver.model.errors import BadBinary, UnsupportedBinaryType


async def list_binaries(call: Call) -> Answer:
    """GET /binaries"""
    return json_answer({binary.name: _shown(binary) for binary in await call.service.binaries.all()})


async def get_binary(call: Call) -> Answer:
    """GET /binaries/<name>"""
    binary = await call.service.binaries.find(call.name)
    answer = json_answer({"app-name": binary.name, **_shown(binary)})
    return tagged(answer, f"{binary.digest}.{binary.uploaded_at.timestamp():.6f}", call.request.headers)


async def post_binary(call: Call) -> Answer:
    """POST /binaries/<name>: the type comes from the content type, which is checked before the bytes."""
    kind = named_type(call.content_type)
    if kind is None:
        hint = f": {SEND_THE_FILE}" if media_type(call.content_type) == WITH_FILES else ""
        raise UnsupportedBinaryType(f"Unsupported binary type {_rendered(call.content_type)}{hint}")
    await _store(call, kind)
    return ok(status=201)


async def post_jar(call: Call) -> Answer:
    """POST /jars/<name>: for the oldest clients. A jar is the default, and the answer is `OK`."""
    if media_type(call.content_type) == WITH_FILES:
        raise BadBinary(f"Binary is not of the right format: {SEND_THE_FILE}")
    await _store(call, named_type(call.content_type) or BinaryType.JAR)
    return text_answer("OK")


async def delete_binary(call: Call) -> Answer:
    """DELETE /binaries/<name>"""
    await call.service.binaries.delete(call.name)
    return ok()


async def _store(call: Call, kind: BinaryType) -> None:
    check_binary_name(call.name)
    async with call.upload() as data:
        await check_bytes(kind, data, call.limits)
        await call.service.binaries.upload(call.name, kind, data)


def _shown(binary: BinaryRecord) -> dict[str, str]:
    return {"binary-type": binary.type.value, "upload-time": instant(binary.uploaded_at)}


def _rendered(content_type: str | None) -> str:
    return "none/none" if content_type is None else content_type[:200]


RESET = Word("reset", "Delete all data files.", ("reboot",), needed=True)
SYNC = Flag("sync", "Wait for the operation to complete before responding.", default=True)


async def list_data(call: Call) -> Answer:
    """GET /data: the paths, as jobs open them."""
    return json_answer(await call.service.data.all())


async def post_data(call: Call) -> Answer:
    """POST /data/<prefix>: takes any bytes. The answer has no `status`: existing clients know it so."""
    if media_type(call.content_type) == WITH_FILES:
        raise UnsupportedBinaryType(SEND_THE_FILE)
    async with call.upload() as data:
        path = await call.service.data.upload(call.name, data)
    return json_answer({"result": {"filename": path}})


async def delete_data(call: Call) -> Answer:
    """DELETE /data/<percent-encoded path>"""
    await call.service.data.delete(call.name)
    return Answer(200, b"OK", JSON)  # no JSON, but existing clients know it so


async def reset_data(call: Call) -> Answer:
    """PUT /data?reset=reboot"""
    RESET.read(call.query)
    wait = SYNC.read(call.query)
    await call.service.data.reset()
    return ok("Data reset" if wait else "Data reset requested")

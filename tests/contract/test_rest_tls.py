"""A port with TLS, and all our clients at it."""

import asyncio
import contextlib

import pytest
from aiohttp import web

from jobserver.api import connections, make_app, tls_port
from jobserver.client import JobClient, Refused
from jobserver.client.aio import AsyncJobClient
from jobserver.local.certificates import make
from jobserver.model import BinaryType
from jobserver.model.errors import BadRequest, Unavailable
from jobserver.model.tls import accepting
from tests.contract.situation import JOBS
from tests.contract.test_jobserver_submit import submit


@pytest.fixture
def files(tmp_path):
    return make(tmp_path / "tls")


@pytest.fixture
async def serve(behind):
    """`await serve(files)`: host and port of the API."""
    runner = web.AppRunner(make_app(behind.service), shutdown_timeout=1)
    await runner.setup()
    async with contextlib.AsyncExitStack() as stack:

        async def begin(files, **more):
            tls = files and accepting(files.cert, files.key)
            port = await stack.enter_async_context(
                connections.listening(runner, "127.0.0.1", 0, 100, tls, **more)
            )
            return f"127.0.0.1:{port}"

        yield begin
    await runner.cleanup()


async def blocking(urls, **more):
    return await asyncio.to_thread(JobClient(urls, **more).read, "/contexts")


async def with_asyncio(urls, **more):
    async with AsyncJobClient(urls, **more) as client:
        return await client.read("/contexts")


both_clients = pytest.mark.parametrize("read", [blocking, with_asyncio])


@both_clients
async def test_a_client_speaks_only_to_servers_that_it_trusts(read, serve, files, tmp_path):
    good, foreign, plain = [
        f"https://{await serve(each)}" for each in (files, make(tmp_path / "other"), None)
    ]
    assert await read([foreign, good], ca=files.ca) == []
    for url, ca, why in [
        (foreign, files.ca, "issuer"),
        (good, None, "issuer"),
        (plain, files.ca, "without TLS"),
    ]:
        with pytest.raises(
            Unavailable, match=f"^cannot establish a TLS connection to {url}.*{why}.*JOBSERVER_CA"
        ):
            await read(url, ca=ca)
    with pytest.raises(BadRequest, match="cannot read PEM certificates"):
        await read(good, ca=files.key)


@both_clients
async def test_plain_http_is_told_what_to_do_unless_it_is_allowed(read, serve, files):
    with pytest.raises(Refused, match="starts with https://"):
        await read(f"http://{await serve(files)}")
    both = await serve(files, tls_required=False)
    assert await read(f"http://{both}") == await read(f"https://{both}", ca=files.ca) == []


async def test_the_script_for_schedulers_takes_an_authority(serve, files, behind):
    await behind.service.binaries.upload("contract_jobs", BinaryType.PYTHON, JOBS)
    url = f"https://{await serve(files)}"
    assert (await submit(url, "Nothing", JOBSERVER_CA=str(files.ca)))[0] == 0
    for words, why in [
        (("--url", url), "could not be verified: unable to get"),
        (("--ca", str(files.key)), "not a readable PEM certificate file"),
    ]:
        code, _, told = await submit(url, "Nothing", *words)
        assert (code, why in told) == (1, True), told


@pytest.mark.parametrize("sent", [b"", b"\x16"])
async def test_a_connection_that_stays_silent_is_ended(serve, files, monkeypatch, sent):
    monkeypatch.setattr(tls_port, "HANDSHAKE_TIMEOUT", 0.05)
    reader, writer = await asyncio.open_connection(*(await serve(files)).split(":"))
    writer.write(sent)
    with contextlib.closing(writer), contextlib.suppress(ConnectionResetError):
        assert await asyncio.wait_for(reader.read(), 30) == b""


async def test_silent_connections_make_room_for_a_client(serve, files, monkeypatch):
    monkeypatch.setattr(connections, "BACKLOG", 2)
    monkeypatch.setattr(tls_port, "HANDSHAKE_TIMEOUT", 600)
    address = await serve(files)
    silent = [await asyncio.open_connection(*address.split(":")) for _ in range(2)]
    assert await blocking(f"https://{address}", ca=files.ca) == []
    assert await asyncio.wait_for(silent[0][0].read(), 30) == b""
    for _, writer in silent:
        writer.close()

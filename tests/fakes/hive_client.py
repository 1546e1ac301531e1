"""A small client of HiveServer2 over HTTP, which numbers its calls as Java's do. The real ones are in `tests/clients`."""

import aiohttp

from jobserver.protocols.jdbc import thrift


class HiveError(Exception):
    """The server's sentence, and the SQLSTATE."""


class HiveClient:
    """`url` and `headers` may be changed between calls. `step` is 0 for a client that does not count."""

    def __init__(self, url, headers=None, step=1, tls=True):
        self.url, self.headers, self.step, self.tls = url, headers, step, tls
        self.sequence = 0

    async def call(self, name, fields):
        self.sequence += self.step
        self._sent = b"\x80\x01\x00\x01" + b"".join(
            thrift.written(one).data for one in (name, self.sequence, {1: fields})
        )
        return await self.repeat()

    async def repeat(self):
        """Sends the last call again."""
        return content_of(await self.exchange(self._sent))

    async def exchange(self, body):
        async with aiohttp.request(
            "POST", self.url, data=body, headers=self.headers, ssl=self.tls, raise_for_status=True
        ) as reply:
            return await reply.read()

    async def open(self, configuration=None):
        self.session = (
            await self.call("OpenSession", {1: 9, 4: thrift.map_of(thrift.STRING, configuration or {})})
        )[3]
        return self

    async def start(self, text, timeout=0, settings=None, wait=False):
        fields = {
            2: text,
            3: thrift.map_of(thrift.STRING, settings or {}),
            4: not wait,
            5: thrift.long(timeout),
        }
        return (await self.call("ExecuteStatement", {1: self.session, **fields}))[2]

    async def fetch(self, handle, most=200, direction=0):
        return rows_in(await self.call("FetchResults", {1: handle, 2: direction, 3: thrift.long(most)}))

    async def rest(self, handle):
        rows = []
        while page := await self.fetch(handle):
            rows += page
        await self.call("CloseOperation", {1: handle})
        return rows

    async def rows(self, text, **more):
        return await self.rest(await self.start(text, **more))

    async def listing(self, name, *patterns):
        return await self.rest((await self.call(name, {1: self.session, **dict(enumerate(patterns, 3))}))[2])


class _Response(thrift._Reader):
    def value(self, kind, depth=0):
        self._values = 0  # only calls are limited in their number of values
        return super().value(kind, depth)


def content_of(response):
    _, name, _, content = map(
        _Response(response).value, (thrift.I32, thrift.STRING, thrift.I32, thrift.STRUCT)
    )
    if 0 not in content:
        raise HiveError(content.text(1))
    if name != b"GetQueryId" and (status := content[0][1])[1] != 0:
        raise HiveError(status.text(5), status.text(3))
    return content[0]


def rows_in(fetched):
    columns = []
    for column in fetched[3][3]:
        ((field, content),) = column.items()
        nulls = int.from_bytes(content[2], "little")
        columns.append(
            [
                None if nulls >> at & 1 else one.decode() if field == 7 else one
                for at, one in enumerate(content[1])
            ]
        )
    return list(zip(*columns, strict=True))

"""The small HiveServer2 client on the binary transport. Its framing follows Thrift's SASL specification."""

import asyncio
import struct

from tests.fakes.hive_client import HiveClient, HiveError

START, OK, BAD, COMPLETE = 1, 2, 3, 5


def sasl(status, payload):
    return struct.pack(">BI", status, len(payload)) + payload


def framed(payload):
    return struct.pack(">I", len(payload)) + payload


def login(user="anonymous", password="anonymous"):
    return sasl(START, b"PLAIN") + sasl(OK, f"\0{user}\0{password}".encode())


class BinaryClient(HiveClient):
    def __init__(self, reader, writer, step=1):
        super().__init__(None, step=step)
        self.reader, self.writer = reader, writer

    async def log_in(self, *credentials):
        return await self.negotiate(login(*credentials))

    async def negotiate(self, data):
        """Sends bytes and reads a SASL response. Raises HiveError with the text of a refusal."""
        self.writer.write(data)
        status, size = struct.unpack(">BI", await self.reader.readexactly(5))
        text = (await self.reader.readexactly(size)).decode()
        if status != COMPLETE:
            assert status == BAD
            raise HiveError(text)
        return self

    async def send(self, data):
        """Sends bytes and returns the next frame."""
        self.writer.write(data)
        return await self.reader.readexactly(int.from_bytes(await self.reader.readexactly(4)))

    async def exchange(self, body):
        return await self.send(framed(body))

    async def is_disconnected(self):
        """Waits for the end of the connection. Returns False if data arrives instead."""
        try:
            async with asyncio.timeout(30):
                return await self.reader.read(1) == b""
        except ConnectionError:
            return True

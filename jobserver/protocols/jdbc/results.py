"""Reads statement results row by row, and caches them while clients fetch them. A large result is cached only in part."""

from __future__ import annotations

from collections import OrderedDict
from dataclasses import dataclass, field
from typing import Any

from jobserver.model import JobRecord
from jobserver.model.affected_rows import counts_and_result
from jobserver.model.errors import CallerError, StoreUnavailable
from jobserver.model.jdbc import LAST_LINE, head_in, limit_in
from jobserver.service.watching import JobWatch, Output

WINDOW = 4 * 2**20
"""The number of bytes to read at a time. A result is stored in pieces of this size."""
PAGE = 2**20
"""The size in bytes at which a fetch stops adding rows, so that a large fetch does not delay other requests."""
KEPT, KEPT_BYTES = 256, 16 * WINDOW
"""The limits of a server's cache: the number of results, and their total size in bytes."""


class ResultTruncated(CallerError):
    """The result was cut off at `contexts.result_limit`, and the client has asked for rows beyond the cut."""

    def __init__(self, limit: int) -> None:
        super().__init__(
            f"The result has more than {limit} bytes (contexts.result_limit), so its remaining rows cannot be "
            "fetched. Select fewer rows or columns, write the result to a table, or raise the limit."
        )


@dataclass(slots=True)
class Result:
    """A statement's stored result. `head` has the schema and any session state. The rows lie between offsets `start` and `end`.

    In a truncated result, `end` lies inside the last line, so more rows appear to remain. Fetching them raises ResultTruncated.
    `told_to` identifies the user and the operation handle to which the FINISHED status has already been sent.
    `update_count` is -1 for a write whose rows were not counted, and None for other statements without a count.
    """

    output: Output
    head: dict[str, Any] = field(default_factory=dict)
    start: int = 0
    told_to: tuple[str, ...] = ()
    update_count: int | None = None
    _window: tuple[int, bytes] = (0, b"")

    @property
    def end(self) -> int:
        return self.output.size - len(LAST_LINE) + 1

    async def lines(self, at: int, most: int) -> tuple[list[bytes], int]:
        """Reads up to `most` lines from byte offset `at`. Returns the lines and the offset after them.

        Raises ResultTruncated if the result was cut off at `at`. Also raises NotFound and StoreUnavailable.
        """
        lines: list[bytes] = []
        begin, data = self._window if self._window[0] <= at else (at, b"")
        stop = min(self.end, at + PAGE)
        while at < stop and len(lines) < most:
            if (found := data.find(b"\n", at - begin)) >= 0:
                lines.append(data[at - begin : found])
                at = begin + found + 1
                continue
            rest = data[at - begin :]
            if at + len(rest) == self.output.size and (limit := limit_in(rest)) is not None:
                if lines:
                    break
                raise ResultTruncated(limit)
            begin, data = self._window = at, rest + await self._read(at + len(rest))
        return lines, at

    async def _read(self, start: int) -> bytes:
        end = min(start - start % WINDOW + WINDOW, self.output.size)
        if data := b"".join([piece async for piece in self.output.read(start, end)]):
            return data
        raise StoreUnavailable("the stored result is damaged: its last row is incomplete")


class Results:
    """An LRU cache of the results that this server has read. Results are immutable."""

    def __init__(self) -> None:
        self._kept: OrderedDict[str, Result] = OrderedDict()

    def kept(self, job_id: str) -> Result | None:
        """Returns the job's result if it is cached."""
        if result := self._kept.get(job_id):
            self._kept.move_to_end(job_id)
        return result

    async def read(self, watch: JobWatch, job: JobRecord) -> Result:
        """Reads and caches the result of a finished job. Raises NotFound, StoreUnavailable."""
        result = Result(await watch.result(job))
        (line,), result.start = await result.lines(0, 1)
        result.head = head_in(line)
        if counts := counts_and_result(job)[0]:
            result.update_count = counts["total"]
        self._kept[job.id] = result
        while len(self._kept) > KEPT or self._bytes() > KEPT_BYTES:
            self._kept.popitem(last=False)
        return result

    def _bytes(self) -> int:
        return sum(min(result.output.size, WINDOW) for result in self._kept.values())

    def told(self, requester: tuple[str, ...]) -> Result | None:
        """The cached result for which this client was already sent FINISHED. `requester` is (user, operation handle)."""
        return next((result for result in reversed(self._kept.values()) if result.told_to == requester), None)

    def forget(self, job_id: str) -> None:
        self._kept.pop(job_id, None)

"""The clients of the benchmark `replicas`. A query counts the rows in a range of IDs, so that its result is known."""

from __future__ import annotations

import itertools
import json
import threading
import time
from collections.abc import Iterator, Sequence
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing, contextmanager
from dataclasses import dataclass, field

from benchmarks.cluster import BenchCluster, Refused, job_result
from benchmarks.connection import Connection, http_request

QUERY = "select count(*) n, count(distinct video) v from plays where id >= {first} and id < {end} and video < {new}"
"""`new` differs in every query, so the result cache never answers. It is greater than every `video`."""


@dataclass(frozen=True, slots=True)
class Answer:
    """A query's response. `ended` is a reading of `time.perf_counter`."""

    job_id: str
    count: int
    replica: str | None
    seconds: float
    ended: float


@dataclass(slots=True)
class Load:
    """The results of concurrent clients."""

    answers: list[Answer] = field(default_factory=list)
    failures: list[str] = field(default_factory=list)

    def check(self) -> None:
        """Raises Refused if a query has failed."""
        if self.failures:
            raise Refused(f"{len(self.failures)} queries failed, the first with: {self.failures[0]}")


class Queries:
    """Sends queries to one context, without idempotency keys or retries. `span` is the number of rows that a query counts."""

    def __init__(self, bench: BenchCluster, context: str) -> None:
        self._bench = bench
        self._target = f"/jobs?context={context}&sync=true&timeout=100"
        self._new = itertools.count(100_000)

    def ask(self, connection: Connection, first: int, span: int) -> Answer:
        """Raises Refused, OSError and EOFError."""
        text = QUERY.format(first=first, end=first + span, new=next(self._new))
        request, began = (
            http_request("POST", self._target, json.dumps({"sql": text}).encode()),
            time.perf_counter(),
        )
        response = connection.ask(request)
        ended = time.perf_counter()
        count, fields = job_result(response)["rows"][0][0], json.loads(response[1])
        return Answer(fields["jobId"], count, fields.get("replica"), ended - began, ended)

    def repeat(self, server: str, span: int, times: int) -> list[Answer]:
        """Sends the queries one after the other."""
        with closing(self._bench.connect(server)) as connection:
            return [self._checked(connection, span) for _ in range(times)]

    @contextmanager
    def load(self, servers: Sequence[str], span: int) -> Iterator[Load]:
        """Runs a client for each entry of `servers` until the block ends, and then waits for their last responses."""
        load, ends = Load(), threading.Event()
        with ThreadPoolExecutor(len(servers)) as pool:
            clients = [pool.submit(self._client, server, span, load, ends) for server in servers]
            try:
                yield load
            finally:
                ends.set()
        for client in clients:
            client.result()

    def _client(self, server: str, span: int, load: Load, ends: threading.Event) -> None:
        while not ends.is_set():
            with closing(self._bench.connect(server)) as connection:
                try:
                    while not ends.is_set():
                        load.answers.append(self._checked(connection, span))
                except (Refused, OSError, EOFError) as error:
                    load.failures.append(str(error))

    def _checked(self, connection: Connection, span: int) -> Answer:
        if (answer := self.ask(connection, 0, span)).count != span:
            raise Refused(f"job {answer.job_id} counted {answer.count} rows; expected {span}")
        return answer

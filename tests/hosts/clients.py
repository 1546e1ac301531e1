"""A steady load through the servers of the hosts, by clients that do what the page asks of them."""

from __future__ import annotations

import http.client
import itertools
import statistics
import threading
import time
import uuid
from collections.abc import Sequence
from concurrent.futures import ThreadPoolExecutor
from typing import Any, Self

from tests.hosts.cluster import SERVERS, Cluster, until
from tests.hosts.namespaces import PATIENCE

PAUSE = 0.1
"""Seconds between two jobs of a client."""


class Clients:
    """One for each server sends the job `query` again and again. In the end all must have been answered with `expected`.

    `seconds`: of each answer, by the server that was asked first. `repeated`: what made a client go to the next server.
    """

    def __init__(self, cluster: Cluster, query: str, expected: Any, through: Sequence[str] = SERVERS) -> None:
        self._cluster, self._query, self._expected, self._through = cluster, query, expected, through
        self._over = threading.Event()
        self._threads = ThreadPoolExecutor(len(through))
        self._answered: list[str] = []
        self.seconds: dict[str, list[float]] = {host: [] for host in through}
        self.repeated: list[str] = []

    def __enter__(self) -> Self:
        self._working = [self._threads.submit(self._work, host) for host in self._through]
        return self

    def __exit__(self, failure: object, *_: object) -> None:
        self._over.set()
        self._threads.shutdown()
        if failure is not None:
            return
        self._raise_failures()
        listed = self._cluster.get(self._through[-1], "/jobs?limit=10000")
        assert set(self._answered) <= {job["jobId"] for job in listed if job["status"] == "FINISHED"}
        for host, times in self.seconds.items():
            print(
                f"through {host}: {len(times)} answers, median {statistics.median(times):.3f} s, longest {max(times):.2f} s"
            )

    def go_on(self, answers: int = 3) -> None:
        """Waits until each client has had so many more."""
        wanted = {host: len(times) + answers for host, times in self.seconds.items()}

        def answered() -> bool:
            self._raise_failures()
            return all(len(self.seconds[host]) >= count for host, count in wanted.items())

        until(answered, f"each client has {answers} more answers")

    def _raise_failures(self) -> None:
        for work in self._working:
            if work.done():
                work.result()

    def _work(self, home: str) -> None:
        while not self._over.wait(PAUSE):
            began = time.monotonic()
            answer = self._answer(home, began + PATIENCE)
            result = answer["result"]
            assert (result.get("rows") if isinstance(result, dict) else result) == self._expected, answer
            self._answered.append(answer["jobId"])
            self.seconds[home].append(time.monotonic() - began)

    def _answer(self, home: str, end: float) -> Any:
        path, key = (
            f"/jobs?{self._query}&sync=true&timeout={PATIENCE:g}",
            {"Idempotency-Key": uuid.uuid4().hex},
        )
        hosts = itertools.cycle([home, *(host for host in self._through if host != home)])
        while time.monotonic() < end:
            host = next(hosts)
            try:
                status, answer = self._cluster.ask(host, "POST", path, "", key)
            except (OSError, http.client.HTTPException) as error:
                status, answer = 503, repr(error)
            if status != 503:
                assert status == 200, answer
                return answer
            self.repeated.append(f"{host}: {answer}")
            time.sleep(PAUSE)
        raise AssertionError(f"no server answers: {self.repeated[-3:]}")

"""Updates and driver kills for three token lifetimes, on any Spark master."""

from __future__ import annotations

import time
from collections.abc import Sequence
from urllib.parse import urlsplit

from jobserver.local.processes import end_all, session_of
from tests.hadoop.cluster import Lifetimes, SecureHadoop
from tests.integration.harness.live_cluster import Live

JOBS = """
def append(spark, env, config):
    objects, number = env.named_objects, config["number"]
    row = spark.range(number, number + 1, numPartitions=1)
    rows = objects.get("rows").union(row) if number else row
    objects.update("rows", lambda: rows.coalesce(1))
    objects.update("last", lambda: number)

def read(spark, env, config):
    objects = env.named_objects
    return [sorted(row.id for row in objects.get("rows").collect()), objects.get("last")]
"""
PAUSE = 12.0
"""Seconds between updates. Hadoop closes a connection after 10 idle seconds, so each update has to authenticate again."""
TIMEOUT = 280
"""Seconds for a job, which may have to wait for a new driver."""


class Updates:
    """Appends consecutive numbers to a named DataFrame in each context. Every job must succeed at its first submission."""

    def __init__(self, live: Live, contexts: Sequence[str]) -> None:
        self._live, self._contexts = live, contexts
        self._code = live.upload(JOBS)
        self.count = 0

    def append(self) -> None:
        for context in self._contexts:
            self._live.value(self._code, "job:append", context, {"number": self.count}, timeout=TIMEOUT)
        self.count += 1

    def verify(self) -> None:
        for context in self._contexts:
            found = self._live.value(self._code, "job:read", context, timeout=TIMEOUT)
            assert found == [list(range(self.count)), self.count - 1]

    def owners(self, hadoop: SecureHadoop, context: str) -> set[str]:
        """The HDFS users who own the files of the DataFrame's stored versions."""

        def entries(path: str) -> list[dict[str, str]]:
            return list(hadoop.webhdfs("GET", path, "op=LISTSTATUS")["FileStatuses"]["FileStatus"])

        root = urlsplit(self._live.cluster.picture.checkpoint_root).path
        rows = f"{root}/default/{self._live.seen(context)['id']}/objects/rows"
        files = [file for version in entries(rows) for file in entries(f"{rows}/{version['pathSuffix']}")]
        return {file["owner"] for file in files}

    def continue_for(self, seconds: float) -> None:
        """The last update starts after `seconds`. The drivers must stay the same, and the servers healthy."""
        drivers = [self._live.driver(context) for context in self._contexts]
        end = time.monotonic() + seconds
        while time.monotonic() < end:
            time.sleep(PAUSE)
            self.append()
        assert [self._live.driver(context) for context in self._contexts] == drivers
        for server in self._live.ids:
            assert not self._live.get("/healthz", server).get("degraded")

    def kill_drivers(self) -> None:
        """Kills each context's driver, and verifies the data that its successor restores."""
        for context in self._contexts:
            epoch = self._live.running(context)["epoch"]
            assert not end_all(session_of(self._live.driver(context)), grace=0)
            self._live.eventually(
                lambda context=context: self._live.running(context, TIMEOUT)["epoch"],
                lambda found, epoch=epoch: found > epoch,
                TIMEOUT,
            )
        self.verify()


def outlive_credentials(live: Live, contexts: Sequence[str], lifetimes: Lifetimes) -> None:
    """The first drivers outlive two tokens, which takes repeated renewals. Their successors outlive a third."""
    lifetime = max(lifetimes.ticket, lifetimes.token)
    updates = Updates(live, contexts)
    updates.append()
    for seconds in (2 * lifetime, lifetime):
        updates.continue_for(seconds + PAUSE)
        updates.verify()
        updates.kill_drivers()
        updates.append()
    updates.verify()

"""One context on a server without standbys, for the tests of streaming tables."""

import contextlib
import json
import os
import signal

from benchmarks.failover_delta import MAVEN_CENTRAL
from jobserver.cli.db import upgrade_url
from jobserver.local.ports import free_row
from jobserver.local.processes import end_children
from jobserver.local.up import LocalCluster, Plan
from tests.integration.harness.leftovers import no_process_left
from tests.integration.harness.live_cluster import Live
from tests.integration.harness.settings import SHORT_LIVED

NAME = "shop"
TIMEOUT = 120


class Context(Live):
    def submit_sql(self, text):
        path = f"/jobs?context={NAME}&sync=true&timeout={TIMEOUT}"
        return self.ask("POST", path, json.dumps({"sql": text}), timeout=TIMEOUT + 10).json

    def sql(self, text):
        response = self.submit_sql(text)
        assert "status" not in response, response
        return response["result"]["rows"]

    def until(self, look, good=bool):
        return self.eventually(look, good, TIMEOUT)

    def streams(self):
        return {one["name"]: one for one in self.get(f"/contexts/{NAME}/streams")}

    def kill_driver(self):
        os.killpg(self.running(NAME)["driver"]["pid"], signal.SIGKILL)

    @contextlib.contextmanager
    def down(self):
        """Kills the server and the driver, and starts the server again on exit."""
        driver = self.running(NAME)["driver"]["pid"]
        end_children([self.cluster.servers["s1"]], grace=0)
        os.killpg(driver, signal.SIGKILL)
        yield
        self.cluster.start_server("s1")


@contextlib.contextmanager
def context(folder, settings):
    port, conf = free_row(2), SHORT_LIVED | MAVEN_CENTRAL | {"spark.sql.shuffle.partitions": "1"}
    sections = {
        "server": {"connect_port": port + 1, "metrics_contexts": [NAME]},
        "driver": {"spark_conf": conf, "warm_drivers": 0, "start_timeout": "5m", "driver_timeout": "30s"},
        "contexts": {"creation_timeout": "10m"},
        "ha": {"standby": "cold", "takeover_timeout": "10m"},
    }
    with no_process_left(
        LocalCluster(Plan(folder, 1, port, sections), prepare_database=upgrade_url)
    ) as cluster:
        live = Context(cluster)
        reply = live.ask("POST", f"/contexts/{NAME}", json.dumps({"max-jobs": 16, **settings}), timeout=600)
        assert reply.status == 200, str(reply)
        yield live

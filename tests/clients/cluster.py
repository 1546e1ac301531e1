"""The cluster that all clients share: its users, its named data, and the deaths that tests cause."""

import json
import os
import signal
from base64 import b64encode

from jobserver.local.processes import identify
from jobserver.model.access.users import PasswordHash
from tests.integration.harness.live_cluster import Live
from tests.integration.harness.settings import QUICK_JVM, REHEARSAL_ROUNDS

PASSWORD = "secret"
USERS = {"admin": ["*"], "ann": ["jobs", "contexts"], "bob": ["jobs", "contexts"], "reader": ["jobs:read"]}
PATIENCE = 180.0
DRIVER = {
    "rehearsal_rounds": REHEARSAL_ROUNDS,
    "spark_conf": {"spark.driver.extraJavaOptions": QUICK_JVM, "spark.sql.shuffle.partitions": "2"},
}

SALES = """
def load(spark, env, config):
    columns = "id", "element_at(array('north', 'east', 'south', 'west'), int(id % 4) + 1) as region", "id % 10 as amount"
    return env.named_objects.get_or_create("sales", lambda: spark.range(1000).selectExpr(*columns)).count()
"""
"""1,000 rows whose amounts add up to 4,500."""


def users_file(folder):
    password = str(PasswordHash.of(PASSWORD, os.urandom(16)))
    users = {name: {"password": password, "permissions": may} for name, may in USERS.items()}
    (file := folder / "users.yaml").write_text(json.dumps({"users": users}))
    return file


def login(user):
    """The header by which a user logs in."""
    return {"Authorization": "Basic " + b64encode(f"{user}:{PASSWORD}".encode()).decode()}


class Shared(Live):
    """Asks as `admin`, unless a request has `headers=login(user)`."""

    def ask(self, *request, headers=None, **more):
        return super().ask(*request, headers={**login("admin"), **(headers or {})}, **more)

    def token(self, user):
        """A new token with all the permissions of the user."""
        reply = self.ask("POST", f"/tokens/clients?permissions={','.join(USERS[user])}", headers=login(user))
        assert reply.status == 201, str(reply)
        return reply.json["token"]

    def owner(self, context):
        """The id of the server that owns the context."""
        return self.agreed(context, PATIENCE)["owner"]

    def kill_server(self, server):
        """Returns when it is dead. Its drivers live on."""
        child = self.cluster.servers[server]
        os.kill(child.id.pid, signal.SIGKILL)
        self.eventually(lambda: child.running, lambda running: not running)

    def kill_driver(self, context):
        """Returns when it is dead, while the failover is under way. Give the result to `replaced` to wait for that."""
        before = self.running(context, PATIENCE)
        os.killpg(before["driver"]["pid"], signal.SIGKILL)
        self.eventually(lambda: identify(before["driver"]["pid"]), lambda found: found is None)
        return before

    def replaced(self, before):
        """Waits until the context runs with another driver than the one that `kill_driver` killed."""
        return self.eventually(
            lambda: self.running(before["name"], PATIENCE),
            lambda now: now["driver"]["pid"] != before["driver"]["pid"],
            PATIENCE,
        )

    def revive(self):
        """Starts the servers that were killed."""
        self.cluster.start_ended()

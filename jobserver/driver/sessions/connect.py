"""Spark's own server of Spark Connect, on loopback. Servers open and close its sessions, and pass the calls of clients on."""

from __future__ import annotations

import time
from dataclasses import dataclass, field
from typing import Any

import pyspark

from jobserver.driver.catalog.names import Names
from jobserver.driver.spark import session_upkeep
from jobserver.driver.spark.root import MAJOR, Spark
from jobserver.model.operations import Operation
from jobserver.model.sql_effects import Effect

_PACKAGE = "org.apache.spark.sql.connect.service"
SERVER_SETTINGS = {
    "spark.connect.grpc.binding.address": "127.0.0.1",
    "spark.connect.grpc.binding.port": "0",
    "spark.connect.session.manager.defaultSessionTimeout": "-1",  # a session ends with its record
}
SESSION_SETTINGS = {
    "spark.connect.session.planCache.enabled": "false",  # it would keep an old version of a named DataFrame
    "spark.connect.session.planCompression.threshold": "-1",  # servers must see whether a plan writes
}
SILENCE = 10.0
"""Seconds for which a server's word counts that a client waits for an operation."""


@dataclass(slots=True)
class _Client:
    """`holders`: its sessions in Spark; only one, unless two servers began at once. `waited`: when last, by operation."""

    holders: list[Any] = field(default_factory=list)
    waited: dict[str, float] = field(default_factory=dict)


class ConnectEndpoint:
    """See `forwarded.Listening`."""

    def __init__(self, spark: Spark, secret: str, names: Names) -> None:
        if MAJOR < 4:
            raise RuntimeError(
                f"Spark Connect needs pyspark 4 on the servers, and this context runs Spark {pyspark.__version__}, which "
                "comes without its jar: upgrade pyspark, or use JDBC, Livy or the REST API."
            )
        jvm, context = spark.context._jvm, spark.java.scala_context
        for key, value in {**SERVER_SETTINGS, "spark.connect.authenticate.token": secret}.items():
            context.conf().set(key, value)
        self._spark = spark
        self._names = names
        self._none = jvm.scala.Option.empty()
        self._key = getattr(jvm, f"{_PACKAGE}.ExecuteKey")
        self._clients: dict[str, _Client] = {}
        self._service = getattr(getattr(jvm, f"{_PACKAGE}.SparkConnectService$"), "MODULE$")
        self._service.start(context)
        self.port: int = self._service.localPort()

    def answer(self, question: dict[str, Any]) -> None:
        """See `forwarded.Listening`."""
        session = question["session"]
        match question["do"]:
            case "open":
                self._open(session, question["user"], question["spark"], question.get("pool", "interactive"))
            case "close":
                self._close(session)
            case "wait":
                self._clients.setdefault(session, _Client()).waited[question["operation"]] = time.monotonic()
            case "cancel":
                self._cancel(session, question["operation"])
            case other:
                raise ValueError(f"this driver cannot {other} a session of Spark Connect")

    def refresh(self, session: str) -> None:
        """See `forwarded.Listening`."""
        for holder in self._clients.get(session, _Client()).holders:
            session_upkeep.refresh(self._spark, holder.session())

    def is_running(self, operation: Operation) -> bool:
        """See `forwarded.Listening`. A query counts only while its client waits; a write is left to end."""
        client, operation_id = self._clients.get(operation.session, _Client()), operation.details["id"]
        if time.monotonic() - client.waited.get(operation_id, -SILENCE) < SILENCE:
            return True
        if operation.details["effect"] != Effect.WRITE:
            return False
        keys = (self._key(holder.userId(), holder.sessionId(), operation_id) for holder in client.holders)
        found = (self._service.executionManager().getExecuteHolder(key) for key in keys)
        return any(one.isDefined() and not one.get().responseObserver().completed() for one in found)

    def cancel(self, operation: Operation) -> None:
        """See `forwarded.Listening`."""
        self._cancel(operation.session, operation.details["id"])

    def _open(self, session: str, user: str, spark_id: str, pool: str) -> None:
        holder = self._service.getOrCreateIsolatedSession(user, spark_id, self._none)
        self._clients.setdefault(session, _Client()).holders.append(holder)
        # operations run in Spark's own threads, which get the session's settings as their properties
        for key, value in {**SESSION_SETTINGS, "spark.scheduler.pool": pool}.items():
            holder.session().conf().set(key, value)
        self._names.attach(holder.session(), session)
        self.refresh(session)

    def _close(self, session: str) -> None:
        for holder in self._clients.pop(session, _Client()).holders:
            self._service.sessionManager().closeSession(holder.key(), False)
            session_upkeep.release(self._spark, holder.session(), frames=True)

    def _cancel(self, session: str, operation_id: str) -> None:
        for holder in self._clients.get(session, _Client()).holders:
            holder.interruptOperation(operation_id)

"""The ways into a context. Each runs SQL statements in one session, and returns outcomes as `statements.py` describes them."""

from __future__ import annotations

import json
import uuid
from collections.abc import Mapping, Sequence
from decimal import Decimal
from pathlib import Path
from typing import Any

import pyarrow as pa
from pyspark.sql.types import StructType

from tests.differential import statements
from tests.differential.sides import PATIENCE, Sides
from tests.integration.harness.live_cluster import Reply

Outcome = dict[str, Any]
ARROW = "application/vnd.apache.arrow.stream"


class Ways:
    """Each job is a new session. The Livy, JDBC and Connect sessions open on first use and last until `close`."""

    def __init__(self, sides: Sides, context: str) -> None:
        self._sides, self._live, self._context = sides, sides.live, context
        self._livy: str | None = None

    def rest(self, texts: Sequence[str]) -> list[Outcome]:
        """One SQL job for each statement, with rows as JSON."""
        return [_error(reply) or _of_rest(reply.json["result"]) for reply in map(self._sql_job, texts)]

    def arrow(self, texts: Sequence[str]) -> list[Outcome]:
        """One SQL job for each statement, with rows as Arrow."""
        replies = [self._sql_job(text, ARROW) for text in texts]
        return [_error(reply) or statements.attempt(_of_arrow, reply.body) for reply in replies]

    def python(self, texts: Sequence[str]) -> list[Outcome]:
        return self._job("statements", "statements:job", texts)

    def jvm(self, texts: Sequence[str]) -> list[Outcome]:
        return self._job("jvm", "differential.Statements", texts)

    def script(self, texts: Sequence[str], settings: Mapping[str, str]) -> list[Outcome]:
        """A script that passes the settings to its SparkConf."""
        result = self._sides.folder / f"{uuid.uuid4().hex}.json"
        error = self.run_script("statements", [json.dumps(texts), json.dumps(settings), str(result)])["error"]
        return [{"error": error}] * len(texts) if error else json.loads(result.read_text())

    def livy(self, texts: Sequence[str]) -> list[Outcome]:
        return [_of_livy(self.livy_statement("sql", text)) for text in texts]

    def jdbc(self, texts: Sequence[str]) -> list[Outcome]:
        return self._sides.plain.call("over_jdbc", self._sides.jdbc_url(self._context), texts)

    def connect(self, texts: Sequence[str]) -> list[Outcome]:
        return self._sides.connect.call("run", self._sides.connect_address(self._context), texts)

    def name(self, name: str, query: str) -> Outcome | None:
        """Creates or updates a named DataFrame. Returns the error, if there is one."""
        return _error(self._submit("statements", "statements:name", {"name": name, "query": query}))

    def upload(self, file: Path) -> str:
        return self._live.upload(file.read_text())

    def run_script(self, upload: str, arguments: Sequence[str]) -> Outcome:
        """The script's log, and its error or None. A script that makes the context fail over has failed."""
        driver = self._sides.driver(self._context)
        reply = self._submit(upload, f"{upload}:__main__", {"arguments": arguments})
        error = (_error(reply) or {}).get("error")
        if self._sides.driver(self._context) != driver:
            error = "the driver was replaced"
        log = self._live.ask("GET", f"/jobs/{reply.json.get('jobId')}/log")
        return {"output": log.body.decode() if log.status == 200 else "", "error": error}

    def livy_statement(self, kind: str, code: str) -> dict[str, Any]:
        """The `output` of a Livy statement. Numbers with a fraction keep all their digits."""
        if self._livy is None:
            session = self._post("/sessions", {"conf": {"spark.jobserver.context": self._context}}).json
            self._livy = f"/sessions/{session['id']}"
            self._live.eventually(lambda: self._live.get(self._livy)["state"], "idle".__eq__, PATIENCE)
        posted = self._post(f"{self._livy}/statements", {"kind": kind, "code": code})
        assert posted.status == 201, str(posted)
        return self._live.eventually(
            lambda: json.loads(
                self._live.ask("GET", f"{self._livy}/statements/{posted.json['id']}").body,
                parse_float=Decimal,
            ),
            lambda statement: statement["state"] not in ("waiting", "running"),
            PATIENCE,
        )["output"]

    def close(self) -> None:
        if self._livy is not None:
            self._live.ask("DELETE", self._livy)
        self._sides.plain.call("close_jdbc", self._sides.jdbc_url(self._context))
        if self._sides.connect is not None:
            self._sides.connect.call("close", self._sides.connect_address(self._context))

    def _post(self, path: str, body: Any, accept: str = "application/json") -> Reply:
        headers = {"Content-Type": "application/json", "Accept": accept}
        return self._live.ask("POST", path, json.dumps(body), headers=headers, timeout=PATIENCE + 10)

    def _sql_job(self, text: str, accept: str = "application/json") -> Reply:
        return self._post(
            f"/jobs?context={self._context}&sync=true&timeout={PATIENCE}", {"sql": text}, accept
        )

    def _submit(self, upload: str, main: str, config: Mapping[str, Any]) -> Reply:
        return self._live.submit(upload, main, self._context, config, timeout=PATIENCE)

    def _job(self, upload: str, main: str, texts: Sequence[str]) -> list[Outcome]:
        reply = self._submit(upload, main, {"statements": json.dumps(texts)})
        error = _error(reply)
        return [error] * len(texts) if error else json.loads(reply.json["result"])


def _error(reply: Reply) -> Outcome | None:
    if reply.status == 200 and (reply.type == ARROW or "status" not in reply.json):
        return None
    result = reply.json["result"]
    return {"error": result["message"] if isinstance(result, dict) else result}


def _of_arrow(stream: bytes) -> Outcome:
    return statements.of_arrow(pa.ipc.open_stream(stream).read_all())


def _of_rest(result: dict[str, Any]) -> Outcome:
    return _outcome(result["schema"], result["rows"])


def _of_livy(output: dict[str, Any]) -> Outcome:
    if output["status"] != "ok":
        return {"error": f"{output['ename']}: {output['evalue']}"}
    table = output["data"]["application/json"]
    fields = StructType.fromJson(table["schema"]).fields
    return _outcome(
        [{"name": one.name, "type": one.dataType.simpleString()} for one in fields], table["data"]
    )


def _outcome(fields: list[dict[str, Any]], rows: list[Any]) -> Outcome:
    return {
        "names": [field["name"] for field in fields],
        "types": [field["type"] for field in fields],
        "rows": rows,
    }

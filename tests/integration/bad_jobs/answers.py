"""Reads what a client is told about a job that failed."""

from __future__ import annotations

from typing import Any

from tests.integration.harness.live_cluster import Reply


def error_of(reply: Reply) -> dict[str, Any]:
    """The error in a sync answer of a job that failed."""
    assert reply.status == 200, str(reply)[:3000]
    assert reply.json["status"] == "ERROR"
    from_spark = {"sparkErrorClass", "sqlState", "position"}  # present only if Spark's message has them
    assert set(reply.json["result"]) - from_spark == {"message", "errorClass", "stack"}
    return dict(reply.json["result"])

"""Streaming queries for a fake driver to report."""

from __future__ import annotations

from dataclasses import replace
from datetime import UTC, datetime

from jobserver.model.stream_problems import Problems
from jobserver.model.streams import StreamBatch, StreamInfo, StreamState

AT = datetime.now(UTC)
LOSS = Problems(malformed=3, unread_bytes=512).with_notice("lost", "<b>a.log</b> was removed.")


def running(name: str, job_id: str | None = None) -> StreamInfo:
    """A query whose ID is `id-<name>`, and which has completed batch 7."""
    batch = StreamBatch(7, AT, 0.5, 100, 50.0, 200.0, 1234)
    return StreamInfo(
        f"id-{name}", name, StreamState.RUNNING, job_id, 1, AT, None, batch, (f"Kafka[{name}]",), name
    )


def table(name: str, problems: Problems) -> StreamInfo:
    """What a driver reports about the streaming table with this name and ID."""
    return StreamInfo(name, name, StreamState.STOPPED, table_id=name, problems=problems)


def failed(name: str, job_id: str | None = None) -> StreamInfo:
    return replace(running(name, job_id), state=StreamState.FAILED, ended_at=AT, error=f"bad row in {name}")

"""Decides whether a stream may start writing to a named DataFrame, so that no row is skipped or stored twice. Pure.

Spark logs a batch's offsets, then the DataFrame stores the rows with the batch's number, then Spark logs the batch as committed.
The DataFrame's batch number therefore lies between those of Spark's last commit and Spark's last offsets. Any other number means
that only one of the two, the DataFrame or Spark's checkpoint, was lost or reverted.
"""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import dataclass

from checkpoint import layout
from checkpoint.appends import StreamBatch

NO_BATCH = -1
_REMEDY = (
    "To start a new stream, use another queryName or checkpointLocation, and choose where it starts reading. Remove "
    "only rows that the source still has and that the new stream will read again. With Kafka, set startingOffsets: "
    "its default, latest, skips all existing records, so removed and missing rows would not be read."
)


@dataclass(frozen=True, slots=True)
class StreamCheckpoint:
    """The state of Spark's checkpoint at `location`. `query_id` is None if no query has used the location.

    `committed` is the last batch that Spark has completed, and `logged` the last batch whose offsets it has chosen.
    """

    location: str
    query_id: str | None
    committed: int
    logged: int


def default_stream_name(frame: str, query_name: str | None) -> str:
    """The checkpoint folder name for a stream without a `checkpointLocation`. Existing checkpoints rely on this naming scheme."""
    return f"table:{frame}" if query_name is None else f"table:{frame}:{query_name}"


def default_location(frame: str, query_name: str | None, stored: Sequence[StreamBatch]) -> str:
    """The relative path of that folder. A stream keeps the folder that it had before its table was renamed."""
    for batch in stored:
        text = layout.text_of(batch.location.rpartition("/")[2]) or ""
        former = text.removeprefix("table:").partition(":")[0]
        if ":" not in frame and batch.location == layout.streaming_path(
            default_stream_name(former, query_name)
        ):
            return batch.location
    return layout.streaming_path(default_stream_name(frame, query_name))


def start_refusal(frame: str, stored: Sequence[StreamBatch], saved: StreamCheckpoint) -> str | None:
    """Why the stream must not start, or None if it may. `stored` has the last batch of each stream into the DataFrame."""
    last = next((batch for batch in stored if batch.location == saved.location), None)
    number = NO_BATCH if last is None else last.number
    if last is not None and last.query_id != saved.query_id:
        why = "the DataFrame has rows from this location, but their offsets are gone, so they would be stored twice"
    elif number > saved.logged:
        why = (
            f"the DataFrame has batch {number}, but the offsets end before it, so rows would be stored twice"
        )
    elif number < saved.committed:
        has = "none of its batches" if last is None else f"its batches only up to {number}"
        why = (
            f"the stream has completed batch {saved.committed}, but the DataFrame has {has}, so rows would be missing. "
            "The DataFrame was probably created again or restored from an older checkpoint"
        )
    else:
        return None
    return (
        f"The stream at {saved.location} cannot continue into the named DataFrame {frame}: {why}. {_REMEDY}"
    )

"""Reads a Parquet file, and converts the types that Spark cannot read to the nearest ones that it can."""

from __future__ import annotations

from collections.abc import Iterator
from typing import IO, Any

import pyarrow as pa
import pyarrow.parquet as pq

from jobserver.job_process.tabular.errors import UnreadableFile, quoted

_BATCH_BYTES = 2**23
_WIDER = {
    **{
        pa.uint8(): pa.int16(),
        pa.uint16(): pa.int32(),
        pa.uint32(): pa.int64(),
        pa.uint64(): pa.decimal128(20, 0),
    },
    **{pa.float16(): pa.float32(), pa.null(): pa.string(), pa.date64(): pa.date32()},
}


class ParquetSource:
    """A Parquet file. `names` are its column names, and `types` their types for Spark. Raises UnreadableFile."""

    def __init__(self, file: IO[bytes], notes: list[str]) -> None:
        try:
            self._file = pq.ParquetFile(
                file, buffer_size=2**16, pre_buffer=False, coerce_int96_timestamp_unit="us"
            )
        except (pa.ArrowException, OSError) as error:
            raise UnreadableFile(f"The file is not valid Parquet: {error}") from error
        self._notes = notes
        schema = self._file.schema_arrow
        self.rows: int = self._file.metadata.num_rows
        self.names: list[str] = schema.names
        self.types = [_for_spark(each.type) for each in schema]
        for each in schema:
            if pa.types.is_duration(each.type):
                notes.append(
                    f"Column {quoted(each.name)} holds durations, which were loaded as numbers of {each.type.unit}."
                )

    def batches(self) -> Iterator[list[Any]]:
        """The columns of each batch of rows."""
        metadata = self._file.metadata
        size = sum(metadata.row_group(at).total_byte_size for at in range(metadata.num_row_groups))
        rows = max(1, min(2**14, _BATCH_BYTES * self.rows // max(size, 1)))
        try:
            for group in range(metadata.num_row_groups):
                for batch in self._file.iter_batches(rows, row_groups=[group], use_threads=False):
                    yield [
                        self._cast(*each) for each in zip(batch.columns, self.types, self.names, strict=True)
                    ]
        except (pa.ArrowException, OSError) as error:
            raise UnreadableFile(f"The Parquet file cannot be read: {error}") from error

    def _cast(self, values: Any, kind: Any, name: str) -> Any:
        try:
            return values.cast(kind)
        except pa.ArrowInvalid as error:
            if "timestamp[ns" not in str(error):
                raise
        note = f"Column {quoted(name)}: timestamps were truncated to microseconds, the precision of Spark."
        if note not in self._notes:
            self._notes.append(note)
        return values.cast(kind, safe=False)


def _for_spark(kind: Any) -> Any:
    types = pa.types
    if isinstance(kind, pa.BaseExtensionType):
        return _for_spark(kind.storage_type)
    if types.is_dictionary(kind):
        return _for_spark(kind.value_type)
    if types.is_struct(kind):
        return pa.struct([each.with_type(_for_spark(each.type)) for each in kind])
    if types.is_map(kind):
        return pa.map_(_for_spark(kind.key_type), _for_spark(kind.item_type))
    if types.is_list(kind) or types.is_large_list(kind) or types.is_fixed_size_list(kind):
        return pa.list_(_for_spark(kind.value_type))
    if types.is_timestamp(kind):
        return pa.timestamp("us", kind.tz and "UTC")
    if types.is_time(kind) or (types.is_decimal(kind) and kind.precision > 38):
        return pa.string()
    return pa.int64() if types.is_duration(kind) else _WIDER.get(kind, kind)

"""Reads the files of a streaming table, infers their schema, and finds the file that has made a batch fail."""

from __future__ import annotations

import re
from collections.abc import Collection, Sequence
from dataclasses import dataclass
from typing import Any
from urllib.parse import unquote

from py4j.protocol import Py4JJavaError
from pyspark.errors import AnalysisException, PySparkException
from pyspark.sql import Column, DataFrame
from pyspark.sql import functions as f
from pyspark.sql.types import StringType, StructField, StructType, TimestampType

from jobserver.driver.ingest import records
from jobserver.driver.ingest.records import CORRUPT, quoted
from jobserver.driver.ingest.source import Source
from jobserver.model.derived import StatementRefused
from jobserver.pyspark_compat import handles

RESCUED = "_rescued_data"
MALFORMED = "malformed"
"""The name of the observed metric with a batch's number of malformed records, and one file that has some."""
SAMPLE_FILES = 1000

_DEFAULTS = {
    "recursiveFileLookup": "true",
    "maxFilesPerTrigger": "1000",
    "maxFileAge": "36500d",  # by default, Spark ignores a file that is a week older than the newest one
    "header": "true",
    "escape": '"',
    "mergeSchema": "true",
}
_FIXED = {
    "mode": "PERMISSIVE",
    "columnNameOfCorruptRecord": CORRUPT,
    # These override `spark.sql.files.*`, with which a damaged file would lose its rows silently.
    "ignoreCorruptFiles": "false",
    "ignoreMissingFiles": "false",
}
_ARCHIVE = r"(?i)\.(zip|7z|rar|xz|tgz|tar(\.\w+)?)$"
_ISO_TIME = r"\A\d{4}-\d\d-\d\d[T ]\d\d:\d\d(:\d\d(\.\d{1,6}0*)?)?(Z|[-+]\d\d(:?\d\d)?)?\z"


@dataclass(frozen=True, slots=True)
class Files:
    """The files of a source. `schema` includes the `partitions`, whose values are in folder names such as `day=1`."""

    session: Any
    source: Source
    schema: StructType
    partitions: Sequence[str] = ()
    skipped: Collection[str] = ()

    @classmethod
    def inspect(cls, session: Any, source: Source, known_partitions: Sequence[str] | None) -> Files:
        """Determines the schema from the options or from the existing files. Raises StatementRefused or Spark's errors."""
        empty = cls(session, source, StructType())
        sample = empty.existing()[-SAMPLE_FILES:]
        if source.partition_columns is not None:
            partitions = source.partition_columns
        elif known_partitions is not None:  # the files that showed them may have been removed
            partitions = list(known_partitions)
        else:
            folders = re.findall(r"/(\w+)=([^/]*)(?=/)", unquote(sample[-1])) if sample else []
            partitions = [key for key, value in folders if f"/{key}={value}/" not in f"{source.path}/"]
        if "schema" in source.options:
            schema = session.createDataFrame([], source.options["schema"]).schema
        else:
            schema = empty.inferred(sample) if source.format in ("json", "csv", "parquet") else StructType()
        fields = [field for field in schema.fields if field.name not in (RESCUED, CORRUPT)]
        fields += [StructField(name, StringType()) for name in partitions if name not in schema.names]
        return cls(session, source, StructType(fields), partitions)

    def stream(self) -> DataFrame:
        """The streaming DataFrame that the table's query reads."""
        return self._rows(self.session.readStream, self.source.path)

    def first_unreadable(self, urls: Sequence[str]) -> tuple[str, Exception] | None:
        """The path and the error of the first file that cannot be read. Spark's own errors do not always name the file."""
        try:
            rows = self._rows(self._exact_reader(), list(map(unquote, urls)))
            handles.java_frame(rows).queryExecution().toRdd().count()
        except (Py4JJavaError, PySparkException) as error:
            if len(urls) == 1:
                return unquote(urls[0]), error
            half = len(urls) // 2
            return self.first_unreadable(urls[:half]) or self.first_unreadable(urls[half:])
        return None

    def _options(self) -> dict[str, str]:
        # Spark reads CSV columns by position, so compare each header with the schema, unless a column has no name there.
        unnamed = any(re.fullmatch(r"_c\d+", name) for name in self.schema.names)
        options = {**_DEFAULTS, "enforceSchema": str(unnamed), **self.source.options, **_FIXED}
        if self.source.format == "json":
            options["wholeText"] = options.get("multiLine", "false")
        return options

    def _exact_reader(self) -> Any:
        return self.session.read.option("__globPaths__", "false")

    def existing(self) -> list[str]:
        """The sorted URLs of the files. Raises AnalysisException if the folder does not exist."""
        try:
            return sorted(self.session.read.options(**self._options()).text(self.source.path).inputFiles())
        except AnalysisException as error:
            if "PATH_NOT_FOUND" in str(error) and re.search(r"[*?\[{]", self.source.path):
                return []
            raise

    def inferred(self, urls: Sequence[str]) -> StructType:
        form, options = self.source.format, self._options() | {"inferSchema": "true", "enforceSchema": "true"}
        reader = self._exact_reader().format(form).options(**options)
        rows = reader.load(list(map(unquote, urls))) if urls else None
        if rows is None or not set(rows.columns) - {CORRUPT}:
            raise StatementRefused(
                f"The schema cannot be inferred, because {self.source.path} has no {form} records yet. "
                "Add a file, or an option such as schema => 'at timestamp, site string'."
            )
        texts = [name for name, kind in rows.dtypes if kind == "string" and name != CORRUPT]
        if form != "json" or not texts:
            return rows.schema
        # Spark's option `inferTimestamp` would also take a string such as "12345" for a year.
        iso = rows.agg(*(f.min(f.col(quoted(name)).rlike(_ISO_TIME)) for name in texts)).first()
        times = {name for name, is_time in zip(texts, iso, strict=True) if is_time}
        return StructType(
            [StructField(one.name, TimestampType()) if one.name in times else one for one in rows.schema]
        )

    def _rows(self, reader: Any, path: str | list[str]) -> DataFrame:
        form, options = self.source.format, self._options()
        schema = StructType([field for field in self.schema.fields if field.name not in self.partitions])
        if form in ("csv", "parquet"):
            reader = reader.format(form).schema(
                records.with_corrupt_column(schema) if form == "csv" else schema
            )
        else:
            reader = reader.format("text")
        frame = reader.options(**options).load(path)
        if self.skipped:  # Spark applies this filter to the list of files, so it never opens them
            frame = frame.where(~f.col("_metadata.file_path").isin([self._url(one) for one in self.skipped]))
        if form != "parquet":
            is_archive = f.col("_metadata.file_name").rlike(_ARCHIVE)
            frame = _failing(
                frame, is_archive, f.lit("Archives and xz files are not supported; use gzip or bzip2")
            )
        added = [self._partition(name) for name in self.partitions]
        added += [f.col("_metadata")] if self.source.after_metadata else []
        if form in ("text", "parquet"):
            return frame.select("*", *added)
        if form == "json":
            return self._rescued(records.from_json(frame, schema, options), added)
        return self._rescued(
            records.from_csv(frame) if form == "csv" else records.from_access_log(frame), added
        )

    def _rescued(self, parsed: DataFrame, added: Sequence[Column]) -> DataFrame:
        malformed, extra, file = f.col("malformed"), f.col("extra"), f.col("_metadata.file_path")
        if self.source.options.get("mode", "").upper() == "FAILFAST":
            message = f.concat(f.lit("Malformed record: "), f.substring(malformed, 1, 200))
            parsed = _failing(parsed, malformed.isNotNull(), message)
        # Count before the table's query, which may filter these records out.
        parsed = parsed.observe(MALFORMED, f.count(malformed), f.max(f.when(malformed.isNotNull(), file)))
        own = f.to_json(
            f.struct(malformed.alias(CORRUPT), file.alias("_file_path")), {"ignoreNullFields": "true"}
        )
        both = f.concat(f.regexp_replace(extra, r"\}\z", ","), f.regexp_replace(own, r"\A\{", ""))
        rescued = f.when(extra.isNotNull(), both).when(malformed.isNotNull(), own)
        names = [name for name in parsed.schema["row"].dataType.names if name != CORRUPT]
        return parsed.select(
            *(f.col("row")[name].alias(name) for name in names), *added, rescued.alias(RESCUED)
        )

    def _partition(self, name: str) -> Column:
        folder = f.regexp_extract("_metadata.file_path", rf".*/\Q{name}\E=([^/]*)/", 1)
        text = records.percent_decoded(records.percent_decoded(folder))  # encoded as a URL, and by its writer
        text = f.when(~text.isin("", "__HIVE_DEFAULT_PARTITION__"), text)
        value = text.cast(self.schema[name].dataType)
        error = f.raise_error(f.concat(f.lit(f"Invalid value of the partition column {name}: "), text))
        return f.when(text.isNotNull() & value.isNull(), error).otherwise(value).alias(name)

    def _url(self, path: str) -> str:
        """A path as `_metadata.file_path` spells it."""
        hadoop = handles.jvm(self.session).org.apache.hadoop.fs.Path
        system = hadoop(path).getFileSystem(handles.java_context(self.session).hadoopConfiguration())
        return str(hadoop(system.makeQualified(hadoop(path)).toString()).toUri().toString())


def _failing(frame: DataFrame, condition: Column, message: Column) -> DataFrame:
    return frame.where(f.when(condition, f.raise_error(message)).isNull())

"""Runs sequences on Iceberg in plain Spark.

To record the sample that CI uses: .venv-lake/bin/python -m tests.table_sequences.oracle
"""

import json
import tempfile
from contextlib import contextmanager

from pyspark.sql import SparkSession

from benchmarks.failover_delta import MAVEN_CENTRAL, SPARK
from benchmarks.plain import MASTER, SETTINGS
from tests.integration.harness.settings import SHORT_LIVED
from tests.table_sequences.comparison import MATCHED_TWICE, SAMPLE, as_text
from tests.table_sequences.statements import ALL_VALUES, SCALARS, TABLE, TOTALS, generate

ICEBERG = {
    "spark.jars.packages": f"org.apache.iceberg:iceberg-spark-runtime-{SPARK}_2.13:1.12.0",
    "spark.sql.extensions": "org.apache.iceberg.spark.extensions.IcebergSparkSessionExtensions",
    "spark.sql.catalog.ice": "org.apache.iceberg.spark.SparkCatalog",
    "spark.sql.catalog.ice.type": "hadoop",
    "spark.sql.defaultCatalog": "ice",
    "spark.log.level": "OFF",
}


@contextmanager
def started():
    with tempfile.TemporaryDirectory(prefix="jobserver-iceberg-") as folder:
        folders = {"spark.sql.catalog.ice.warehouse": folder, "spark.sql.warehouse.dir": folder}
        settings = SETTINGS | SHORT_LIVED | MAVEN_CENTRAL | ICEBERG | folders
        with SparkSession.builder.master(MASTER).config(map=settings).getOrCreate() as spark:
            spark.sql("create namespace sequences")
            spark.sql("use sequences")
            yield spark


def record(spark, steps):
    """For each step: our statements, whether it is a MERGE that matches twice, and the results of the queries after it."""
    spark.sql(f"drop table if exists {TABLE}")
    queries = {"values": ALL_VALUES, "scalars": SCALARS, "totals": TOTALS}
    return [
        {
            "statements": step.ours,
            "matches_twice": _run(spark, step.oracle),
            **{name: as_text(spark.sql(text).collect()) for name, text in queries.items()},
        }
        for step in steps
    ]


def _run(spark, statements):
    try:
        for text in statements:
            spark.sql(text)
    except Exception as error:
        if MATCHED_TWICE not in str(error):
            error.add_note(f"Iceberg failed to run {statements}")
            raise
        return True
    return False


if __name__ == "__main__":
    with started() as session:
        SAMPLE.write_text(
            "".join(f"{json.dumps(step)}\n" for step in record(session, generate(0, merges_fields=False)))
        )

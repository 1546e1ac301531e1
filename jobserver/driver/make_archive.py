"""``python -m jobserver.driver.make_archive --config FILE``: starts Spark once, so that its JVM writes the class-data archive.

A driver that has found no archive starts this process (see `jvm/archive.py`).
"""

from __future__ import annotations

import argparse
import os
import tempfile
import threading
import time
from dataclasses import replace
from pathlib import Path

from jobserver.driver.config import DriverConfig
from jobserver.driver.jvm import archive, bytecode_patches, java_classes
from jobserver.driver.jvm.java import find_java
from jobserver.driver.jvm.jvm import Jvm
from jobserver.driver.startup import read_config, start_spark_jvm

SETTINGS = {
    "spark.master": "local[1]",
    "spark.sql.shuffle.partitions": "2",
    "spark.driver.extraJavaOptions": "-XX:TieredStopAtLevel=1",
}
"""The Spark settings for this process. It exits too soon to benefit from the optimizing compiler."""


def main() -> None:
    """Create the archive, unless it exists or another process is creating it."""
    parser = argparse.ArgumentParser()
    parser.add_argument("--config", type=Path, required=True)
    config = read_config(parser.parse_args().config)
    threading.Thread(target=_end_with_parent, daemon=True).start()
    path = archive.path_for(config, find_java(config))
    if path is None:
        return
    with archive.only_maker(path) as mine:
        if mine:
            _make(config, path)


def _make(config: DriverConfig, path: Path) -> None:
    with tempfile.TemporaryDirectory(dir=config.dir) as folder:
        # Pass the driver's jar in `spark.jars` and not on the class path, so that the archive stays valid if that jar changes.
        conf = {
            **SETTINGS,
            "spark.jars": java_classes.jar(config).as_uri(),
            bytecode_patches.SETTING: "false",
        }
        own = replace(config, dir=Path(folder), ports=None, spark_conf=conf)
        unfinished, options = archive.making(path, find_java(config))
        jvm = start_spark_jvm(own, options)
        try:
            _load_classes(jvm, own)
            jvm.end(archive.DUMP_TIMEOUT)
            if unfinished.exists():
                unfinished.rename(path)
                archive.remove_unused(path.parent, time.time())
        finally:
            jvm.end(0)
            unfinished.unlink(missing_ok=True)


def _load_classes(jvm: Jvm, config: DriverConfig) -> None:
    """Run the typical work of a driver once, because the archive contains only the classes that this JVM has loaded.

    After a change here, increment `CONTENT` in `jvm/java.py`, so that machines recreate their archives.
    """
    from jobserver.driver.spark.root import connect, warm_up_parquet, warm_up_python, warm_up_sql
    from jobserver.driver.standby.query_warm_up import queries

    spark = connect(jvm, config)
    warm_up_sql(spark)
    warm_up_python(spark)
    warm_up_parquet(spark, config.dir)
    session = spark.root.newSession()
    rows = session.range(100).selectExpr("id", "concat('r', id % 7) as name", "rand() as amount")
    path = (config.dir / "rows.parquet").as_uri()
    rows.write.parquet(path)
    session.read.parquet(path).persist().createOrReplaceTempView("rows")
    for query in queries():
        query(session.sql("select * from rows"))


def _end_with_parent() -> None:
    """Exit when the driver closes this process's stdin. Exiting closes the stdin of the child JVM, so the JVM exits too."""
    os.read(0, 1)  # Python aborts at its exit if a thread holds the lock of `sys.stdin`
    os._exit(1)


if __name__ == "__main__":
    main()

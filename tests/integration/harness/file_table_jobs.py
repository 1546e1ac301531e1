"""Jobs that check the writes to managed file tables on any store. Upload this file, and run `job:run`."""

import threading
from concurrent.futures import ThreadPoolExecutor

LAYOUTS = {"flat": "", "parts": "partitioned by (p)"}
MISSING_FILE = ("FILE_NOT_EXIST", "FileNotFoundException", "NoSuchFileException")


def run(spark, env, config):
    for table, layout in LAYOUTS.items():
        spark.sql(f"create table {table} (id long, p long) using parquet {layout}")
        concurrent_inserts(spark, table)
        failed_writes(spark, table)
        concurrent_overwrites(spark, table)
        spark.sql(f"drop table {table}")
    return list(LAYOUTS)


def counts(spark, table):
    """The number of rows of each write. Each one has its own ID, and four rows in four files."""
    return dict(spark.newSession().sql(f"select id, count(*) from {table} group by id").collect())


def rows(number):
    return f"select {number}, id + {number} % 3 from range(0, 4, 1, 4)"


def observed(spark, table, statements, writers):
    """The results of the queries that ran beside these statements. None stands for one that missed a file."""
    done, seen = threading.Event(), []

    def read():
        while not done.is_set():
            try:
                seen.append(counts(spark, table))
            except Exception as error:
                if not any(cause in str(error) for cause in MISSING_FILE):
                    raise
                seen.append(None)

    with ThreadPoolExecutor(writers + 1) as pool:
        reader = pool.submit(read)
        try:
            list(pool.map(lambda text: spark.newSession().sql(text), statements))
        finally:
            done.set()
        reader.result()
    return [*seen, counts(spark, table)]


def concurrent_inserts(spark, table):
    seen = observed(spark, table, [f"insert into {table} {rows(number)}" for number in range(8)], 8)
    assert all(found is not None and set(found.values()) <= {4} for found in seen), seen
    assert seen[-1] == dict.fromkeys(range(8), 4), seen


def failed_writes(spark, table):
    before = counts(spark, table)
    for verb in ("into", "overwrite"):
        try:
            spark.sql(f"insert {verb} {table} {rows(99)} where assert_true(id < 3, 'on purpose') is null")
        except Exception as error:
            if "on purpose" not in str(error):
                raise
        assert counts(spark, table) == before


def concurrent_overwrites(spark, table):
    before = counts(spark, table)
    seen = observed(spark, table, [f"insert overwrite {table} {rows(number)}" for number in range(10, 16)], 3)
    whole = [{number: 4} for number in range(10, 16)]
    assert all(found in (None, before, *whole) for found in seen), seen
    assert seen[-1] in whole, seen

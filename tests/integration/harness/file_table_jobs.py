"""Jobs that check the writes to managed file tables and stored tables on any store. Upload this file, and run `job:run`."""

import threading
import time
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

LAYOUTS = {"flat": "", "parts": "partitioned by (p)"}
STORED = "stored_rows"
TABLES = {**{table: f"using parquet {layout}" for table, layout in LAYOUTS.items()}, STORED: ""}
INTERRUPTED = ("flat", STORED)
MISSING_FILE = ("FILE_NOT_EXIST", "FileNotFoundException", "NoSuchFileException")


def run(spark, env, config):
    for table in TABLES:
        create(spark, table)
        concurrent_inserts(spark, table)
        failed_writes(spark, table)
        concurrent_overwrites(spark, table)
    changes(spark, STORED)
    return drop(spark, TABLES)


def fill(spark, env, config):
    """Creates the tables for `overwrite`."""
    for table in INTERRUPTED:
        create(spark, table)
        spark.sql(f"insert into {table} {rows(1)}")


def overwrite(spark, env, config):
    """The first attempt blocks in the last task of each overwrite, until its driver is killed. The second checks the rows."""
    if env.attempt == 1:
        spark.udf.register("block", block, "boolean")
        with ThreadPoolExecutor() as pool:
            text = "insert overwrite {0} {1} where block(id, '{2}/{0}')"
            list(pool.map(spark.sql, [text.format(one, rows(2), config["folder"]) for one in INTERRUPTED]))
    for table in INTERRUPTED:
        assert counts(spark, table) == {1: 4}, table
        spark.sql(f"insert overwrite {table} {rows(3)}")
        assert counts(spark, table) == {3: 4}, table
    return drop(spark, INTERRUPTED)


def block(number, marker):
    if number == 3:
        Path(marker).touch()
        time.sleep(300)
    return True


def are_blocked(folder):
    """Whether all statements of `overwrite` have reached their last task."""
    return all((folder / table).exists() for table in INTERRUPTED)


def create(spark, table):
    spark.sql(f"create table {table} (id long, p long) {TABLES[table]}")


def drop(spark, tables):
    for table in tables:
        spark.sql(f"drop table {table} {'purge' if table == STORED else ''}")
    return list(tables)


def counts(spark, table):
    """The number of rows of each write. Each one has its own ID, and four rows in four files."""
    return dict(spark.newSession().sql(f"select id, count(*) from {table} group by id").collect())


def rows(number):
    return f"select {number}, id + {number} % 3 from range(0, 4, 1, 4)"


def observed(spark, table, statements, writers):
    """The results of the queries that ran beside these statements. None stands for one that missed a file of a file table."""
    done, seen = threading.Event(), []

    def read():
        while not done.is_set():
            try:
                seen.append(counts(spark, table))
            except Exception as error:
                if table == STORED or not any(cause in str(error) for cause in MISSING_FILE):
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


def changes(spark, table):
    """Of three files, the DELETE and the MERGE each rewrite one. The third lacks the added column."""
    spark.sql(f"insert overwrite {table} select id, 0 from range(0, 6, 1, 3)")
    spark.sql(f"delete from {table} where id = 0")
    spark.sql(f"alter table {table} add columns (note string)")
    spark.sql(
        f"merge into {table} t using (select id, 1L p, 'new' note from range(2, 7, 4, 1)) s on t.id = s.id "
        "when matched then update set * when not matched then insert *"
    )
    found = sorted(map(tuple, spark.table(table).collect()))
    assert found == [(n, 1, "new") if n in (2, 6) else (n, 0, None) for n in range(1, 7)], found

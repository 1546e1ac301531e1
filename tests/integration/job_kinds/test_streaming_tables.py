"""Streaming tables on files, through SQL alone. `tests/sources/test_kafka.py` covers Kafka."""

import bz2
import gzip
import json
import os
import re
import signal
from pathlib import Path

import pyarrow as pa
import pyarrow.parquet as pq
import pytest

pytestmark = pytest.mark.sample

PAGES = [
    Path(__file__).parents[3] / "docs" / folder / "streaming-tables.md" for folder in ("reference", "guides")
]
EXAMPLES = [sql for page in PAGES for sql in re.findall(r"```sql\n(.*?)\n```", page.read_text(), re.DOTALL)]
PATIENCE = 120
LENIENT = """
def create(spark, env, config):
    spark.conf.set("spark.sql.files.ignoreCorruptFiles", "true")
    return spark.sql({!r}).first().mode
"""
CORRECTIONS = """
def run(spark, env, config):
    spark.sql("select * from values ('1', 11), (null, 5) t(d, id)").writeTo("plays").overwritePartitions()
    spark.conf.set("spark.sql.sources.partitionOverwriteMode", "dynamic")
    spark.sql("insert overwrite plays select id + 10, d from plays where d = '2'")
    spark.sql("insert overwrite plays select * from plays where false")
    spark.sql("select 6, null").write.insertInto("plays", overwrite=True)
"""


class Site:
    """A context and a folder of incoming files."""

    def __init__(self, live, context, folder):
        self.live, self.context, self.folder = live, context, folder

    def put(self, name, content):
        path, hidden = self.folder / name, self.folder / ".partial"
        path.parent.mkdir(parents=True, exist_ok=True)
        # A last line without a line break would arrive only after some seconds.
        hidden.write_bytes(
            content.removesuffix("\n").encode() + b"\n" if isinstance(content, str) else content
        )
        hidden.rename(path)
        return path

    def ask(self, text):
        path = f"/jobs?context={self.context}&sync=true&timeout={PATIENCE}"
        return self.live.ask("POST", path, json.dumps({"sql": text}), timeout=PATIENCE + 10)

    def sql(self, text):
        reply = self.ask(text)
        assert "status" not in reply.json, str(reply)
        return reply.json["result"]["rows"]

    def create(self, options, select="*", verb="CREATE", rest=""):
        return f"{verb} STREAMING TABLE plays AS SELECT {select} FROM STREAM read_files('{self.folder}', {options}) {rest}"

    def becomes(self, text, rows):
        self.live.eventually(lambda: self.sql(text), lambda found: found == rows, PATIENCE)

    def fact(self, key, pattern):
        """Waits until DESCRIBE shows a value that matches."""
        return self.live.eventually(
            lambda: dict(self.sql("DESCRIBE STREAMING TABLE plays"))[key] or "",
            lambda value: re.search(pattern, value),
            PATIENCE,
        )

    def streams(self, expected):
        """Waits until the states of the streams that are not stopped are as expected."""
        return self.live.eventually(
            lambda: [
                one for one in self.live.get(f"/contexts/{self.context}/streams") if one["state"] != "STOPPED"
            ],
            lambda found: (
                len(found) == len(expected) and all(map(re.match, expected, (one["state"] for one in found)))
            ),
            PATIENCE,
        )


@pytest.fixture
def site(live, context, tmp_path):
    (tmp_path / "in coming").mkdir()
    site = Site(live, context, tmp_path / "in coming")
    yield site
    site.sql("DROP STREAMING TABLE IF EXISTS plays")
    site.streams([])


def ids(start, end):
    return "".join(f'{{"id": {number}}}\n' for number in range(start, end))


def test_the_manuals_table_keeps_malformed_records_and_stops_at_a_damaged_file_until_it_is_skipped(site):
    create, rescued, skip = (text.replace("hdfs:///logs/plays", str(site.folder)) for text in EXAMPLES[:3])
    code = site.live.upload(LENIENT.format(create), name="lenient")
    assert site.live.value(code, "lenient:create", site.context) == "streaming"
    assert site.sql("SELECT count(*) FROM plays") == [[0]]
    assert site.fact("properties", "") == "retention = 30d, retention.column = at"
    bad = ['{"site": "b", "ms": "slow"}', '{"site": "c"', '{"site": "d"} e', "null"]
    old = site.put(".old", "\n".join(['\ufeff{"site": "a", "ms": 1}', "", *bad]))
    site.put("first.json", '[{"site": "f", "ms": 2}]')
    site.becomes("SELECT site, ms, _rescued_data FROM plays", [["f", 2, None]])
    os.utime(old, (0, 0))  # by default, Spark ignores old files
    old.rename(site.folder / "old.json")
    site.becomes(rescued, [[line] for line in bad])
    site.fact("reason", r"Malformed records: 4, most recently in .*old\.json")

    whole = gzip.compress(ids(0, 20_000).encode())
    os.utime(site.put("part-17.json.gz", whole[: len(whole) // 2]), (0, 0))  # a recent one may be an upload
    site.put("later.json", '{"site": "g", "ms": 4}')
    assert "SET TBLPROPERTIES ('skip.1' = " in site.fact("error", r"cannot read the file .*part-17\.json\.gz")
    site.live.eventually(
        lambda: site.streams(["RESTARTING|RUNNING|FAILED"])[0]["error"] or "", lambda error: "skip.1" in error
    )
    site.sql(skip)
    site.becomes("SELECT count(*), sum(ms) FROM plays", [[7, 7]])
    site.fact("error", "^$")
    site.streams(["RUNNING"])


def test_files_that_are_written_under_a_hidden_name_and_then_renamed_are_stored_once(site):
    query, drafts = "SELECT id FROM plays ORDER BY id", {1: site.folder / ".next", 2: site.folder / "_next"}
    for day, draft in drafts.items():
        draft.write_text(ids(day * 10, day * 10 + 5))
    site.put("plays.json-20261231", ids(0, 10))
    site.sql(site.create("format => 'json', schema => 'id long'"))
    site.becomes(query, [[number] for number in range(10)])
    for day, draft in drafts.items():
        with draft.open("a") as file:
            file.write(ids(day * 10 + 5, day * 10 + 10))
        draft.rename(site.folder / f"plays.json-2027010{day}")
        site.becomes(query, [[number] for number in range(day * 10 + 10)])


def test_a_row_that_violates_a_constraint_stops_the_stream_until_its_query_omits_the_row(site):
    options = "format => 'json', schema => 'id int'"
    site.put("a.json", ids(0, 2))
    site.sql(site.create(options))
    site.becomes("SELECT count(*) FROM plays", [[2]])
    site.sql("ALTER TABLE plays ADD CONSTRAINT small CHECK (id < 3)")
    site.put("b.json", ids(2, 4))
    site.fact("error", r"(?s)CHECK_CONSTRAINT_VIOLATION.* small .*id : 3")
    assert site.sql("SELECT count(*) FROM plays") == [[2]]
    widened = site.create(options.replace("int", "long"), verb="CREATE OR REFRESH")
    assert "Drop the constraint first" in str(site.ask(widened))
    site.sql(site.create(options, verb="CREATE OR REFRESH", rest="WHERE id < 3"))
    site.becomes("SELECT id FROM plays ORDER BY id", [[0], [1], [2]])


def test_a_failed_stream_continues_after_the_statement_in_its_error(site):
    site.put("a.csv.bz2", bz2.compress('\ufeffid,name\r\n1,"a ""b"""\r\nx,y\r\n3,c,d\r\n'.encode()))
    site.put("it's 100%.csv.gz", gzip.compress(b"title,code\n5,6\n"))
    site.sql(site.create("format => 'csv', schema => 'id int, name string', cleanSource => 'DELETE'"))
    error = site.fact("error", "100%")
    assert "has none of the columns" in error
    # A stream that has never completed a batch gets three attempts.
    site.live.eventually(lambda: site.streams(["FAILED"])[0]["error"], lambda shown: shown == error, PATIENCE)
    site.sql(error.splitlines()[-1])
    rows = [[1, 'a "b"', None], [None, "y", "x,y"], [3, "c", "3,c,d"]]
    site.becomes("SELECT id, name, get_json_object(_rescued_data, '$._corrupt_record') FROM plays", rows)
    site.streams(["RUNNING"])


def test_an_inferred_schema_is_kept_and_new_fields_are_rescued(site):
    site.put("day=a%3Ab/1.json", '{"at": "2027-01-01T00:00:00Z", "zip": "12345", "tags": [{"k": 1}]}')
    site.sql(site.create("format => 'json'", "*, _metadata.file_name"))
    types = ["timestamp", "string", "array<struct<k:bigint>>", "string", "string", "string"]
    names = ["at", "zip", "tags", "day", "_rescued_data", "file_name"]
    assert [row[:2] for row in site.sql("DESCRIBE plays")] == [
        list(pair) for pair in zip(names, types, strict=True)
    ]
    for columns, outcome in [("zip", "partition columns of plays (day) cannot"), ("day", "streaming table")]:
        options = f"format => 'json', partitionColumns => '{columns}'"
        assert (
            outcome
            in site.ask(site.create(options, "*, _metadata.file_name", "CREATE OR REFRESH")).body.decode()
        )
    site.put("day=c/2.json", '{"zip": "1", "new": [1], "tags": [{"k": 2, "v": 3}]}')
    site.becomes(
        "SELECT day, file_name, get_json_object(_rescued_data, '$.new'), get_json_object(_rescued_data, '$.tags') "
        "FROM plays ORDER BY 2",
        [["a:b", "1.json", None, None], ["c", "2.json", "[1]", '[{"k":2,"v":3}]']],
    )


def test_a_stopped_stream_is_reported_and_partition_columns_outlive_their_files(site):
    options, first = "format => 'json', schema => 'id long, day string'", site.put("day=a/1.json", ids(1, 2))
    site.sql(site.create(options))
    site.becomes("SELECT id, day FROM plays", [[1, "a"]])
    first.unlink()
    [stream] = site.streams(["RUNNING"])
    site.live.ask("DELETE", f"/jobs/{stream['jobId']}")
    error = site.fact("error", "not running.*REFRESH STREAMING TABLE")
    assert site.sql("SHOW STREAMING /* all */ TABLES LIKE 'plays'")[0][3] == error
    assert error in json.dumps(site.live.get(f"/contexts/{site.context}/objects"))
    site.sql(site.create(options, verb="CREATE OR REFRESH"))
    site.put("day=b/2.json", ids(2, 3))
    site.becomes("SELECT id, day FROM plays ORDER BY id", [[1, "a"], [2, "b"]])
    site.fact("error", "^$")


def test_access_logs_text_and_parquet_are_read(site):
    lines = [
        '10.0.0.1 - ann [10/Oct/2026:13:55:36 -0700] "GET /a%20b+c?x=1 HTTP/1.0" 200 2326',
        r'::1 - - [10/Oct/2026:13:55:37 +0000] "GET /\xc3\xa9 HTTP/1.1" 404 - "-" "a \"b\" \\x41" 0.3',
        "not an entry",
    ]
    site.put("access.log.gz", gzip.compress("\n".join(lines).encode()))
    site.sql(site.create("format => 'access_log'"))
    rescued = "coalesce(get_json_object(_rescued_data, '$.extra'), get_json_object(_rescued_data, '$._corrupt_record'))"
    site.becomes(
        f"SELECT client, remote_user, unix_seconds(time), path, query, status, bytes, user_agent, {rescued} FROM plays",
        [
            ["10.0.0.1", "ann", 1791665736, "/a%20b+c", "x=1", 200, 2326, None, None],
            ["::1", None, 1791640537, "/é", None, 404, None, r'a "b" \x41', "0.3"],
            [*[None] * 8, "not an entry"],
        ],
    )
    site.sql("DROP STREAMING TABLE plays")
    site.sql(site.create("format => 'text'"))
    site.becomes("SELECT value FROM plays", [[line] for line in lines])
    site.sql("DROP TABLE plays")
    pq.write_table(pa.table({"id": [1, 2]}), site.folder / "a.parquet")
    site.sql(site.create("format => 'parquet', pathGlobFilter => '*.parquet'", rest="WHERE id > 1"))
    site.becomes("SELECT * FROM plays", [[2]])


def test_each_row_is_stored_once_through_a_driver_kill_and_every_kind_of_restart(site):
    options = "format => 'json', schema => 'id long', maxFilesPerTrigger => 1"
    counts = "SELECT count(*), count(DISTINCT id) FROM plays"
    site.put("0.json", ids(0, 10))
    site.sql(site.create(options))
    site.becomes(counts, [[10, 10]])
    driver = site.live.driver(site.context)
    for number in range(1, 5):
        site.put(f"{number}.json", ids(number * 10, number * 10 + 10))
    site.live.eventually(lambda: site.sql(counts), lambda rows: rows[0][0] > 10, PATIENCE)
    os.killpg(driver.pid, signal.SIGKILL)
    site.becomes(counts, [[50, 50]])

    assert "columns of plays cannot change" in str(site.ask(site.create(options, "id", "CREATE OR REFRESH")))
    site.sql(site.create("format => 'json'", verb="CREATE OR REFRESH", rest="WHERE id % 2 = 0"))
    site.put("5.json", ids(50, 60))
    site.becomes(counts, [[55, 55]])
    site.sql("REFRESH STREAMING TABLE plays FULL")
    site.becomes(counts, [[30, 30]])
    site.sql("DROP STREAMING TABLE plays")
    site.streams([])
    site.sql(site.create("format => 'json'"))
    site.becomes(counts, [[60, 60]])
    offsets = f"checkpoints/*/{site.live.seen(site.context)['id']}/streaming/streaming*table*"
    assert len(list(site.live.cluster.layout.root.glob(offsets))) == 1


def test_an_invalid_definition_creates_nothing(site):
    known = "format => 'json', schema => 'id long'"
    for statement, message in [
        (site.create("format => 'json'"), "schema cannot be inferred"),
        (site.create(known).replace("in coming", "absent"), "PATH_NOT_FOUND"),
        (site.create(known, "nothing"), "UNRESOLVED_COLUMN"),
        (site.create(known, "id, id"), "unique names|differ in more than case"),
        (site.create(known, "count(*)"), "can only append rows"),
        (site.create(known, rest="WHERE id IN (SELECT id FROM amounts)"), "cannot read other tables"),
        (
            site.create(known).replace(" AS ", " TBLPROPERTIES ('retention' = '1d') AS "),
            "timestamp or date column",
        ),
    ]:
        assert re.search(message, site.ask(statement).body.decode()), statement
    assert site.sql("SHOW STREAMING TABLES LIKE 'plays'") == []


@pytest.mark.extended
@pytest.mark.spark35
def test_rows_columns_and_the_name_change_beside_the_stream(site):
    def deliver(number, rows, table="plays"):
        site.put(f"{number}.json", json.dumps({"id": number, "v": 10 * number, "ip": "x", "n": 7}))
        site.becomes(f"SELECT * FROM {table} ORDER BY id", rows)

    options = "format => 'json', schema => 'id int, v int, ip string, n int'"
    site.sql(site.create(options, "id, v, ip"))
    deliver(1, [[1, 10, "x"]])
    site.sql("UPDATE plays SET v = 11")
    for change in (
        "RENAME COLUMN v TO ms",
        "ALTER COLUMN ms TYPE long",
        "DROP COLUMN ip",
        "ADD COLUMN n int",
    ):
        site.sql(f"ALTER TABLE plays {change}")
    deliver(2, [[1, 11, None], [2, 20, None]])
    site.sql("MERGE INTO plays USING (SELECT 1 k) s ON id = k WHEN MATCHED THEN DELETE")
    site.sql("DELETE FROM plays WHERE id = 2")
    assert "Use ALTER TABLE first" in str(site.ask(site.create(options, "id, n", "CREATE OR REFRESH")))
    site.sql(site.create(options, "id, v, ip, n", "CREATE OR REFRESH"))
    site.sql("ALTER TABLE plays RENAME TO played")
    deliver(3, [[3, 30, 7]], "played")
    site.streams(["RUNNING"])
    site.sql("ALTER TABLE played RENAME TO plays")
    site.sql("REFRESH STREAMING TABLE plays FULL")
    site.becomes("SELECT sum(ms), sum(n) FROM plays", [[60, 21]])
    ((text,),) = site.sql("SHOW CREATE TABLE plays")
    assert text.replace("`", "").split() == site.create(options, "id, v, ip, n").split()


@pytest.mark.extended
@pytest.mark.spark35
def test_a_dynamic_overwrite_replaces_only_the_partitions_that_it_writes(site):
    for day in range(4):
        site.put(f"day={day}/a.json", ids(day, day + 1))
    site.sql(site.create("format => 'json'", "id, day"))
    site.becomes("SELECT count(*) FROM plays", [[4]])
    site.sql("INSERT OVERWRITE plays PARTITION (day = '0') VALUES (10)")
    site.sql("ALTER TABLE plays RENAME COLUMN day TO d")
    site.live.value(site.live.upload(CORRECTIONS, name="corrections"), "corrections:run", site.context)
    site.put("day=4/a.json", ids(4, 5))
    site.becomes("SELECT id FROM plays ORDER BY d", [[6], [10], [11], [12], [3], [4]])

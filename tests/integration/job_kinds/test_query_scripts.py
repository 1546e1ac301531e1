"""A script of `jobserver sql` on real Spark."""

import json
import subprocess
import sys

from jobserver.driver.spark.root import MAJOR
from tests.integration.harness.driver_client import eventually
from tests.integration.job_kinds.asking import sql

SCRIPT = """
set time zone 'Asia/Tokyo'; -- a comment; with a semicolon
create temporary view parts as select ';' as text;
select text, current_timezone() from parts;
select max(id) from amounts where part = :part;
"""
BLOCK = """
set spark.sql.scripting.enabled = true;
begin
  declare n int default 0;
  while n < 3 do begin set n = n + 1; end; end while;
  select case when n = 3 then 'three' end;
end;
"""


def test_the_statements_of_a_script_share_a_session_and_are_accelerated(live, context):
    def is_copied():
        reply = sql(live, context, "select max(id) from amounts where part = 2", jobserver={"reuse": False})
        return reply.json["engine"]["name"] == "duckdb"

    assert eventually(is_copied, 120), "the accelerator copies a table in the background"
    script = SCRIPT + (BLOCK if MAJOR >= 4 else "") + "select * from nowhere;\nselect 1"
    options = ["--context", context, "--json", "--arg", "part=1", "--url", live.cluster.url(live.ids[0])]
    command = [sys.executable, "-m", "jobserver.cli.main", "sql", *options]
    done = subprocess.run(command, input=script, capture_output=True, text=True, timeout=240, check=False)
    _, _, view, query, *block, failed = map(json.loads, done.stdout.splitlines())
    assert view["result"]["rows"] == [[";", "Asia/Tokyo"]]
    assert (query["result"]["rows"], query["engine"]["name"]) == ([[97]], "duckdb")
    assert [each["result"]["rows"] for each in block[1:]] == ([[["three"]]] if MAJOR >= 4 else [])
    assert (done.returncode, failed["result"]["sparkErrorClass"]) == (3, "TABLE_OR_VIEW_NOT_FOUND")
    assert f"in line {script.count(chr(10))} of stdin" in done.stderr

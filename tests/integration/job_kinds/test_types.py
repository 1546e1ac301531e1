"""Values of Spark's types in the answers of SQL jobs and SQL cells. Those of JDBC are in `test_jdbc.py`."""

import json
from urllib.parse import quote

import pytest

from jobserver.driver.spark.root import MAJOR
from tests.integration.harness.driver_client import eventually

YEAR = "INTERVAL '1' YEAR"
A_YEAR = YEAR if MAJOR >= 4 else 12
VALUES = {
    "true": True,
    "array(1y, 2s, 3, 4l)": [1, 2, 3, 4],
    "struct(0.5f, 0.1d)": [0.5, 0.1],
    "cast('é' as varchar(3))": "é",
    "x'00ff'": "AP8=",
    "null": None,
    "date'2026-01-02'": "2026-01-02",
    "timestamp'2026-01-02 03:04:05'": "2026-01-02 03:04:05",
    "timestamp_ntz'2026-01-02 03:04:05'": "2026-01-02 03:04:05",
    "interval '1 2' day to hour": "1 day, 2:00:00",
    "interval '-1-2' year to month": "INTERVAL '-1-2' YEAR TO MONTH" if MAJOR >= 4 else -14,
    f"array(array({YEAR}, null))": [[A_YEAR, None]],
    f"map({YEAR}, named_struct('a.`b', {YEAR}, 'n', 1))": {str(A_YEAR): [A_YEAR, 1]},
    f"struct({YEAR}, timestamp'2026-01-02')": [A_YEAR, "2026-01-02 00:00:00"],
    "map(true, 1)": {"true": 1},
    "map(array('a, b'), 1, array('a', 'b'), 2)": {'["a, b"]': 1, '["a","b"]': 2},
    "map(named_struct('n', 1, 'at', timestamp(null)), 1)": {'{"n":1}': 1},
}
if MAJOR >= 4:
    VALUES |= {
        "make_interval(1, 2, 0, 3)": "1 years 2 months 3 days",
        "parse_json('[1]')": "[1]",
        "'a' collate utf8_lcase": "a",
    }
QUERY = (
    f"select {', '.join(f'if(id = 1, {one}, null) as v' for one in VALUES)} from range(2) order by id desc"
)


def check(columns, rows):
    assert rows == [list(VALUES.values()), [None] * len(VALUES)]
    assert {column["name"] for column in columns} == {"v"}
    assert "interval year to month" in [column["type"] for column in columns]


@pytest.mark.parametrize("limit", ["10", "all"])
def test_a_query_answers_values_of_all_types_and_their_nulls(live, context, limit):
    path = f"/jobs?sql={quote(QUERY)}&context={context}&limit={limit}&sync=true&timeout=60"
    result = live.ask("POST", path).json["result"]
    assert "rows" in result, result
    check(result["schema"], result["rows"])


def test_a_cell_answers_the_same(live, context):
    wanted = {"kind": "sql", "conf": {"spark.jobserver.context": context}}
    session = live.ask("POST", "/sessions", json.dumps(wanted)).headers["Location"]
    cell = live.ask("POST", f"{session}/statements", json.dumps({"code": QUERY})).headers["Location"]
    eventually(lambda: live.get(cell)["output"], 60)
    output = live.get(cell)["output"]
    live.ask("DELETE", session)
    assert output["status"] == "ok", output
    answer = output["data"]["application/json"]
    check(answer["schema"]["fields"], answer["data"])

"""Runs the steps that `oracle.record` returns on a cluster, and compares the results after each."""

import json
from pathlib import Path
from urllib.parse import urlencode

from tests.table_sequences.statements import ALL_VALUES, EARLIER_VERSION, SCALARS, TABLE, VIEW

SAMPLE = Path(__file__).with_name("sample.jsonl")
MATCHED_TWICE = "MERGE_CARDINALITY_VIOLATION"
TIMEOUT = 180
_ON_OWNER = {"onFailover": "fail"}


def sample():
    return [json.loads(line) for line in SAMPLE.read_text().splitlines()]


def as_text(rows):
    return sorted(" ".join(map(str, row)) for row in rows)


class Comparison:
    """Compares the table, its materialized view and a cached result, and with `replica` also the replica's rows."""

    def __init__(self, live, context, *, replica):
        self._live, self._context, self._replica = live, context, replica

    def await_accelerator(self):
        """The first context of an installation compiles the accelerator, and uses Spark meanwhile."""
        self._query("create table probe as select 1 id")
        self._live.eventually(
            lambda: self._query("select sum(id) from probe", reuse="false"),
            lambda reply: reply.headers.get("X-Engine") == "duckdb",
            TIMEOUT,
        )

    def run(self, steps):
        try:
            for number, step in enumerate(steps):
                print(f"step {number}:", *step["statements"], sep="\n  ")
                self._change(step)
                self._compare(step)
        finally:
            self._submit(f"drop materialized view if exists {VIEW}")
            self._submit(f"drop table if exists {TABLE}")

    def _change(self, step):
        for text in step["statements"]:
            if step["matches_twice"]:
                assert MATCHED_TWICE in str(reply := self._submit(text).json), reply
            elif EARLIER_VERSION in text:
                history = self._query(f"describe history {TABLE}").json["result"]["rows"]
                self._query(text.replace(EARLIER_VERSION, str(history[1][0])))
            else:
                self._query(text)

    def _compare(self, step):
        if self._replica:  # first, so that it has the least time to learn of the change
            self._live.eventually(
                lambda: self._expect(SCALARS, step["scalars"], reuse="false"),
                lambda reply: "replica" in reply.json,
                TIMEOUT,
            )
        self._expect(ALL_VALUES, step["values"])
        self._expect(f"select * from {VIEW}", step["totals"])
        first, second = (self._expect(SCALARS, step["scalars"], **_ON_OWNER) for _ in range(2))
        assert "X-Reused" in first.headers or first.headers.get("X-Engine") == "duckdb", str(first)
        assert "X-Reused" in second.headers, str(second)

    def _expect(self, text, expected, **options):
        reply = self._query(text, **options)
        assert (found := as_text(reply.json["result"]["rows"])) == expected, (
            f"{text}\n{found}\ninstead of\n{expected}"
        )
        return reply

    def _query(self, text, **options):
        reply = self._submit(text, **options)
        assert "status" not in reply.json, f"{text}: {reply}"
        return reply

    def _submit(self, text, **options):
        query = urlencode({"context": self._context, "sync": "true", "timeout": TIMEOUT, **options})
        body, headers = json.dumps({"sql": text}), {"Content-Type": "application/json"}
        return self._live.ask("POST", f"/jobs?{query}", body, headers=headers, timeout=TIMEOUT)

"""Compares the row counts of a sequence's SQL writes with those of Delta Lake, in a context that has both kinds of tables."""

import re

from tests.table_sequences.comparison import Comparison
from tests.table_sequences.statements import EARLIER_VERSION, TABLE, VIEW

TWIN = "twin"
_FEATURES = ", ".join(
    f"'delta.feature.{name}' = 'supported'" for name in ("allowColumnDefaults", "timestampNtz")
)
_DELTA = f"using delta tblproperties ({_FEATURES})"
_OURS = re.compile(rf"\b{TABLE}\b")
_ZEROS = re.compile(r"\b(where|on) z ")
"""Delta Lake skips the files that have -0.0 if a column is compared with zero."""
_WRITE = re.compile(rf"(insert into|insert overwrite|update|delete from|merge into|truncate table) {TABLE}\b")


class CountComparison(Comparison):
    """Each write also runs on a Delta table with the same rows, which is copied again after any other statement."""

    def run(self, steps):
        """Returns the number of compared statements."""
        compared, is_copied = 0, False
        for statement in (each for step in steps for each in step):
            text, settings = statement.text, statement.settings
            if statement.language != "sql" or VIEW in text or EARLIER_VERSION in text:
                continue
            is_write = _WRITE.match(text)
            if is_write and not is_copied:
                self._rows(settings, f"create or replace table {TWIN} {_DELTA} as table {TABLE}")
            outcome = self._in_session(settings, self._with_layout(text))
            if not is_write or "status" in outcome:
                is_copied = False
                continue
            expected, is_copied = self._on_delta(settings, _ZEROS.sub(r"\1 z + 0 ", _OURS.sub(TWIN, text)))
            print(expected, text[:100])
            assert outcome["result"]["rows"] == []
            assert [
                outcome["affectedRows"][kind] for kind in ("inserted", "updated", "deleted", "total")
            ] == expected, text
            compared += 1
        return compared

    def _on_delta(self, settings, text):
        """The counts, and whether the statement has run. Delta Lake refuses subqueries, so Spark counts their matches."""
        verb = text.partition(" ")[0]
        if verb in ("update", "delete"):
            condition = text.partition(" where ")[2]
            if has_subquery := "select " in condition:
                text = f"select count(*) from {TWIN} t where {condition}"
            [[count]] = self._rows(settings, text)
            return [0, count, 0, count] if verb == "update" else [0, 0, count, count], not has_subquery
        if verb == "merge":
            [[total, updated, deleted, inserted]] = self._rows(settings, text)
            return [inserted, updated, deleted, total], True
        if verb == "truncate":
            return self._on_delta(settings, f"delete from {TWIN} where true")
        size, history = f"select count(*) from {TWIN}", f"describe history {TWIN} limit 1"
        [[before]], earlier = self._rows(settings, size), self._rows(settings, history)
        self._rows(settings, text)
        [[after]], [entry] = self._rows(settings, size), self._rows(settings, history)
        metrics = {} if [entry] == earlier else entry[12]
        inserted = int(metrics.get("numOutputRows", 0)) - int(metrics.get("numCopiedRows", 0))
        return [inserted, 0, before + inserted - after, inserted], True

    def _rows(self, settings, text):
        outcome = self._in_session(settings, text)
        assert "status" not in outcome, f"{text}: {outcome}"
        return outcome["result"]["rows"]

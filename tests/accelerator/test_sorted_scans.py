"""ORDER BY with LIMIT returns the same rows from a named DataFrame as from a plain one, whatever the sort key."""

from __future__ import annotations

import pytest

from tests.accelerator.comparison import Verdict
from tests.accelerator.engines import Engines
from tests.accelerator.queries import Query

pytestmark = pytest.mark.matrix

_ROWS = (
    "select id, int(nullif(id % 3, 2)) k, nullif(id % 4, 3) > 0 o, struct(k, o) s from range({}, {}, 1, 1)"
)
_QUERIES = (
    "select k <= 9007199254740993 as c, id from @ order by c, id limit 5",
    "select k >= 9007199254740993 as c, id from @ order by c desc, id limit 5 offset 2",
    "select id from @ order by o or null, id limit 5",
    "select id from @ order by o or null, id",
    "select id from @ order by s.o or null, id limit 5",
    "select id from @ order by not boolean(k), id limit 5",
    "select id from @ order by case when coalesce(o, false) and k > 0 then 0 else 1 end, id limit 5",
    "select id from @ where id > 1 order by o and null, id limit 5",
    "select (select id from @ order by o and null, id limit 1) as id",
)


@pytest.mark.parametrize("ansi", [True, False])
def test_sort_keys_may_contain_any_boolean_operand(engines: Engines, ansi: bool) -> None:
    engines.use([])
    segments = [engines.segment(_ROWS.format(0, 6)), engines.segment(_ROWS.format(6, 12), cached=False)]
    engines.load(engines.register("sorted", "sorted", segments))
    different = []
    for text in _QUERIES:
        plain, named = (
            Query(text.replace("@", table), ansi=ansi, defaults=True)
            for table in (f"({_ROWS.format(0, 12)})", "sorted")
        )
        expected, actual = (engines._run(query, accelerate=False)[0] for query in (plain, named))
        assert expected.rows, expected.message
        if actual.rows != expected.rows:
            different.append((text, actual.error or actual.rows))
        if (accelerated := engines.compare(named)).verdict not in (Verdict.ROWS, Verdict.SPARK):
            different.append((text, str(accelerated)))
    assert not different

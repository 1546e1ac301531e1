"""The variables and functions of a JDBC connection have the same values in the next driver."""

import pyspark
import pytest

from tests.fakes.hive_client import HiveClient

VALUES = [
    "timestamp'2026-10-25 01:30:00Z'",  # in Berlin the second 02:30 of that night
    "'$' || '{system:user.name}'",
    "named_struct('a b', array(1.5f), 'c', x'00')",
    "1.00000000000000000000001",
    "double('nan')",
    "int(null)",
]


@pytest.mark.skipif(pyspark.__version__.startswith("3."), reason="Spark 3.5 has no variables")
async def test_values_that_sql_cannot_spell_outlive_the_driver(live, shop):
    login = {"Authorization": f"Bearer {live.token('ann')}"}
    client = await HiveClient(f"{live.cluster.url(live.ids[0])}/jdbc/{shop}", login).open()
    await client.rows("set time zone 'Europe/Berlin'")
    for number, value in enumerate(VALUES):
        await client.rows(f"declare v{number} = {value}")
        await client.rows(f"set var v{number} = (select first(v{number}) from range(1))")
    await client.rows("set hivevar:day = 5")
    await client.rows("create temporary function chosen() returns int return ${day}")
    await client.rows("set hivevar:day = 6")

    live.replaced(live.kill_driver(shop))

    same = ", ".join(f"v{number} <=> ({value})" for number, value in enumerate(VALUES))
    assert await client.rows(f"select chosen(), {same}") == [(5, *[True] * len(VALUES))]

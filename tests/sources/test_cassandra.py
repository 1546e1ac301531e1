"""The Cassandra recipe works as it is written, also after a driver kill and while Cassandra is unavailable."""

import json
import re
from concurrent.futures import ThreadPoolExecutor

import pytest

from jobserver.local.ports import LOOPBACK, free_ports
from tests.lake.recipes import PATIENCE, recipe
from tests.sources import servers

CONTEXT = "video"


@pytest.fixture(scope="module")
def cassandra(tmp_path_factory):
    with servers.cassandra(tmp_path_factory.mktemp("cassandra")) as node:
        yield node


def blocks(folder, port):
    """The recipe's CQL, settings, SQL commands, job and job commands."""
    names = {"cassandra1": LOOPBACK, "9042": str(port), "connector_2.13": f"connector_{servers.SCALA}"}
    return recipe("Cassandra", folder, names)


def error_of(lake, query):
    body = json.dumps({"sql": query})
    reply = lake.ask("POST", f"/jobs?context={CONTEXT}&sync=true&timeout={PATIENCE}", body, timeout=PATIENCE)
    assert reply.json.get("status") in ("ERROR", "VALIDATION FAILED"), str(reply)
    return reply.json["result"]["message"]


def test_tables_are_written_and_read_and_views_of_them_survive_a_failover(lake, cassandra, tmp_path):
    schema, *steps = blocks(tmp_path, cassandra.port)
    cassandra.execute(schema.text)
    reader = lake.reader(tmp_path)
    for step in steps:
        reader.follow(step)
    stored = cassandra.execute("select customer, hour, plays from video.plays where customer = 7")
    assert stored == ["Row[7, 0, 5]", "Row[7, 3600, 10]", "Row[7, 7200, 20]"]

    def total(customer, since):
        config = {"customer": customer, "since": since}
        return lake.value("views", "views:total", CONTEXT, config, timeout=PATIENCE)

    with ThreadPoolExecutor(4) as clients:
        assert list(clients.map(total, [7] * 4, [0] * 4)) == [35] * 4

    with servers.frozen(cassandra):
        lake.fail_over(CONTEXT)
        assert (total(7, 3600), total(7, 0)) == (30, 35)

    cassandra.execute("insert into video.plays (customer, hour, plays) values (7, 10800, 40)")
    assert (total(7, 3600), total(7, 7200)) == (30, 60), (
        "a stored view keeps its rows, and a new view is current"
    )

    driver = lake.driver(CONTEXT)
    assert re.search(
        "NoSuchTableException|TABLE_OR_VIEW_NOT_FOUND", error_of(lake, "select * from cass.video.absent")
    )
    assert "primary key columns" in error_of(lake, "insert into cass.video.plays select 1 as plays")
    assert lake.driver(CONTEXT) == driver


def test_an_unreachable_node_is_named(lake, tmp_path):
    [port] = free_ports(1)
    reply = lake.ask("POST", f"/contexts/{CONTEXT}", blocks(tmp_path, port)[1].text, timeout=PATIENCE)
    assert reply.status == 200, str(reply)
    assert f"{LOOPBACK}:{port}" in error_of(lake, "select * from cass.video.plays")

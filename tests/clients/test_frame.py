"""The faults and deaths that the other tests rely on do happen."""

import http.client
import urllib.error
import urllib.request

import pytest

from tests.clients.balancer import Fault
from tests.clients.cluster import login
from tests.clients.interpreter import ClientError


def save(balancer, name):
    request = urllib.request.Request(f"{balancer.url}/configs/{name}", b"{}", login("admin"), method="PUT")
    try:
        with urllib.request.urlopen(request, timeout=60) as answer:
            return answer.status
    except urllib.error.HTTPError as error:
        return error.code
    except http.client.RemoteDisconnected:
        return None


@pytest.mark.parametrize(
    ("fault", "status", "taken"),
    [
        (Fault.REFUSED, 503, False),
        (Fault.FAILED, 500, True),
        (Fault.CLOSED, None, True),
        (Fault.HELD, 201, True),
    ],
)
def test_a_fault_strikes_once_before_or_after_the_server(balancer, fault, status, taken):
    order = balancer.inject(fault, "PUT /configs/", seconds=0.1)
    assert save(balancer, fault.name) == status
    assert order.met.is_set()
    assert save(balancer, fault.name) == (200 if taken else 201)


def test_a_client_keeps_its_names_while_its_server_and_the_driver_die(live, shop, balancer, client):
    python = client("notebooks")
    python.run(
        "import requests",
        url=f"{balancer.url}/jobs?context={shop}&sync=true&timeout=180",
        token=live.token("ann"),
    )
    total = """
        query = {"sql": "select sum(amount) from sales"}
        requests.post(url, json=query, headers={"Authorization": f"Bearer {token}"}).json()["result"]["rows"]
    """
    balancer.current = first = live.owner(shop)
    before = live.kill_driver(shop)
    live.kill_server(first)
    assert python.run(total) == [[4500]]
    assert live.replaced(before)["owner"] == balancer.current != first
    with pytest.raises(ClientError, match="ZeroDivisionError"):
        python.run("1 / 0")

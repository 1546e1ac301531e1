"""TLS and closed nodes with a real ZooKeeper and real servers; drivers are processes without Spark."""

import asyncio
import contextlib
import socket
import uuid
from concurrent.futures import ThreadPoolExecutor
from threading import Event

import pytest
from kazoo.client import KazooClient
from kazoo.exceptions import NoAuthError

from ha.coordination import Elected, ServerInfo
from ha.errors import AccessRefused, CoordinationLost
from ha.zookeeper import ZooKeeperCoordination
from ha.zookeeper_access import Access, Sockets
from jobserver.cli.up import running
from jobserver.client import JobClient, Refused, Work
from jobserver.local import zookeeper as zk
from jobserver.local.certificates import make
from jobserver.local.ports import free_ports
from jobserver.local.up import Plan
from jobserver.model.tls import accepting, connecting
from jobserver.settings import settings_of
from tests.integration.harness.forked_servers import ForkedServers, until

JOB = Work("t.Answer", ("t",), context="ctx")


@pytest.fixture(scope="module")
def files(tmp_path_factory):
    return make(tmp_path_factory.mktemp("tls"))


@pytest.fixture(scope="module")
def zookeeper(java, files, tmp_path_factory):
    node = zk.ZooKeeperNode(tmp_path_factory.mktemp("zookeeper"), free_ports(1)[0], tls=files)
    zk.start_all([node], java)
    yield node
    node.stop(grace=0)


@pytest.fixture
def stranger(zookeeper):
    """A client of ZooKeeper without the password."""
    client = KazooClient(zookeeper.address)
    client.start(timeout=30)
    yield client
    client.stop()
    client.close()


@pytest.fixture
def root():
    return f"/{uuid.uuid4().hex}/cluster"


@pytest.fixture
async def join(zookeeper, root):
    async with contextlib.AsyncExitStack() as stack:

        async def start(name, root=root, timeout=10, **access):
            one = ZooKeeperCoordination(
                zookeeper.address,
                session_timeout=timeout,
                call_timeout=timeout,
                root=root,
                access=Access(**access),
            )
            await one.start(ServerInfo(name, "life", f"http://{name}", "host", 1, 1, "0"), lambda _: None)
            stack.push_async_callback(one.stop)
            return one

        yield start


async def test_old_and_new_nodes_are_closed_to_strangers_and_can_be_opened_again(join, root, stranger, files):
    before = await join("s1", password="p", required=False)
    await before.elect("old")
    assert stranger.get(f"{root}/contexts/old/owner")
    closing = await join("s2", password="p", tls=connecting(files.ca, files.cert, files.key))
    await closing.elect("new")
    names = [
        "servers",
        "servers/s1",
        "servers/s2",
        "leader",
        "contexts/old",
        "contexts/old/owner",
        "contexts/new/owner",
    ]
    for name in names:
        for deed in (stranger.get, stranger.delete, lambda path: stranger.set(path, b"")):
            with pytest.raises(NoAuthError):
                deed(f"{root}/{name}")
    assert isinstance(await before.elect("new", await before.owner("new")), Elected)
    await join("s3", password="p", required=False)
    assert all(stranger.get(f"{root}/{name}") for name in names)


@pytest.mark.parametrize("password", ["", "another"])
async def test_a_server_without_the_password_is_told_so_and_other_clusters_need_none(join, root, password):
    await join("s1", password="p")
    with pytest.raises(AccessRefused, match=r"the same zookeeper\.password_file"):
        await join("s2", password=password)
    await join("s2", root=f"{root}2", password=password)


async def test_a_zookeeper_of_another_authority_is_not_spoken_to(join, files, tmp_path):
    await join("s1", tls=connecting(files.ca, files.cert, files.key))
    with pytest.raises(CoordinationLost, match=r"TLS handshake with 127\.0\.0\.1 failed"):
        await join("s2", timeout=2, tls=connecting(make(tmp_path).ca, files.cert, files.key))


async def test_a_second_answer_in_one_tls_record_is_readable(files):
    near, far = socket.socketpair()
    ours, theirs = await asyncio.gather(
        asyncio.to_thread(connecting(files.ca).wrap_socket, near, server_hostname="localhost"),
        asyncio.to_thread(accepting(files.cert, files.key).wrap_socket, far, server_side=True),
    )
    with ours, theirs:
        theirs.sendall(b"12")
        assert ours.recv(1) == b"1"
        assert Sockets(1, None).select([ours], [], [], 0)[0] == [ours]


class Changing(ForkedServers):
    """Servers on machines of their own, whose settings change from start to start."""

    def __init__(self, folder, zookeeper, ca):
        super().__init__(folder, zookeeper.address, apart=True)
        self.changes = {}
        self._ca = ca

    def _settings(self, name):
        values = super()._settings(name).model_dump(mode="json")
        values["cluster"]["secret"] = "secret"
        values["zookeeper"]["session_timeout"] = "10s"
        values["driver"] |= {"adopt_timeout": "10s", "orphan_timeout": "60s"}
        return settings_of({key: section | self.changes.get(key, {}) for key, section in values.items()})

    def client(self, scheme, *names):
        return JobClient(
            [self.urls[name].replace("http", scheme) for name in names or self.urls], ca=self._ca
        )

    def together(self, scheme):
        lives = {process.pid for process in self.processes.values()}
        for client in [self.client(scheme, name) for name in self.processes]:
            until(lambda c=client: {one["pid"] for one in c.cluster()["servers"]} == lives, "all see all")

    def restart(self, name, scheme):
        self.processes[name].terminate()
        assert self.exit_code(name, 60) == 0
        self.start(name)
        self.together(scheme)


@contextlib.contextmanager
def at_work(client):
    """Jobs run all through the block, and each has to bring its value."""
    over = Event()

    def work():
        values = [client.run(JOB).value]
        while not over.wait(0.05):
            values.append(client.run(JOB).value)
        return values

    with ThreadPoolExecutor(1) as pool:
        values = pool.submit(work)
        try:
            yield
        finally:
            over.set()
        assert set(values.result()) == {1}


def drain(client, name):
    client.drain(name)
    until(
        lambda: (name, "drained") in [(one["id"], one["state"]) for one in client.cluster()["servers"]],
        "drained",
        90,
    )


def test_a_running_cluster_changes_over_as_the_manual_says_and_then_survives_a_death(
    zookeeper, files, stranger, tmp_path
):
    (tmp_path / "t.py").write_text("x = 1")
    (tmp_path / "password").write_text("p")
    login = {"tls": True, "password_file": str(tmp_path / "password"), **files.settings}
    with contextlib.closing(Changing(tmp_path, zookeeper, files.ca)) as servers:
        for name in servers.urls:
            servers.start(name)
        servers.together("http")
        plain, encrypted = servers.client("http"), servers.client("https")
        plain.upload(tmp_path / "t.py")
        plain.create_context("ctx")

        servers.changes = {
            "server": files.settings | {"tls_required": False},
            "zookeeper": login | {"password_required": False},
        }
        with at_work(servers.client("http")):
            for name in servers.urls:
                drain(plain, name)
                servers.restart(name, "http")
        drivers = until(lambda: len(found := servers.drivers()) == 1 and found, "one driver")

        servers.changes = {"server": files.settings, "zookeeper": login}
        with at_work(servers.client("https")):
            for name in servers.urls:
                servers.restart(name, "https")
        assert [servers.client("https", name).run(JOB).value for name in servers.urls] == [1, 1, 1]
        with pytest.raises(Refused, match="requires TLS"):
            plain.cluster()
        with pytest.raises(NoAuthError):
            stranger.get_children(f"/jobserver/{servers.cluster}/servers")

        make(files.ca.parent)
        servers.kill(encrypted.cluster()["contexts"][0]["owner"])
        assert encrypted.run(JOB).value == 1
        assert servers.drivers() == drivers


def test_a_local_cluster_starts_with_tls_and_later_without(tmp_path):
    for tls in (True, False):
        with running(Plan(tmp_path, 1, free_ports(1)[0], {"ha": {"standby": "cold"}}, tls=tls)) as cluster:
            assert cluster.url("s1").startswith("https://") == tls
            assert JobClient(cluster.url("s1"), ca=cluster.ca).read("/contexts") == []

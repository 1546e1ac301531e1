"""A closed JDBC connection leaves no Spark session in a replica."""

from types import SimpleNamespace
from unittest.mock import MagicMock

from jobserver.driver.sessions import jdbc
from jobserver.replicas.directory import ReplicaDirectory


def test_a_replica_releases_the_session_of_a_closed_connection(monkeypatch):
    released = []
    monkeypatch.setattr(jdbc.session_upkeep, "release", lambda _spark, java: released.append(java))
    endpoint = jdbc.JdbcEndpoint(MagicMock(), MagicMock(), 1000, MagicMock())
    for name in ("closed", "open"):
        with endpoint._sessions.using_new(MagicMock(java=name)) as session:
            endpoint._sessions.keep(jdbc.ON_REPLICA + name, session)
    link = SimpleNamespace(tell=lambda request: endpoint.respond(request.question))
    directory = ReplicaDirectory(*(MagicMock() for _ in range(5)))
    directory.contexts["shop"] = SimpleNamespace(links={"driver": SimpleNamespace(server="s2", link=link)})

    directory.close_jdbc(SimpleNamespace(id="open", context_id="without replicas"))
    directory.close_jdbc(SimpleNamespace(id="closed", context_id="shop"))
    assert released == ["closed"]

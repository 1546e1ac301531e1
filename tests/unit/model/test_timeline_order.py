"""Timeline entries that two servers have written out of order."""

from datetime import UTC, datetime
from types import SimpleNamespace

from jobserver.model.timeline import Kind, gone, missing, of_server

NOW = datetime(2027, 1, 1, tzinfo=UTC)


def entry(kind, incarnation):
    return of_server(kind, SimpleNamespace(id="s1", url="http://127.0.0.1", incarnation=incarnation), NOW)


def test_a_server_that_stops_before_the_leader_has_recorded_its_start_is_not_lost():
    entries = [entry(Kind.JOINED, "a"), entry(Kind.STOPPED, "a")]
    assert missing(entries, {}, NOW) == []
    assert gone(entries, {}) == [entry(Kind.STOPPED, "a")]
    assert missing([entry(Kind.JOINED, "b"), *entries], {}, NOW) == [entry(Kind.LOST, "b")]

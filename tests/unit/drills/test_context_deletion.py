"""The deletion of a drill's context."""

from types import SimpleNamespace

from jobserver.drills.context import Context


def test_a_drill_purges_its_context_because_a_remaining_checkpoint_counts_as_a_leak():
    sent = []
    cluster = SimpleNamespace(
        anybody=lambda: "server",
        find=lambda _path: {"state": "RUNNING"},
        send=lambda _server, *request: sent.append(request),
        until=lambda _what, condition: condition(),
    )
    Context(cluster, "drill").delete()
    assert sent == [("DELETE", "/contexts/drill?purge=true")]

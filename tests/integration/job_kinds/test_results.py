"""Large results, limits of size and time, and pools that keep quick jobs quick."""

from __future__ import annotations

from pathlib import Path

import pytest

from tests.integration.harness.live_cluster import Live
from tests.integration.job_kinds.asking import sql

MANY_TASKS = 10_000
"""Of each long job, 20 ms and more each: a query that waited for one of these jobs would wait for minutes."""


def peak_memory(live: Live) -> dict[str, int]:
    """Bytes that each server has had resident at most."""
    found = {}
    for name, child in live.cluster.servers.items():
        status = Path(f"/proc/{child.handle.pid}/status").read_text()
        found[name] = int(status.partition("VmHWM:")[2].split()[0]) * 1024
    return found


def test_a_result_of_100_mb_passes_through_servers_without_growing_them(
    live: Live, context: str, large: str
) -> None:
    size = 100 * 10**6
    live.value(large, "large:large", context, {"size": 5 * 2**20})
    before = peak_memory(live)
    job_id = live.start(large, "large:large", context, {"size": size})
    assert (
        live.eventually(lambda: live.get(f"/jobs/{job_id}/progress"), lambda job: job["status"] != "RUNNING")[
            "status"
        ]
        == "FINISHED"
    )
    for server in live.ids:
        whole = live.ask("GET", f"/jobs/{job_id}/result", server=server)
        assert (whole.status, len(whole.body), whole.body[:3], whole.body[-2:]) == (
            200,
            size + 2,
            b'"xx',
            b'x"',
        )
        part = live.ask("GET", f"/jobs/{job_id}/result", server=server, headers={"Range": "bytes=99999999-"})
        assert (part.status, part.body) == (206, b'xx"')
        shown = live.ask("GET", f"/jobs/{job_id}", server=server)
        assert shown.body.endswith(b'xxx"}')
        assert len(shown.body) > size
    grown = {name: peak - before[name] for name, peak in peak_memory(live).items()}
    assert max(grown.values()) < 48 * 2**20, f"grown by {grown}"


def test_a_sync_job_answers_a_large_result_and_one_beyond_the_limit_is_its_error(
    live: Live, context: str, large: str
) -> None:
    assert len(live.value(large, "large:large", context, {"size": 3 * 2**20})) == 3 * 2**20
    reply = live.submit(large, "large:large", context, {"size": 130 * 2**20})
    assert (reply.json["status"], reply.json["result"]["errorClass"]) == ("ERROR", "ResultTooLarge"), str(
        reply
    )
    assert live.ask("GET", "/jobs/nothing/result").status == 404


def test_a_job_ends_when_its_time_limit_is_over(live: Live, context: str, large: str) -> None:
    reply = live.submit(large, "large:sleeps", context, timeoutRun=1)
    assert (reply.status, reply.json["status"]) == (200, "KILLED"), str(reply)
    assert "exceeded its time limit of 1 s" in reply.json["result"]["message"]
    assert live.value(large, "large:nothing", context, timeoutRun=60) is None


@pytest.mark.parametrize("pool", [{"pool": "batch"}, {}], ids=["another pool", "the same pool"])
def test_a_quick_query_is_answered_while_most_tasks_of_long_jobs_still_wait(
    live: Live, context: str, large: str, cleared: None, pool: dict[str, str]
) -> None:
    """Told by what was done first, not by seconds: other work on this machine delays the long jobs, too."""

    def begun() -> int:
        seen = [live.get(f"/jobs/{job}/progress") for job in jobs]
        assert {one["status"] for one in seen} == {"RUNNING"}
        return sum(one["tasks"]["done"] + one["tasks"]["active"] for one in seen)

    jobs = [live.start(large, "large:long_tasks", context, **pool) for _ in range(3)]
    before = live.eventually(begun, lambda tasks: tasks > 4)
    reply = sql(live, context, "select part, count(*) from amounts where part = 1 group by part")
    assert (reply.status, reply.json["result"]["rows"]) == (200, [[1, 25]]), str(reply)
    assert live.value(large, "large:nothing", context) is None
    assert begun() - before < MANY_TASKS / 2

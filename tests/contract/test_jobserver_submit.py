"""`jobserver-submit` against the API, as a scheduler starts it: a file alone, with nothing but Python's standard library."""

from __future__ import annotations

import asyncio
import sys
from collections.abc import AsyncIterator
from pathlib import Path

import pytest
from aiohttp.test_utils import TestServer

from jobserver.api import make_app
from jobserver.client import JobClient
from tests.contract.situation import JOBS
from tests.fakes.one_server import OneServer

DEAD = "http://127.0.0.1:1"
SCRIPT = Path(__file__).parents[2] / "deploy" / "bin" / "jobserver-submit"
HOURLY = ("--every", "1h", "--from", "2026-01-01T00:05:00Z")
QUEUED = 1_767_233_100_000
"""Milliseconds from 1970 to 02:05 on that day, when the third run is due."""


@pytest.fixture
async def url(behind: OneServer, tmp_path: Path) -> AsyncIterator[str]:
    """A server that has the contract's jobs."""
    file = tmp_path / "contract_jobs.py"
    file.write_bytes(JOBS)
    async with TestServer(make_app(behind.service), host="127.0.0.1") as server:
        address = str(server.make_url("")).rstrip("/")
        await asyncio.to_thread(JobClient([address]).upload, file)
        yield address


async def submit(url: str, job: str, *words: str, **variables: str) -> tuple[int, str, str]:
    """Exit code, stdout and stderr of a run that finds the first server dead, and no packages.

    `job`: a class of the contract's jobs, or `:__main__`.
    """
    job = job if job.startswith(":") else f".{job}"
    run = await asyncio.create_subprocess_exec(
        sys.executable, "-I", "-S", str(SCRIPT), "--cp", "contract_jobs", "--main", f"contract_jobs{job}", *words,
        stdout=asyncio.subprocess.PIPE, stderr=asyncio.subprocess.PIPE,
        env={"JOBSERVER_URL": f"{DEAD} {url}", **variables},
    )  # fmt: skip
    out, err = await run.communicate()
    return run.returncode or 0, out.decode(), err.decode()


async def test_a_job_is_run_through_the_next_server_and_its_value_printed(url: str) -> None:
    code, out, told = await submit(url, "WordCount", "--conf", "input.string=a b a", "--key", "k1")
    assert (code, out) == (0, '{\n  "a": 2,\n  "b": 1\n}\n')
    assert told.endswith(", key k1\n")


async def test_exit_codes_are_those_of_jobserver_submit(url: str, behind: OneServer) -> None:
    failed = await submit(url, "Failing")
    assert (failed[0], failed[1], "ERROR: this job fails\n" in failed[2]) == (3, "", True)
    over = await submit(url, "Sleeping", "--timeout", "1s")
    assert (over[0], "did not end within 1 s; it is still running\n" in over[2]) == (5, True)
    assert (await submit(url, "Absent"))[::2] == (1, "classPath contract_jobs.Absent not found\n")
    assert (await submit(url, "Nothing", "--every", "1h"))[0] == 2
    waiting = asyncio.create_task(submit(url, "Sleeping"))
    await behind.service.jobs.kill((await behind.running(2))[1])
    assert (await waiting)[0] == 4


async def test_a_script_gets_what_stands_behind_the_hyphens_and_its_output_is_printed(
    url: str, behind: OneServer
) -> None:
    words = ("--key", "k1", "--", "--day", "2026-01-01")
    code, out, told = await submit(url, ":__main__", *words)
    assert (code, out) == (0, "")
    job = told.split()[1].rstrip(",")
    assert (await asyncio.to_thread(JobClient([url]).read, f"/jobs/{job}/config"))["arguments"] == [
        *words[3:]
    ]
    behind.write_log(job, b"sold 5\n")
    assert (await submit(url, ":__main__", *words))[:2] == (0, "sold 5\n")
    assert (await submit(url, "Nothing", *words))[0] == 2


async def test_it_ends_when_no_server_answers_within_the_time() -> None:
    code, _, told = await submit(DEAD, "Nothing", "--timeout", "0.1s")
    assert code == 1
    assert told.startswith("no server responded in time; last error: 127.0.0.1:1 did not respond")


async def test_all_runs_of_chronos_in_one_interval_are_one_job(url: str) -> None:
    async def job(late: int, attempt: int, *words: str) -> str:
        task = f"ct:{QUEUED + late * 60_000}:{attempt}:totals:"
        code, _, told = await submit(url, "Nothing", *HOURLY, *words, mesos_task_id=task)
        assert code == 0, told
        return told.split()[1]

    first = await job(0, 0)
    assert await job(1, 1) == first
    assert await job(59, 0) == first
    assert await job(60, 0) != first
    assert await job(1, 1, "--again") != first

"""The client's own package, in an environment that has nothing else."""

import asyncio
import json
import shutil

import pytest
from aiohttp.test_utils import TestServer

from jobserver import __version__
from jobserver.api import make_app
from tests.contract.situation import JOBS
from tests.installation import Installation, sources

pytestmark = pytest.mark.external  # pip needs a package index


@pytest.fixture(scope="module")
def installed(tmp_path_factory):
    """With the oldest supported Python, for which the size limit is set. Newer versions have larger bytecode."""
    folder = tmp_path_factory.mktemp("client")
    tree = sources(folder)
    installed = Installation(folder, str(tree / "deploy" / "client"), "python3.11")
    shutil.rmtree(tree)
    (folder / "contract_jobs.py").write_bytes(JOBS)
    return installed


def test_it_takes_less_than_20_megabytes_and_has_its_licence(installed):
    assert installed.megabytes < 20
    [about] = installed.folder.glob(f"env/lib/*/*/ha_spark_job_server_client-{__version__}.dist-info")
    assert "License-Expression: Apache-2.0" in (about / "METADATA").read_text()
    assert "Apache License" in (about / "licenses" / "LICENSE").read_text()


async def test_its_command_and_its_class_ask_a_cluster(installed, behind):
    async with TestServer(make_app(behind.service), host="127.0.0.1") as server:
        url = str(server.make_url("")).rstrip("/")

        async def told(*words):
            code, output = await asyncio.to_thread(installed.run, *words, JOBSERVER_URL=url)
            assert code == 0, output
            return output

        await told("jobserver", "create", "shop")
        job = ("contract_jobs.py", "--main", "contract_jobs.WordCount", "--conf", "input.string=a b a")
        assert '"a": 2' in await told("jobserver", "submit", *job, "--context", "shop", "--sync")
        assert "shop" in await told("jobserver", "status")
        [server] = json.loads(await told("jobserver", "status", "--json"))["servers"]
        assert "accepts contexts again" in await told("jobserver", "undrain", server["id"])
        program = f"from jobserver.client import JobClient; print(JobClient({url!r}).read('/contexts'))"
        assert await told("python", "-c", program) == "['shop']\n"
        await told("jobserver", "delete", "shop")
        assert "kill-driver" in await told("jobserver", "drill")
        assert "No drill has run" in await told("jobserver", "scorecards")


@pytest.mark.parametrize("command", ["up", "demo", "config default", "drill kill-driver --workload scala"])
def test_a_command_of_servers_says_what_to_install(installed, command):
    code, output = installed.run("jobserver", *command.split())
    assert (code, output.count("\n")) == (1, 1), output
    assert "requires the server package" in output

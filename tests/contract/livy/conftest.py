"""Two servers on fakes, and a client of each that checks every answer against the API's description."""

import asyncio
import json
from contextlib import AsyncExitStack
from functools import cache
from pathlib import Path

import jsonschema_rs
import pytest

from checkpoint import layout
from checkpoint.segments import put_segment
from jobserver.api import ApiLimits
from jobserver.daemon.http_api import ALL_ROUTES
from jobserver.model import AttemptRef, ErrorInfo, JobState, OutcomeKind
from jobserver.protocols.livy import logs
from tests.contract.conftest import served
from tests.fakes.cluster import FakeCluster, until
from tests.fakes.database import Link
from tests.fakes.driver import FakeLauncher
from tests.fakes.files import FaultyFiles
from tests.fakes.metadata import FakeMetadata

PATIENCE = 60.0
SCRIPT = "hdfs:///jobs/daily.py"
IN_SHOP = {"spark.jobserver.context": "shop"}


@cache
def validator(route):
    schema = route.responses[0].content
    return jsonschema_rs.validator_for({**schema, "components": {"schemas": route.schemas}})


class Client:
    def __init__(self, rest, headers=None):
        self.rest = rest
        self.headers = headers or {}

    async def ask(self, method, path, body=None, headers=None):
        text = body if body is None or isinstance(body, str) else json.dumps(body)
        reply = await self.rest(method, path, text, {**self.headers, **(headers or {})})
        if reply.status < 400:
            endpoint, _, _ = ALL_ROUTES.match(method, path.partition("?")[0])
            validator(endpoint.route).validate(reply.json)
        else:
            assert list(reply.json) == ["msg"]
        return reply

    async def get(self, path):
        reply = await self.ask("GET", path)
        assert reply.status == 200, reply.text
        return reply.json

    async def post(self, path, **body):
        """The path of what was made."""
        reply = await self.ask("POST", path, body)
        assert reply.status == 201, reply.text
        return reply.headers["Location"]

    async def until(self, path, state):
        async with asyncio.timeout(PATIENCE):
            while (found := await self.get(path))["state"] != state:
                await asyncio.sleep(0.005)
        return found

    async def session(self, **body):
        await self.until(path := await self.post("/sessions", **{"kind": "pyspark", **body}), "idle")
        return path

    async def batch(self, **body):
        await self.until(path := await self.post("/batches", **{"file": SCRIPT, **body}), "running")
        return path

    async def run(self, session, code, **more):
        return await self.until(await self.post(f"{session}/statements", code=code, **more), "available")


class Sql(Link):
    """One server's way to SQL. `fault(operation, done)` is called before and after each call, and may raise."""

    fault = None

    async def before(self, operation):
        if self.fault:
            self.fault(operation, False)

    async def after(self, operation):
        if self.fault:
            self.fault(operation, True)


class GatedLauncher(FakeLauncher):
    """Drivers start only while `gate` is set."""

    def __init__(self):
        super().__init__()
        self.gate = asyncio.Event()
        self.gate.set()

    async def start(self, spec, *, warm_up):
        await self.gate.wait()
        return await super().start(spec, warm_up=warm_up)


class Cluster(FakeCluster):
    """`first` is the leader."""

    def __init__(self, stack):
        self.sql = {"s1": Sql(), "s2": Sql()}
        super().__init__(
            Path(),
            start_timeout=PATIENCE,
            store_of=lambda name: FakeMetadata(self.store, self.sql[name], name),
            files=FaultyFiles(),
            launcher=GatedLauncher(),
        )
        self._stack = stack

    def configure(self, section, **values):
        changed = getattr(self.settings, section).model_copy(update=values)
        self.settings = self.settings.model_copy(update={section: changed})

    async def client(self, server=None, principals=None, **limits):
        core = (server or self.second).core
        api = served(core.service, ApiLimits(**limits), principals, core.livy)
        return Client(await self._stack.enter_async_context(api))

    async def round(self):
        """The leader looks after the sessions."""
        rounds = self.first.core.session_rounds
        await rounds.round()
        await asyncio.gather(*rounds.under_way.values())

    @property
    def context(self):
        return list(self.store.contexts.values())[-1]

    @property
    def job(self):
        return list(self.store.jobs.values())[-1]

    async def running(self, attempt=1):
        """The attempt that runs, once its driver has it."""

        def found():
            jobs = [job for job in self.store.jobs.values() if job.state is JobState.RUNNING]
            refs = [AttemptRef(job.id, attempt) for job in jobs]
            return [ref for ref in refs for driver in self.launcher.living() if ref in driver.jobs]

        await until(found, "a job runs", PATIENCE)
        return found()[0]

    async def finish(self, result="null", *, error=None, output="", attempt=1):
        ref = await self.running(attempt)
        if output:
            put_segment(self.files, layout.log_folder(ref.job_id, attempt), 0, output.encode())
        if error is None:
            self.driver().finish(ref.job_id, result)
        else:
            self.driver()._end(ref, OutcomeKind.FAILED, error=ErrorInfo(error))
        await until(lambda: self.store.jobs[ref.job_id].state.final, "its end is on record", PATIENCE)


@pytest.fixture
def sections():
    """Settings that a test wants changed, by their section."""
    return {}


@pytest.fixture
async def cluster(sections, tmp_path, monkeypatch):
    monkeypatch.setattr(logs, "END_SECONDS", PATIENCE)  # on a busy machine the last lines would be left out
    for name in ("HADOOP_CONF_DIR", "YARN_CONF_DIR"):
        monkeypatch.delenv(name, raising=False)
    async with AsyncExitStack() as stack:
        made = Cluster(stack)
        made.configure("driver", driver_timeout=PATIENCE, adopt_timeout=PATIENCE)
        made.configure("binaries", local_folders=[tmp_path / "open"])
        for section, values in sections.items():
            made.configure(section, **values)
        stack.push_async_callback(made.close)
        made.first, made.second = await made.start("s1"), await made.start("s2")
        yield made
        made.sql["s2"].fault = None
        made.launcher.gate.set()
        for server in (made.first, made.second):
            for starting in server.contexts._starting:
                starting.cancel()


@pytest.fixture
async def livy(cluster):
    return await cluster.client()


@pytest.fixture
async def shop(cluster):
    return await cluster.first.contexts.create("shop", {})

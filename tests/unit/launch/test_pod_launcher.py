"""The pod launcher and the first process of a driver's pod, against a fake API server and without a JVM."""

import asyncio
import json
import os
import signal
import sys
from dataclasses import replace
from types import SimpleNamespace
from unittest.mock import AsyncMock, Mock

import pytest
from aiohttp import web

from ha.actions import MakeBase
from ha.clock import now
from ha.events import Superseded
from jobserver.daemon import from_settings, pod_support
from jobserver.driver.config import parse
from jobserver.driver.listener import Listener
from jobserver.kubernetes import pod_spec
from jobserver.kubernetes.api import Pods
from jobserver.launch import pod_launcher, pod_main
from jobserver.launch.link import DriverLink, LinkBroken
from jobserver.local.certificates import make
from jobserver.model import DriverRecord
from jobserver.model.contexts.launch_spec import LaunchSpec
from jobserver.model.errors import ContextInitFailed, MoveRefused
from jobserver.model.tls import accepting, connecting
from jobserver.owner.takeover import Takeover
from jobserver.settings import Settings
from tests.fakes.cluster import until
from tests.fakes.kubernetes import FakeApiServer, refusal

SPEC = LaunchSpec((("spark.kubernetes.namespace", "elsewhere"),), "1g", "")
TEMPLATE = {"kind": "Pod", "spec": {"containers": [{"name": "driver", "image": "jobserver:1"}]}}
RUNNING = {"phase": "Running", "podIP": "127.0.0.1"}


def container(phase, **state):
    return {"phase": phase, "containerStatuses": [{"name": "driver", "state": state}]}


@pytest.fixture
async def api():
    server = FakeApiServer()
    await server.start()
    yield server
    await server.stop()


@pytest.fixture
def ready():
    """Drivers accept connections while this event is set."""
    event = asyncio.Event()
    event.set()
    return event


@pytest.fixture
async def launcher(api, ready, tmp_path, monkeypatch):
    async def connect(driver, *, timeout):
        if not ready.is_set():
            raise LinkBroken("connection refused")
        return SimpleNamespace(close=ready.wait)

    monkeypatch.setattr(pod_launcher, "POLL_INTERVAL", 0.01)
    monkeypatch.setattr(from_settings, "find_java", lambda _: SimpleNamespace(command=sys.executable))
    server = Settings.model_validate({"server": {"dir": tmp_path}, "database": {"password": "db-password"}})
    settings = from_settings.launcher_settings(server, "cluster-secret")
    made = pod_launcher.PodLauncher(
        settings, pod_spec.PodSettings("shop", TEMPLATE, {}, 150), api.client(), connect
    )
    yield made
    await made.close()


async def test_a_driver_is_reached_at_its_pod_and_gets_its_secrets_only_through_a_secret(api, launcher):
    api.status = RUNNING
    driver = await launcher.start(SPEC, warm_up=True)
    name = pod_spec.pod_name(driver.driver_id)
    assert (driver.host, driver.port, driver.in_pod, launcher.runs_here(driver)) == (
        "127.0.0.1",
        7070,
        True,
        False,
    )
    text = api.secrets[name]["stringData"]["launch.json"]
    config = parse(pod_main.completed(json.loads(text)["config"], "127.0.0.2"))
    assert (config.secret, config.reached_at, config.pod_port, config.warm_up) == (
        driver.secret,
        "127.0.0.2",
        7070,
        True,
    )
    assert config.spark_conf["spark.kubernetes.driver.pod.name"] == name
    assert config.spark_conf["spark.kubernetes.namespace"] == "drivers"
    assert "db-password" not in text
    assert not any(secret in json.dumps(api.pods) for secret in (driver.secret, "cluster-secret"))
    assert launcher.kill(driver)
    await until(lambda: not api.pods, "the pod is deleted")


async def test_the_config_map_that_the_template_names_owns_the_pod(api, launcher):
    template = TEMPLATE | {"metadata": {"annotations": {pod_spec.OWNER_ANNOTATION: "release"}}}
    launcher.pod_settings = replace(launcher.pod_settings, template=template)
    api.status = RUNNING
    await launcher.start(SPEC, warm_up=False)
    assert api.pods[api.created[0]]["metadata"]["ownerReferences"] == [
        {"apiVersion": "v1", "kind": "ConfigMap", "name": "release", "uid": "uid-release"}
    ]


async def test_a_child_process_of_another_server_is_not_killed(launcher):
    assert not launcher.kill(DriverRecord("d1", "127.0.0.1", 1, 99, 1, "", 1))


@pytest.mark.parametrize(
    ("status", "reason"),
    [
        (
            container("Pending", waiting={"reason": "ErrImagePull", "message": "not found"}),
            "ErrImagePull: not found",
        ),
        (container("Failed", terminated={"reason": "OOMKilled", "exitCode": 137}), "OOMKilled"),
    ],
)
async def test_a_failed_start_names_the_pod_and_the_reason_and_leaves_nothing(api, launcher, status, reason):
    api.status = status
    with pytest.raises(ContextInitFailed, match=reason) as failure:
        await launcher.start(SPEC, warm_up=False)
    (name,) = api.created
    assert name in failure.value.message
    await until(lambda: not api.pods, "the pod is deleted")


@pytest.mark.parametrize("kind", ["pods", "secrets"])
async def test_an_exceeded_quota_is_reported(api, launcher, kind):
    api.rejects[kind] = "exceeded quota: small"
    with pytest.raises(
        ContextInitFailed, match=r"pod jobserver-driver-\w+ could not be created: .*exceeded quota"
    ):
        await launcher.start(SPEC, warm_up=False)
    await until(lambda: not api.pods, "the pod is deleted")


@pytest.mark.parametrize("kind", ["configmaps", "pods", "secrets"])
async def test_temporary_refusals_are_retried(api, launcher, kind):
    template = TEMPLATE | {"metadata": {"annotations": {pod_spec.OWNER_ANNOTATION: "release"}}}
    launcher.pod_settings = replace(launcher.pod_settings, template=template)
    api.status = RUNNING
    api.next_responses[kind] = [
        refusal(409, "Operation cannot be fulfilled on resourcequotas", "Conflict"),
        web.Response(status=429, text="Too many requests"),
        refusal(500, "etcdserver: leader changed"),
        web.json_response({"error": "no upstream"}, status=503),
    ]
    name = pod_spec.pod_name((await launcher.start(SPEC, warm_up=False)).driver_id)
    assert (api.next_responses[kind], api.created, list(api.secrets)) == ([], [name], [name])


async def test_a_retry_waits_as_long_as_the_api_server_asks(api, launcher):
    api.status, began = RUNNING, now()
    api.next_responses["pods"] = [web.Response(status=429, headers={"Retry-After": "1"})]
    await launcher.start(SPEC, warm_up=False)
    assert now() - began >= 1


@pytest.mark.parametrize("kind", ["pods", "secrets"])
async def test_a_lost_response_does_not_create_a_second_pod(api, launcher, kind):
    api.status, api.lost_responses = RUNNING, {kind}
    name = pod_spec.pod_name((await launcher.start(SPEC, warm_up=False)).driver_id)
    assert (api.lost_responses, api.created, list(api.secrets)) == (set(), [name], [name])


@pytest.mark.parametrize("code", [400, 401, 403, 404, 422])
async def test_a_permanent_refusal_is_not_retried(api, launcher, code):
    api.status, api.next_responses["pods"] = RUNNING, [refusal(code, "not acceptable")]
    with pytest.raises(ContextInitFailed, match="could not be created: not acceptable"):
        await launcher.start(SPEC, warm_up=False)
    assert api.created == []


async def test_retries_end_with_the_start_timeout(api, launcher):
    launcher._settings, api.error = replace(launcher._settings, start_timeout=0.1), 503
    with pytest.raises(ContextInitFailed, match="could not be created: rejected"):
        await launcher.start(SPEC, warm_up=False)


async def test_a_pod_that_stays_pending_is_explained_by_its_events(api, launcher):
    launcher._settings = replace(launcher._settings, start_timeout=0.05)
    api.events = [{"reason": "FailedMount", "message": 'secret "tls" not found'}]
    with pytest.raises(ContextInitFailed, match='did not start in time: FailedMount: secret "tls" not found'):
        await launcher.start(SPEC, warm_up=False)


async def test_a_driver_that_exits_while_spark_starts_reports_its_error(api, launcher, ready):
    ready.clear()
    api.status = RUNNING
    starting = asyncio.create_task(launcher.start(SPEC, warm_up=False))
    await until(lambda: api.secrets, "the pod has its Secret")
    api.pods[api.created[0]]["status"] = container(
        "Failed", terminated={"exitCode": 1, "message": "bad master"}
    )
    with pytest.raises(ContextInitFailed, match="bad master"):
        await starting


async def test_a_pod_that_is_deleted_during_its_start_is_replaced(api, launcher):
    starting = asyncio.create_task(launcher.start(SPEC, warm_up=False))
    await until(lambda: api.secrets, "the pod has its Secret")
    api.status = RUNNING
    api.pods.clear()
    assert pod_spec.pod_name((await starting).driver_id) == api.created[1]


async def test_a_canceled_start_deletes_its_pod(api, launcher):
    starting = asyncio.create_task(launcher.start(SPEC, warm_up=False))
    await until(lambda: api.secrets, "the pod has its Secret")
    starting.cancel()
    await until(lambda: not api.pods, "the pod is deleted")


async def test_a_deletion_during_an_outage_is_retried_and_a_start_names_the_outage(api, launcher):
    api.status = RUNNING
    driver = await launcher.start(SPEC, warm_up=False)
    launcher._settings = replace(launcher._settings, start_timeout=0.1)
    api.available = False
    assert launcher.kill(driver)
    with pytest.raises(ContextInitFailed, match="API server is unavailable"):
        await launcher.start(SPEC, warm_up=False)
    await until(lambda: not launcher._deleting, "the deletions have failed")
    assert api.pods
    api.available = True
    await launcher.clean_up(0.0)
    assert not api.pods
    assert not launcher._unwanted


async def test_cleanup_deletes_the_pods_of_this_cluster_that_stay_ended_pending_or_terminating(api, launcher):
    def add(name, status, cluster="shop", **metadata):
        labels = {"jobserver/cluster": cluster}
        api.pods[name] = TEMPLATE | {
            "metadata": {"name": name, "labels": labels, **metadata},
            "status": status,
        }

    add("running", RUNNING)
    add("ended", {"phase": "Succeeded"})
    add("foreign", {"phase": "Succeeded"}, cluster="other")
    add("pending", {"phase": "Pending"})
    add("evicted", RUNNING, deletionTimestamp="2026-01-01T00:00:00Z", deletionGracePeriodSeconds=150)
    deleted = {}
    for at in (0, 5, 59, 65, 149, 155, 10_000):
        before = set(api.pods)
        await launcher.clean_up(1000.0 + at)
        deleted |= dict.fromkeys(before - set(api.pods), at)
    assert deleted == {"ended": 5, "pending": 65, "evicted": 155}


async def test_a_watch_yields_each_change(api):
    pods = api.client()
    changes = pods.changes({"a": "b"})
    for phase in ("Pending", "Running"):
        api.changes.put_nowait(
            {"metadata": {"name": "p", "resourceVersion": "1"}, "status": {"phase": phase}}
        )
        assert (await anext(changes))["status"]["phase"] == phase
    await changes.aclose()
    await pods.aclose()


async def test_the_certificate_of_a_pod_is_verified_against_a_name_instead_of_its_address(tmp_path):
    files = make(tmp_path / "tls")
    listener = Listener("127.0.0.1", "secret", tls=accepting(files.cert, files.key))
    listener.serve(lambda *_: None)
    driver, tls = DriverRecord("d", "127.0.0.1", listener.port, 0, 0, "secret", 1), connecting(files.ca)
    await (await DriverLink.connect(driver, timeout=30, tls=tls, pod_tls_name="localhost")).close()
    with pytest.raises(LinkBroken, match=r"not valid for 'other\.example'"):
        await DriverLink.connect(driver, timeout=30, tls=tls, pod_tls_name="other.example")


@pytest.mark.parametrize(("other_server", "expected"), [(False, "replace"), (True, "move")])
async def test_an_eviction_starts_a_switchover_that_is_retried_until_the_driver_is_replaced(
    monkeypatch, other_server, expected
):
    def controller(name, evicted):
        return SimpleNamespace(
            context_id=name, driver=SimpleNamespace(driver_id="d1"), watch=SimpleNamespace(evicted=evicted)
        )

    async def context(context_id):
        return SimpleNamespace(name=context_id)

    async def move(how, context):
        calls.append((how, context.name))
        if len(calls) < 4:
            raise MoveRefused("retry later")
        controllers[0].driver.driver_id = "d2"

    monkeypatch.setattr(pod_support, "EVICTION_INTERVAL", 0.001)
    calls, controllers = (
        [],
        [controller("evicted", "d1"), controller("healthy", None), controller("moved", "d0")],
    )
    switchover = SimpleNamespace(
        has_target=lambda _: other_server,
        run=lambda context, *_, keep_driver: move("keep" if keep_driver else "move", context),
        replace_driver=lambda context, _: move("replace", context),
    )
    registry, store = SimpleNamespace(holding=lambda: controllers), SimpleNamespace(context=context)
    following = asyncio.create_task(pod_support.follow_evictions(registry, store, switchover, 30.0))
    await until(lambda: controllers[0].driver.driver_id == "d2", "the driver is replaced")
    following.cancel()
    assert calls == [(expected, "evicted")] * 4


async def test_a_superseded_server_does_not_delete_the_pod_that_it_failed_to_adopt():
    parts = Mock()
    callbacks = dict.fromkeys(("superseded", "driver_lost", "job_ended", "rewound", "restarting", "previous"))
    takeover = Takeover("context", parts, None, SimpleNamespace(id="s1"), **callbacks)
    takeover._driver = DriverRecord("d1", "127.0.0.1", 7070, 0, 0, "", 1)
    takeover._writes = SimpleNamespace(is_superseded=AsyncMock(return_value=True))
    assert isinstance(await takeover.work_of(Mock(spec=MakeBase)), Superseded)
    parts.launcher.kill.assert_not_called()


@pytest.mark.parametrize(("code", "forced"), [(401, True), (403, False), (404, True), (500, False)])
async def test_a_pod_whose_token_is_no_longer_valid_was_deleted_by_force(api, monkeypatch, code, forced):
    monkeypatch.setattr(Pods, "in_cluster", api.client)
    api.error = code
    assert await pod_main._was_forced("p") is forced


MAIN = """
import pathlib, sys
from jobserver.launch import pod_main

async def was_forced(name):
    return sys.argv[2] == "forced"

pod_main._was_forced, pod_main.WATCHDOG_INTERVAL = was_forced, 0.01
pod_main.run(pathlib.Path(sys.argv[1]))
"""
SERVING = """
signal.signal(signal.SIGUSR2, lambda *_: sys.exit("told of the eviction"))
os.write(int(sys.argv[-1]), b'{"port": 7070}')
open("serving", "w").close()
time.sleep(60)
"""


async def pod_process(tmp_path, code, deletion="graceful", start_timeout=60, orphan_timeout=60):
    """Starts a pod's first process, with a script in place of the driver."""
    (script := tmp_path / "driver.py").write_text(f"#!{sys.executable}\nimport os, signal, sys, time\n{code}")
    script.chmod(0o700)
    config = {
        "driver_id": "d1",
        "dir": str(tmp_path / "d1"),
        "java": {"executable": sys.executable},
        "spark_conf": {},
    }
    config |= {
        "hdfs": None,
        "checkpoint_root": str(tmp_path),
        "cluster": "shop",
        "orphan_timeout": orphan_timeout,
    }
    (tmp_path / "launch.json").write_text(
        json.dumps({"config": config, "python": str(script), "variables": {}, "start_timeout": start_timeout})
    )
    return await asyncio.create_subprocess_exec(
        *(sys.executable, "-c", MAIN, tmp_path / "launch.json", deletion),
        env=os.environ | {"POD_IP": "127.0.0.1"},
        stdout=asyncio.subprocess.PIPE,
        stderr=asyncio.subprocess.STDOUT,
    )


async def test_the_output_of_a_pod_ends_with_the_reason_why_its_driver_did_not_start(tmp_path):
    process = await pod_process(tmp_path, """os.write(int(sys.argv[-1]), b'{"error": "bad master"}')""")
    assert (await process.communicate())[0].endswith(b"The driver could not start: bad master\n")
    assert process.returncode == 1


@pytest.mark.parametrize(
    ("code", "limit"),
    [("time.sleep(60)", "start_timeout"), (SERVING, "orphan_timeout")],
    ids=["start", "later"],
)
async def test_a_driver_that_hangs_is_killed(tmp_path, code, limit):
    output, _ = await (await pod_process(tmp_path, code, **{limit: 0.05})).communicate()
    assert b"has had no heartbeat" in output
    assert b"code -9" in output


@pytest.mark.parametrize(
    ("deletion", "output"), [("forced", b"code -9"), ("graceful", b"told of the eviction")]
)
async def test_a_forced_deletion_kills_the_driver_and_an_eviction_only_notifies_it(
    tmp_path, deletion, output
):
    process = await pod_process(tmp_path, SERVING, deletion)
    await process.stdout.readline()
    await until((tmp_path / "d1" / "serving").exists, "the driver is ready")
    process.send_signal(signal.SIGTERM)
    assert output in (await process.communicate())[0]

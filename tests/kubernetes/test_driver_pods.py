"""Drivers in their own pods survive the loss of a server, move when they are evicted, and leave nothing behind.

The tests print the time that each fault adds to a query. They do not assert it, because it depends on the machine's load.
"""

from __future__ import annotations

import contextlib
import itertools
import json
import os
import statistics
import threading
import time
from concurrent.futures import ThreadPoolExecutor

import pytest

from jobserver.client import Work
from jobserver.model.errors import JobServerError
from tests.kubernetes.installation import RELEASE, USER, eventually, send_without_retries

CONTEXT = "pods"
LOCAL = {"spark.master": "local[1]"}
WARM_UP = 10
"""The number of queries that do not count for the usual time."""
JOBS = """
import os, time

def load(spark, env, config):
    return env.named_objects.update("sales", lambda: spark.range(1000)).count()

def wait_for_file(spark, env, config):
    while not os.path.exists("/tmp/finish"):
        time.sleep(0.1)

def write_late(spark, env, config):
    open("/tmp/started", "w").close()
    wait_for_file(spark, env, config)
    env.named_objects.update("sales", lambda: spark.range(5))

def files_and_variables(spark, env, config):
    return [*os.listdir("/etc/jobserver"), *os.environ]
"""


def name_of(pod):
    return pod["metadata"]["name"]


def state(client, name=CONTEXT):
    return next(one for one in client.cluster()["contexts"] if one["name"] == name)


def driver_pod(installation, client, name=CONTEXT):
    address = state(client, name)["driver"]["host"]
    running = [pod for pod in installation.pods("jobserver-driver") if pod["status"]["phase"] == "Running"]
    return next(pod for pod in running if pod["status"]["podIP"] == address)


def executors_of(installation, driver):
    return installation.objects(
        "pods", f"jobserver/executor-of={driver['metadata']['labels']['jobserver/driver']}"
    )


def leftovers(installation):
    names = installation.kubectl("get", "pods,configmaps,secrets,services", "--output=name").split()
    return [name for name in names if "jobserver-driver-" in name or "-exec-" in name]


def value(client, **work):
    job = client.run(Work(context=CONTEXT, accelerate=False, **work), seconds=180)
    assert job.status == "FINISHED", job.error
    return job


def wait_for_hot_standby(client):
    eventually(
        lambda: state(client)["standbys"],
        lambda found: any(one["mode"] == "hot" for one in found),
        timeout=300,
    )


@contextlib.contextmanager
def under_queries(client, fault):
    """Runs queries on Spark before, during and after the block, and checks their results. Yields their job IDs."""
    done, jobs, seconds = threading.Event(), [], []

    def send():
        for first in itertools.takewhile(lambda _: not done.wait(0.1), itertools.cycle(range(1000))):
            began = time.monotonic()
            job = value(client, sql=f"select count(*), '{fault}' from sales where id >= {first}")
            assert job.value["rows"] == [[1000 - first, fault]]
            seconds.append(time.monotonic() - began)
            jobs.append(job.id)

    def wait_for_more(count):
        wanted = len(jobs) + count
        eventually(lambda: len(jobs) >= wanted or sending.done())

    with ThreadPoolExecutor() as pool:
        sending = pool.submit(send)
        try:
            wait_for_more(WARM_UP + 10)
            before = len(seconds)
            yield jobs
            wait_for_more(2)
        finally:
            done.set()
    sending.result()
    usual = statistics.median(seconds[WARM_UP:before])
    print(
        f"{fault}: the slowest query took {max(seconds[before:]) - usual:.2f} s more than the usual {usual:.2f} s"
    )


def replacement(client, before):
    """Waits until the context has a new owner or driver, and returns the kind of the failover."""
    after = eventually(
        lambda: state(client), lambda now: now["last_failover"] != before["last_failover"], timeout=300
    )
    return after["last_failover"]["kind"]


def attempts(client, jobs):
    return {max(step["attempt"] for step in client.read(f"/jobs/{job}/history")) for job in jobs}


@contextlib.contextmanager
def without_api_access(installation):
    """Makes the API server reject every request of the servers, by removing the rules of their role."""
    [role] = [one for one in installation.objects("roles") if name_of(one) == "jobserver"]
    installation.kubectl(
        "patch", "role/jobserver", "--patch", json.dumps({"rules": []}), "--field-manager=helm"
    )
    try:
        yield
    finally:
        installation.kubectl(
            "patch", "role/jobserver", "--patch", json.dumps({"rules": role["rules"]}), "--field-manager=helm"
        )


@pytest.fixture(scope="class")
def client(request, installation, tmp_path_factory):
    """A client, and a context with a hot standby and the `settings` of the test's class."""
    client, file = installation.client(180), tmp_path_factory.mktemp("jobs") / "pod_jobs.py"
    file.write_text(JOBS)
    client.upload(file)
    client.create_context(CONTEXT, {"standby": "hot", **dict(request.cls.settings)})
    try:
        assert value(client, main="pod_jobs:load", binaries=["pod_jobs"]).value == 1000
        yield client
    finally:
        client.delete_context(CONTEXT)
    eventually(lambda: leftovers(installation), lambda names: not names)


class TestWithExecutorPods:
    settings = (("spark.driver.memory", "768m"),)

    def test_the_pod_has_the_size_of_its_context_owns_its_executors_and_lacks_the_servers_secrets(
        self, installation, client
    ):
        pod = driver_pod(installation, client)
        assert pod["spec"]["containers"][0]["resources"]["limits"]["memory"] == f"{768 + 1024 + 512}Mi"
        [executor] = executors_of(installation, pod)
        assert [owner["uid"] for owner in executor["metadata"]["ownerReferences"]] == [pod["metadata"]["uid"]]
        found = value(client, main="pod_jobs:files_and_variables", binaries=["pod_jobs"]).value
        assert "executor.yaml" in found
        assert not [name for name in found if "password" in name.lower() or "users" in name]

    def test_the_driver_and_its_executor_use_the_class_archive_of_the_image(self, installation, client):
        driver = driver_pod(installation, client)
        for pod in (driver, *executors_of(installation, driver)):
            mapped = installation.kubectl(
                "exec", name_of(pod), "--", "sh", "-c", "cat /proc/[0-9]*/maps; true"
            )
            assert "/opt/class-archive/spark.jsa" in mapped

    def test_a_forced_deletion_of_the_driver_fails_over_to_the_hot_standby(self, installation, client):
        wait_for_hot_standby(client)
        before, pod = state(client), driver_pod(installation, client)
        with under_queries(client, "driver deleted"):
            installation.kubectl("delete", "pod", name_of(pod), "--force")
            assert replacement(client, before) == "restored-hot"
        eventually(lambda: executors_of(installation, pod), lambda pods: not pods)


class TestWithReplica:
    settings = (*LOCAL.items(), ("replicas", 1))

    def test_a_replica_answers_from_its_own_pod_and_sees_every_write(self, installation, client):
        def until_on_replica(rows):
            def ask():
                path = f"/jobs?context={CONTEXT}&sync=true&timeout=60"
                response = send_without_retries(url + path, password, {"sql": "select count(*) from sales"})
                assert response["result"]["rows"] == [[rows]], response
                return response.get("replica")

            return eventually(ask, timeout=300)

        url, password = installation.url, installation.password
        replica = until_on_replica(1000)
        assert [one["server"] for one in state(client)["standbys"] if one["mode"] == "hot"] == [replica]
        active = name_of(driver_pod(installation, client))
        [pod] = [one for one in installation.pods("jobserver-driver") if name_of(one) != active]
        value(client, sql="insert into sales values (1000)")
        assert until_on_replica(1001) == replica
        installation.kubectl("delete", "pod", name_of(pod), "--force")
        eventually(lambda: f"pod/{name_of(pod)}" not in leftovers(installation))
        until_on_replica(1001)
        assert name_of(driver_pod(installation, client)) == active

    def test_each_server_has_the_zone_of_its_node(self, installation, client):
        nodes = {name_of(node): node["metadata"]["labels"] for node in installation.objects("nodes")}
        expected = {
            name_of(pod): nodes[pod["spec"]["nodeName"]]["topology.kubernetes.io/zone"]
            for pod in installation.pods("jobserver")
        }
        assert {server["id"]: server["zone"] for server in client.cluster()["servers"]} == expected


class TestInLocalMode:
    settings = LOCAL

    def test_an_eviction_starts_a_switchover(self, installation, client):
        wait_for_hot_standby(client)
        before, name = state(client), name_of(driver_pod(installation, client))
        eviction = {"apiVersion": "policy/v1", "kind": "Eviction", "metadata": {"name": name}}
        path = f"/api/v1/namespaces/{installation.namespace}/pods/{name}/eviction"
        with under_queries(client, "driver evicted") as jobs:
            installation.kubectl("create", "--raw", path, "--filename=-", stdin=json.dumps(eviction))
            assert replacement(client, before) == "moved-hot"
        assert attempts(client, jobs) == {1}
        eventually(lambda: f"pod/{name}" not in leftovers(installation))

    def test_a_frozen_driver_is_replaced_and_cannot_write_when_it_resumes(self, installation, client):
        def shell(script):
            return installation.kubectl("exec", name, "--", "sh", "-c", script)

        wait_for_hot_standby(client)
        before, name = state(client), name_of(driver_pod(installation, client))
        late = client.submit(Work("pod_jobs:write_late", ["pod_jobs"], context=CONTEXT))
        eventually(lambda: "started" in shell("ls /tmp"))
        # The servers cannot delete the pod, as if its node were unreachable.
        with without_api_access(installation):
            with under_queries(client, "driver frozen"):
                shell("kill -STOP -1")  # the processes of this pod
                assert replacement(client, before) == "restored-hot"
            shell("touch /tmp/finish; kill -CONT -1")
            phase = ("get", "pod", name, "--output=jsonpath={.status.phase}")
            eventually(lambda: installation.kubectl(*phase) == "Succeeded")
        assert (client.read(f"/jobs/{late}")["status"], attempts(client, [late])) == ("RUNNING", {2})
        client.kill(late)
        eventually(lambda: f"pod/{name}" not in leftovers(installation))
        # A new driver shows what the checkpoint contains.
        before = state(client)
        installation.kubectl("delete", "pod", name_of(driver_pod(installation, client)), "--force")
        assert replacement(client, before).startswith("restored")
        assert value(client, sql="select count(*) as restored from sales").value["rows"] == [[1000]]

    def test_another_server_adopts_the_driver_of_a_frozen_owner(self, installation, client):
        before, urls = state(client), {one["id"]: one["url"] for one in client.cluster()["servers"]}
        freeze = f"{urls.pop(before['owner'])}/cluster/{before['owner']}/faults?fault=freeze-server&seconds=8"
        # A client of the frozen server would wait for its own timeout, so the queries go to the other server.
        survivor = installation.client(180, *urls.values())
        with under_queries(survivor, "owner frozen") as jobs:
            send_without_retries(freeze, installation.password, {})
            assert replacement(survivor, before).endswith("adopted")
        assert attempts(survivor, jobs) == {1}
        eventually(lambda: [one["state"] for one in survivor.cluster()["servers"]] == ["alive", "alive"])

    def test_another_server_adopts_the_driver_and_its_job_without_the_api_server(self, installation, client):
        before, name = state(client), name_of(driver_pod(installation, client))
        running = client.submit(Work("pod_jobs:wait_for_file", ["pod_jobs"], context=CONTEXT))
        with without_api_access(installation), under_queries(client, "owner deleted") as jobs:
            installation.kubectl("delete", "pod", before["owner"], "--force")
            assert replacement(client, before).endswith("adopted")
        installation.kubectl("exec", name, "--", "touch", "/tmp/finish")
        assert client.end(running, seconds=60).status == "FINISHED"
        assert attempts(client, [running, *jobs]) == {1}
        assert name_of(driver_pod(installation, client)) == name
        installation.wait_ready()


def test_a_sleeping_context_has_no_pod(installation, context):
    client, name = installation.client(180), context("sleepy", {**LOCAL, "idle-timeout": "2s"})
    eventually(lambda: state(client, name)["asleep"] and not leftovers(installation))
    assert client.run(Work(sql="select 7", context=name), seconds=180).value["rows"] == [[7]]


@contextlib.contextmanager
def room_for_pods(installation, count):
    """Sets a quota that allows only `count` more pods."""
    used = [pod for pod in installation.objects("pods") if pod["status"]["phase"] in ("Pending", "Running")]
    installation.kubectl("create", "quota", "small", f"--hard=pods={len(used) + count}")
    try:
        eventually(
            lambda: installation.kubectl("get", "quota/small", "--output=jsonpath={.status.used.pods}")
        )
        yield
    finally:
        installation.kubectl("delete", "quota/small")


class TestErrors:
    @pytest.fixture(autouse=True)
    def no_other_pods(self, installation):
        eventually(lambda: leftovers(installation), lambda names: not names)

    def test_a_quota_that_rejects_the_driver(self, installation, context):
        with (
            room_for_pods(installation, 0),
            pytest.raises(JobServerError, match=r"jobserver-driver-\w+.*exceeded quota"),
        ):
            context("rejected", LOCAL)

    def test_a_driver_that_runs_out_of_memory(self, context):
        small = {"spark.driver.memory": "64m", "spark.driver.memoryOverhead": "1m", "accelerator-memory": "0"}
        with pytest.raises(JobServerError, match=r"jobserver-driver-\w+.*OOMKilled"):
            context("small", {**LOCAL, **small})

    def test_a_driver_that_cannot_start(self, context):
        with pytest.raises(JobServerError, match=r"jobserver-driver-\w+.*/missing/python cannot be started"):
            context("broken", {**LOCAL, "python.executable": "/missing/python"})

    def test_an_unknown_executor_image(self, installation, context):
        image = {
            "spark.kubernetes.container.image": "localhost/unknown:1",
            "spark.kubernetes.container.image.pullPolicy": "Never",
        }
        name = context("unknown", {**image, "spark.scheduler.maxRegisteredResourcesWaitingTime": "1s"})
        trouble = eventually(lambda: state(installation.client(), name)["trouble"])
        assert "-exec-1: ErrImageNeverPull" in trouble
        with pytest.raises(JobServerError, match=r"still waiting.*-exec-1: ErrImageNeverPull"):
            installation.client().run(
                Work(sql="select sum(id) from range(9)", context=name, accelerate=False), seconds=3
            )

    def test_a_quota_that_rejects_the_executors(self, installation, context):
        with room_for_pods(installation, 1):
            name = context("starved", {"spark.scheduler.maxRegisteredResourcesWaitingTime": "1s"})
            trouble = eventually(lambda: state(installation.client(), name)["trouble"])
        assert "-exec-" in trouble
        assert "exceeded quota" in trouble


def test_the_driver_and_executors_of_a_team_use_its_service_account_and_pod_values(installation, context):
    def edit_users(script):
        for server in installation.pods("jobserver"):
            installation.kubectl(
                "exec", name_of(server), "--", "sed", "-i", script, "/var/lib/jobserver/users.yaml"
            )

    def know_the_team():
        return ["sales" in json.dumps(one.read("/me")) for one in servers]

    team = {"serviceAccount": "sales", "pods": {"env": [{"name": "TEAM", "value": "sales"}]}}
    installation.upgrade({"drivers": {"teams": {"sales": team}}})
    installation.kubectl("create", "serviceaccount", "sales")
    servers = [installation.client(url=one["url"]) for one in installation.client().cluster()["servers"]]
    edit_users(f"1i teams: {{sales: {{members: [{USER}]}}}}\\nusers:")
    try:
        eventually(know_the_team, all)
        pod = driver_pod(installation, installation.client(), context("of-sales"))
        specs = [one["spec"] for one in (pod, *executors_of(installation, pod))]
        assert [spec["serviceAccountName"] for spec in specs] == ["sales", "sales"]
        assert all(team["pods"]["env"][0] in spec["containers"][0]["env"] for spec in specs)
    finally:
        edit_users("1,2d")
        eventually(know_the_team, lambda known: not any(known))  # until then, new pods need the account
        installation.kubectl("delete", "serviceaccount", "sales")


@pytest.mark.rank(200)
@pytest.mark.skipif("TEST_NAMESPACE" in os.environ, reason="an existing installation must keep running")
def test_uninstalling_removes_driver_pods_and_their_secrets(installation):
    installation.client().create_context("forgotten", LOCAL)
    assert {name.partition("/")[0] for name in leftovers(installation)} == {"pod", "secret"}
    installation.helm("uninstall", RELEASE)
    eventually(lambda: leftovers(installation), lambda names: not names)

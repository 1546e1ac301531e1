"""A real driver with the settings of deploy/kubernetes asks a simulated API server for executors.

The test plays the kubelet: it runs the container of the pod that Spark requests as a local process.
"""

from __future__ import annotations

import json
import os
import queue
import sys
import threading
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from pathlib import Path
from urllib.parse import urlsplit

import pytest

from jobserver.daemon import from_settings
from jobserver.local.processes import end_children, start, wait_gone
from tests.integration.harness.driver_client import DriverProcess, Running
from tests.unit.deploy.test_files import of_kind, settings_in

SERVER_POD = {
    "apiVersion": "v1",
    "kind": "Pod",
    "metadata": {"name": "jobserver-0", "uid": "uid-of-the-server", "resourceVersion": "1"},
    "status": {"conditions": [{"type": "Ready", "status": "True"}]},
}
JOB = """
import os

def run(spark, env, config):
    return spark.sparkContext.range(4).map(lambda n: (os.environ["SPARK_EXECUTOR_POD_NAME"], n)).reduceByKey(max).collect()
"""


class ApiServer(ThreadingHTTPServer):
    """Accepts every object, and records the (resource, verb) of each request as Kubernetes' authorizer would see it."""

    def __init__(self):
        super().__init__(("127.0.0.1", 0), Handler)
        self.pods = queue.SimpleQueue()
        self.requests = set()


class Handler(BaseHTTPRequestHandler):
    protocol_version = "HTTP/1.1"

    def handle_request(self):
        url, body = urlsplit(self.path), self.rfile.read(int(self.headers.get("Content-Length", 0)))
        resource, *name = url.path.split("/")[5:]  # /api/v1/namespaces/NAMESPACE/RESOURCE/NAME
        verb = {
            "GET": "watch" if "watch=true" in url.query else "get" if name else "list",
            "DELETE": "delete" if name else "deletecollection",
            "POST": "create",
        }.get(self.command, self.command.lower())
        self.server.requests.add((resource, verb))
        items = [SERVER_POD] if "jobserver-0" in url.query else []
        reply = {"apiVersion": "v1", "kind": "List", "metadata": {"resourceVersion": "1"}, "items": items}
        if verb == "create":
            reply = json.loads(body)
            if resource == "pods":
                self.server.pods.put(reply)
        data = json.dumps(SERVER_POD if name else reply).encode()
        self.send_response(200)
        self.send_header("Content-Type", "application/json")
        self.send_header("Content-Length", str(len(data)))
        self.end_headers()
        self.wfile.write(data)

    do_GET = do_POST = do_PATCH = do_PUT = do_DELETE = handle_request

    def log_message(self, *_):
        pass


@pytest.fixture
def api(monkeypatch):
    for source in ("KUBECONFIG", "SERVICEACCOUNT"):  # the client must not read the developer's credentials
        monkeypatch.setenv(f"KUBERNETES_AUTH_TRY{source}", "false")
    with ApiServer() as server:
        thread = threading.Thread(target=server.serve_forever)
        thread.start()
        yield server
        server.shutdown()
        thread.join()


@pytest.fixture
def driver(api, tmp_path):
    settings, template = settings_in("StatefulSet"), tmp_path / "executor.yaml"
    conf = dict(from_settings.spec(settings, settings.contexts.defaults).spark_conf)
    template.write_text(
        of_kind("ConfigMap")["data"][Path(conf["spark.kubernetes.executor.podTemplateFile"]).name]
    )
    conf |= {
        "spark.master": f"k8s://http://127.0.0.1:{api.server_port}",
        "spark.kubernetes.executor.podTemplateFile": str(template),
        "spark.scheduler.minRegisteredResourcesRatio": "0",
    }
    process = DriverProcess(tmp_path, spark_conf=conf)
    try:
        assert "error" not in process.facts, process.facts
        yield process
    finally:
        process.stop()


def run_container(pod, folder):
    [container] = pod["spec"]["containers"]
    fields = {"status.podIP": "127.0.0.1", "metadata.name": pod["metadata"]["name"]}
    variables = {
        one["name"]: fields[one["valueFrom"]["fieldRef"]["fieldPath"]]
        if "valueFrom" in one
        else one.get("value", "")
        for one in container["env"]
    }
    assert container["command"] == ["jobserver"]
    folder.mkdir()
    command = [sys.executable, "-m", "jobserver.cli.main", *container["args"]]
    env = {**os.environ, **variables, "SPARK_LOCAL_DIRS": str(folder), "SPARK_CONF_DIR": str(folder)}
    return start("executor", command, log=folder / "executor.log", cwd=folder, env=env)


@pytest.mark.parametrize("ending", ["stopped", "killed"])
def test_an_executor_pod_runs_python_tasks_and_ends_with_its_driver(api, driver, tmp_path, ending):
    pod = api.pods.get(timeout=60)
    [server] = of_kind("StatefulSet")["spec"]["template"]["spec"]["containers"]
    assert pod["spec"]["containers"][0]["image"] == server["image"]
    assert (pod["spec"]["restartPolicy"], pod["spec"]["automountServiceAccountToken"]) == ("Never", False)
    assert [owner["uid"] for owner in pod["metadata"]["ownerReferences"]] == ["uid-of-the-server"]
    assert pod["metadata"]["labels"]["app.kubernetes.io/name"] == "jobserver-executor"
    executor = run_container(pod, tmp_path / "executor")
    try:
        assert Running(driver, tmp_path).value(JOB) == [[pod["metadata"]["name"], 3]]
        if ending == "killed":
            driver.process.kill()
        driver.stop()
        assert wait_gone([executor.id], 60) == []
    finally:
        end_children([executor], grace=0)
    assert (("pods", "deletecollection") in api.requests) == (ending == "stopped")
    rules = of_kind("Role")["rules"]
    assert api.requests <= {
        (name, verb) for rule in rules for name in rule["resources"] for verb in rule["verbs"]
    }

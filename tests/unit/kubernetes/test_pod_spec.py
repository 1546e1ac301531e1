"""The specification of a driver's pod, and the meaning of a pod's status."""

import json
from pathlib import Path

import kubernetes_validate
import pytest

from ha.coordination import ServerInfo
from jobserver.daemon import from_settings
from jobserver.daemon.default_cores import DefaultCores
from jobserver.daemon.pod_support import pod_launcher
from jobserver.driver.config import parse
from jobserver.driver.spark.executor_pods import ExecutorPods, executor_pod_settings
from jobserver.kubernetes import pod_spec
from jobserver.kubernetes.pod_status import Stage, is_forced, main_container, rejection_in, status_of
from jobserver.model import DriverRecord
from jobserver.model.contexts.settings import for_storage
from jobserver.model.errors import BadRequest, SettingsRefused
from jobserver.settings import Settings
from jobserver.settings.checks import unsafe_together


def template(container=(), **spec):
    containers = [{"name": "driver", "image": "jobserver:1", **dict(container)}]
    return {"kind": "Pod", "metadata": {"labels": {"a": "b"}}, "spec": {"containers": containers, **spec}}


SERVER = Settings.model_validate(
    {"kubernetes": {"driver_template": "d.yaml", "team_templates": {"sales": "s.yaml"}}}
)
PODS = pod_spec.PodSettings("shop", template(), {"sales": template(serviceAccountName="sales")}, grace=150)


def spec_of(settings=(), team=None):
    return from_settings.spec(SERVER, for_storage({}, dict(settings)), team)


def pod_of(settings=(), team=None, pods=PODS):
    return pod_spec.driver_pod(pods, spec_of(settings, team), "d1")


def test_a_pod_and_its_secret_are_valid_and_the_pod_owns_the_secret():
    pod = pod_of()
    secret = pod_spec.launch_secret({"metadata": pod["metadata"] | {"uid": "u"}}, {"secret": "s"})
    for manifest in (pod, secret):
        kubernetes_validate.validate(manifest, "1.33", strict=True)
    assert pod["metadata"]["labels"] == {
        "a": "b",
        "jobserver/cluster": "shop",
        "jobserver/driver": "d1",
        "jobserver/application": "d1",
    }
    assert pod["spec"]["restartPolicy"] == "Never"
    assert [owner["uid"] for owner in secret["metadata"]["ownerReferences"]] == ["u"]
    assert json.loads(secret["stringData"]["launch.json"]) == {"secret": "s"}
    assert PODS.template == template()


@pytest.mark.parametrize(
    ("settings", "memory", "cpu"),
    [
        ({}, "2560Mi", "1"),
        ({"spark.driver.memory": "10g", "spark.driver.cores": 4}, "14848Mi", "4"),
        ({"spark.driver.memoryOverhead": "600", "accelerator-memory": "0"}, "1624Mi", "1"),
        ({"accelerator-memory": "2g", "spark.kubernetes.driver.request.cores": "250m"}, "4096Mi", "250m"),
    ],
)
def test_resources_come_from_the_settings_of_the_context(settings, memory, cpu):
    resources = pod_of(settings)["spec"]["containers"][0]["resources"]
    resources["requests"].pop("ephemeral-storage", None)
    assert resources == {"requests": {"memory": memory, "cpu": cpu}, "limits": {"memory": memory}}


@pytest.mark.parametrize(
    ("settings", "container", "storage"),
    [
        ({}, {}, "4096Mi"),
        ({"accelerator-disk": "20g"}, {}, "20480Mi"),
        ({"accelerator-memory": "0"}, {}, None),
        ({}, {"resources": {"requests": {"ephemeral-storage": "9Gi"}}}, "9Gi"),
        ({}, {"resources": {"limits": {"ephemeral-storage": "1Gi"}}}, None),
        ({}, {"volumeMounts": [{"name": "fast", "mountPath": "/var/lib/jobserver"}]}, None),
    ],
)
def test_a_pod_requests_the_disk_space_of_its_accelerator_unless_the_template_decides(
    settings, container, storage
):
    pod = pod_of(settings, pods=pod_spec.PodSettings("shop", template(container), {}, 150))
    assert pod["spec"]["containers"][0]["resources"]["requests"].get("ephemeral-storage") == storage


def test_an_invalid_overhead_is_rejected_when_the_context_is_created():
    with pytest.raises(BadRequest, match="memoryOverhead is 'lots'; it must be a size"):
        from_settings.check_context(SERVER, {"spark.driver.memoryOverhead": "lots"})


def test_the_template_keeps_its_cpu_work_volume_and_grace_period_and_may_contain_nulls():
    mounts = [{"name": "fast", "mountPath": "/var/lib/jobserver"}]
    container = {"resources": {"requests": {"cpu": "50m"}}, "volumeMounts": mounts, "env": None}
    own = template(container, terminationGracePeriodSeconds=7, affinity=None, volumes=[{"name": "fast"}])
    spec = pod_of(pods=pod_spec.PodSettings("shop", own, {}, 150))["spec"]
    assert spec["containers"][0]["resources"]["requests"]["cpu"] == "50m"
    assert [volume["name"] for volume in spec["volumes"]] == ["fast", "jobserver-launch"]
    assert spec["terminationGracePeriodSeconds"] == 7


def test_only_the_contexts_of_a_team_get_its_template_and_its_warm_drivers():
    assert pod_of(team="sales")["spec"]["serviceAccountName"] == "sales"
    assert spec_of(team="sales") != spec_of() == spec_of(team="finance")
    assert "serviceAccountName" not in pod_of({"spark.jobserver.pod.team": "sales"}, team="finance")["spec"]


def test_without_a_template_the_launch_spec_depends_on_neither_team_nor_accelerator():
    assert from_settings.spec(Settings(), {"accelerator-memory": "2g"}, "sales") == from_settings.spec(
        Settings(), {}
    )


def test_a_pod_prefers_the_zone_of_its_server():
    zoned = pod_spec.PodSettings("shop", template(), {}, 150, "west")
    [rule] = pod_of(pods=zoned)["spec"]["affinity"]["nodeAffinity"][
        "preferredDuringSchedulingIgnoredDuringExecution"
    ]
    assert rule["preference"]["matchExpressions"] == [
        {"key": "topology.kubernetes.io/zone", "operator": "In", "values": ["west"]}
    ]
    assert "nodeAffinity" not in pod_of()["spec"]["affinity"]
    pods = [
        {"metadata": {"labels": labels}}
        for labels in ({pod_spec.ZONE_LABEL: "west"}, {pod_spec.ZONE_LABEL: "east"}, {})
    ]
    assert list(map(zoned.zone_of, pods)) == ["west", "east", None]
    assert not any(map(PODS.zone_of, pods))


def test_a_hot_standby_prefers_another_zone_and_node_than_its_driver():
    driver = DriverRecord("active", "127.0.0.1", 7070, 0, 0, "", 1)
    pod = pod_spec.driver_pod(PODS, pod_spec.apart_from(spec_of(), driver), "d1")
    rules = pod["spec"]["affinity"]["podAntiAffinity"]["preferredDuringSchedulingIgnoredDuringExecution"]
    weights = {rule["weight"]: rule["podAffinityTerm"]["labelSelector"]["matchLabels"] for rule in rules}
    assert weights == {1: {"jobserver/cluster": "shop"}, 100: {"jobserver/driver": "active"}}
    keys = [rule["podAffinityTerm"]["topologyKey"] for rule in rules if rule["weight"] == 100]
    assert keys == ["topology.kubernetes.io/zone", "kubernetes.io/hostname"]
    assert pod_spec.apart_from(spec_of(), DriverRecord("child", "127.0.0.1", 1, 99, 1, "", 1)) == spec_of()


@pytest.mark.parametrize(
    "text", ["", "{", "kind: Deployment", "{kind: Pod, spec: {containers: [{name: a}]}}"]
)
def test_a_server_does_not_start_with_an_unusable_template(tmp_path, text):
    (tmp_path / "pod.yaml").write_text(text)
    settings = Settings.model_validate({"kubernetes": {"driver_template": tmp_path / "pod.yaml"}})
    with pytest.raises(SettingsRefused, match=r"kubernetes.driver_template \(.*pod.yaml\) cannot be used"):
        pod_launcher(settings, None, None)


def test_team_templates_need_the_default_template():
    (message,) = unsafe_together(Settings.model_validate({"kubernetes": {"team_templates": {"a": "a.yaml"}}}))
    assert "Set kubernetes.driver_template" in message


def pod_with(phase, state=None, name="p", **status):
    containers = [{"name": "driver", "state": state}] if state else []
    return template() | {
        "metadata": {"name": name},
        "status": {"phase": phase, "containerStatuses": containers, **status},
    }


OOM = {"terminated": {"reason": "OOMKilled", "exitCode": 137}}
NO_ROOM = [
    {"type": "PodScheduled", "status": "False", "reason": "Unschedulable", "message": "Insufficient cpu."}
]
FAILED_INIT = [{"name": "fetch", "state": {"terminated": {"reason": "Error", "exitCode": 2}}}]


@pytest.mark.parametrize(
    ("pod", "stage", "reason"),
    [
        (None, Stage.DELETED, "it was deleted"),
        (pod_with("Pending", {"waiting": {"reason": "ContainerCreating"}}), Stage.PENDING, ""),
        (pod_with("Pending", conditions=NO_ROOM), Stage.PENDING, "Unschedulable: Insufficient cpu."),
        (
            pod_with("Pending", {"waiting": {"reason": "ErrImagePull", "message": "x"}}),
            Stage.PENDING,
            "ErrImagePull: x",
        ),
        (
            pod_with("Pending", {"waiting": {"reason": "ErrImagePull", "message": "a:1: not found"}}),
            Stage.BROKEN,
            "ErrImagePull: a:1: not found",
        ),
        (pod_with("Running", {"running": {}}), Stage.RUNNING, ""),
        (pod_with("Running", OOM), Stage.ENDED, "OOMKilled (exit code 137)"),
        (
            pod_with("Failed", OOM, reason="Evicted", message="low on disk"),
            Stage.ENDED,
            "Evicted: low on disk",
        ),
        (pod_with("Failed", initContainerStatuses=FAILED_INIT), Stage.ENDED, "Error (exit code 2)"),
    ],
)
def test_a_status_gives_the_stage_and_the_reason(pod, stage, reason):
    assert (status_of(pod).stage, status_of(pod).reason) == (stage, reason)


@pytest.mark.parametrize("phase", ["Running", "Failed"])
@pytest.mark.parametrize(
    "main",
    [
        {"volumeMounts": [{"name": "jobserver-launch"}]},  # a driver, also of release 0.3.0
        {"env": [{"name": "SPARK_EXECUTOR_ID"}]},
    ],
)
def test_a_sidecar_in_first_position_does_not_hide_the_exit_of_the_main_container(main, phase):
    proxy = {"running": {}} if phase == "Running" else {"terminated": {"exitCode": 143}}
    pod = pod_with(phase, OOM) | {"spec": {"containers": [{"name": "a-proxy"}, {"name": "driver", **main}]}}
    pod["status"]["containerStatuses"].insert(0, {"name": "a-proxy", "state": proxy})
    assert (status_of(pod).stage, status_of(pod).reason) == (Stage.ENDED, "OOMKilled (exit code 137)")


def test_the_server_and_kubectl_find_the_driver_behind_an_injected_sidecar():
    pod = pod_of({})
    pod["spec"]["containers"].insert(0, {"name": "proxy"})
    assert (
        main_container(pod)
        == pod["metadata"]["annotations"]["kubectl.kubernetes.io/default-container"]
        == "driver"
    )


def test_only_a_deletion_without_a_grace_period_is_forced():
    pods = [
        None,
        *({"metadata": {"deletionGracePeriodSeconds": grace}} for grace in (0, 1, 30)),
        {"metadata": {}},
    ]
    assert list(map(is_forced, pods)) == [True, True, True, False, False]


def test_the_failure_of_an_executor_pod_is_remembered_unless_that_pod_recovers():
    pods = ExecutorPods()
    pods.observe(pod_with("Pending", conditions=NO_ROOM, name="exec-1"))
    assert pods.problem() == "executor pod exec-1: Unschedulable: Insufficient cpu."
    pods.observe(pod_with("Running", name="exec-1"))
    assert pods.problem() is None
    pods.observe(pod_with("Failed", OOM, name="exec-1"))
    pods.observe(pod_with("Pending", name="exec-2"))
    assert pods.problem() == "executor pod exec-1: OOMKilled (exit code 137)"


def test_an_exceeded_quota_is_found_in_the_log_of_spark():
    reason = 'pods "exec-1" is forbidden: exceeded quota: q, requested: pods=1, used: pods=2, limited: pods=2'
    assert (
        rejection_in(f"Failure executing: POST. Message: {reason}. Received status: Status(code=403)\n\tat x")
        == reason
    )
    status = f"Status(code=403, message={reason}, metadata=ListMeta(_continue=null), reason=Forbidden)"
    assert rejection_in(f"Message: {reason}. Received status: {status}.") == reason
    assert rejection_in("WARN nothing") is None


@pytest.mark.parametrize(
    ("master", "environ", "disabled"),
    [("k8s://api", {}, "true"), ("k8s://api", {"SPARK_CONF_DIR": "/conf"}, "false"), ("local[2]", {}, None)],
)
def test_executors_get_a_config_map_only_if_there_are_files_for_it(master, environ, disabled):
    plain = dict.fromkeys(("driver_id", "secret", "cluster", "cluster_secret"), "x")
    config = parse({**plain, "dir": Path("d"), "spark_conf": {"spark.master": master}})
    assert (
        executor_pod_settings(config, environ).get("spark.kubernetes.executor.disableConfigMap") == disabled
    )


@pytest.mark.parametrize(
    ("settings", "master"),
    [
        ({}, "local[2]"),
        ({"spark.kubernetes.driver.request.cores": "3"}, "local[3]"),
        ({"spark.driver.cores": 3, "spark.kubernetes.driver.limit.cores": "4500m"}, "local[5]"),
        ({"spark.kubernetes.driver.limit.cores": "many"}, "local[2]"),
    ],
)
def test_a_local_master_has_the_cores_of_its_pod_and_not_of_its_server(settings, master):
    server = ServerInfo("s1", "life", "http://s1", "host", 1, 1, "0", cores=64)
    assert dict(DefaultCores(SERVER, PODS).spec(settings, server).spark_conf)["spark.master"] == master

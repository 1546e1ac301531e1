"""Explains why a driver on Kubernetes has no executors. Spark deletes a failed pod without reporting Kubernetes's reason.

This module does not import Spark, because it must watch the pods while Spark is still starting.
"""

from __future__ import annotations

import asyncio
import logging
import threading
from collections.abc import Mapping
from pathlib import Path

from checkpoint import driver_logs
from jobserver.driver.config import DriverConfig
from jobserver.kubernetes.pod_spec import APPLICATION_LABEL, EXECUTOR_LABEL
from jobserver.kubernetes.pod_status import Manifest, RequestFailed, Stage, rejection_in, status_of

log = logging.getLogger(__name__)

RETRY_INTERVAL = 5.0
"""Seconds before the watch is restarted after an error."""


def executor_pod_settings(config: DriverConfig, environ: Mapping[str, str]) -> dict[str, str]:
    """Default Spark settings for executor pods, or none if the executors are not pods.

    Spark copies SPARK_CONF_DIR to a ConfigMap, which a killed driver cannot delete. Without that directory, none is needed.
    """
    if not _uses_kubernetes(config):
        return {}
    return {
        f"spark.kubernetes.executor.label.{EXECUTOR_LABEL}": config.driver_id,
        f"spark.kubernetes.executor.label.{APPLICATION_LABEL}": config.driver_id,
        "spark.kubernetes.executor.disableConfigMap": str("SPARK_CONF_DIR" not in environ).lower(),
    }


def _uses_kubernetes(config: DriverConfig) -> bool:
    return config.spark_conf.get("spark.master", "").startswith("k8s://")


class ExecutorPods:
    """Remembers the most recent problem of this driver's executor pods."""

    def __init__(self) -> None:
        self._log: Path | None = None
        self._latest: tuple[str, str] | None = None  # the pod's name and Kubernetes's reason

    def watch(self, config: DriverConfig) -> None:
        """Starts to watch the pods in the background, if the driver's executors are pods."""
        if _uses_kubernetes(config):
            self._log = config.dir / "jvm.log"
            threading.Thread(
                target=lambda: asyncio.run(self._watch(config)), name="executor-pods", daemon=True
            ).start()

    async def _watch(self, config: DriverConfig) -> None:
        try:
            from jobserver.kubernetes.api import Pods

            pods = Pods.in_cluster(config.spark_conf.get("spark.kubernetes.namespace"))
        except (ImportError, RequestFailed) as error:
            log.info("errors will not include the status of executor pods: %s", error)
            return
        while True:
            try:
                async for pod in pods.changes({EXECUTOR_LABEL: config.driver_id}):
                    self.observe(pod)
            except RequestFailed as error:
                log.debug("the watch of the executor pods was interrupted: %s", error)
            await asyncio.sleep(RETRY_INTERVAL)

    def observe(self, pod: Manifest) -> None:
        """Records a pod's new status. The reason for a failure outlasts the pod, unless the pod recovers."""
        name, status = pod["metadata"]["name"], status_of(pod)
        if status.stage is Stage.DELETED or (name, status.reason) == self._latest:
            return
        if status.reason:
            log.warning("executor pod %s: %s", name, status.reason)
            self._latest = name, status.reason
        elif self._latest is not None and self._latest[0] == name:
            self._latest = None

    def problem(self) -> str | None:
        """Returns a phrase with the pod's name and Kubernetes's reason, or None if no problem is known."""
        if (latest := self._latest) is not None:
            return f"executor pod {latest[0]}: {latest[1][:700]}"
        # A pod that the API server has rejected does not exist, so only Spark's log has the reason.
        rejection = self._log and rejection_in(driver_logs.tail_of(self._log, 2**16).text)
        return f"an executor pod could not be created: {rejection}" if rejection else None


EXECUTOR_PODS = ExecutorPods()
"""The executor pods of this process's driver."""

"""A client for the pods of one namespace. Objects are plain dictionaries, as in a manifest.

This module needs the optional `kubernetes` extra, so other modules import it only when they run on Kubernetes.
"""

from __future__ import annotations

import contextlib
import logging
from collections.abc import AsyncIterator, Iterator, Mapping
from typing import Any, Self

from httpx2 import AsyncHTTPTransport, HTTPError
from lightkube import ApiError, AsyncClient, ConfigError, KubeConfig
from lightkube.config.client_adapter import verify_cluster
from lightkube.generic_resource import create_global_resource, create_namespaced_resource

from jobserver.kubernetes.pod_status import Manifest, RequestFailed, TemporaryFailure, TokenRejected
from jobserver.model.tls import accept_plain_authorities

_POD: Any = create_namespaced_resource("", "v1", "Pod", "pods")
_SECRET: Any = create_namespaced_resource("", "v1", "Secret", "secrets")
_CONFIG_MAP: Any = create_namespaced_resource("", "v1", "ConfigMap", "configmaps")
_EVENT: Any = create_namespaced_resource("", "v1", "Event", "events")
_CSI_DRIVER: Any = create_global_resource("storage.k8s.io", "v1", "CSIDriver", "csidrivers")
_RULES: Any = create_global_resource(
    "authorization.k8s.io", "v1", "SelfSubjectRulesReview", "selfsubjectrulesreviews"
)

logging.getLogger("httpx2").setLevel(logging.WARNING)  # otherwise it logs every request


def _transport(config: KubeConfig) -> AsyncHTTPTransport:
    """Like lightkube's default, except that it accepts the CAs of clusters that older tools have created."""
    chosen = config.get()
    if chosen is None or chosen.user is None:
        raise ConfigError("the configuration selects no cluster and user")
    context = verify_cluster(chosen.cluster, chosen.user, chosen.abs_file, trust_env=False)
    accept_plain_authorities(context)
    return AsyncHTTPTransport(verify=context, trust_env=False)


class Pods:
    """The pods of a namespace. Every method raises RequestFailed, at the latest after 10 s without a response."""

    def __init__(self, config: KubeConfig, namespace: str | None = None) -> None:
        self._client = AsyncClient(config, namespace=namespace, trust_env=False, transport=_transport(config))
        self.namespace: str = self._client.namespace

    @classmethod
    def in_cluster(cls, namespace: str | None = None) -> Self:
        """Uses the service account of this process's pod, and by default its namespace. Never reads a kubeconfig file."""
        try:
            return cls(KubeConfig.from_service_account(), namespace)
        except (ConfigError, KeyError, OSError) as error:
            raise RequestFailed(
                f"this process is not in a pod with a service account token ({error})"
            ) from error

    async def create(self, pod: Manifest) -> Manifest:
        """Creates the pod, and returns it as the API server has stored it."""
        with _translated():
            return dict(await self._client.create(_POD(pod)))

    async def admits(self, pod: Manifest) -> bool:
        """Whether the API server would create the pod. Creates nothing."""
        try:
            with _translated():
                await self._client.create(_POD(pod), dry_run=True)
        except (TemporaryFailure, TokenRejected):
            raise
        except RequestFailed:
            return False
        return True

    async def rules(self, namespace: str) -> tuple[list[Manifest], bool]:
        """Returns the rules that apply to this client in a namespace, and whether an authorizer could not list its rules."""
        with _translated():
            review = await self._client.create(_RULES(spec={"namespace": namespace}))
        return list(review["status"]["resourceRules"] or ()), bool(review["status"].get("incomplete"))

    async def csi_drivers(self) -> list[Manifest] | None:
        """Returns the cluster's CSIDriver objects, or None if this client may not list them."""
        try:
            with _translated():
                return [dict(driver) async for driver in self._client.list(_CSI_DRIVER)]
        except (TemporaryFailure, TokenRejected):
            raise
        except RequestFailed:
            return None

    async def output(self, name: str, container: str) -> str:
        """Returns the last lines of a container's log."""
        with _translated():
            return "".join(
                [line async for line in self._client.log(name, container=container, tail_lines=10)]
            )

    async def create_secret(self, secret: Manifest) -> None:
        """Creates the Secret, unless it exists."""
        with _translated(existing_ok=True):
            await self._client.create(_SECRET(secret))

    async def config_map(self, name: str) -> Manifest:
        with _translated():
            return dict(await self._client.get(_CONFIG_MAP, name))

    async def get(self, name: str) -> Manifest | None:
        """Returns the pod, or None if it does not exist."""
        with _translated(missing_ok=True):
            return dict(await self._client.get(_POD, name))
        return None

    async def labeled(self, labels: Mapping[str, str]) -> list[Manifest]:
        """Returns the pods that have all these labels."""
        with _translated():
            return [dict(pod) async for pod in self._client.list(_POD, labels={**labels})]

    async def changes(self, labels: Mapping[str, str]) -> AsyncIterator[Manifest]:
        """Yields the pods that have all these labels, and each of them again whenever it changes."""
        with _translated():
            async for _, pod in self._client.watch(_POD, labels={**labels}):
                yield dict(pod)

    async def warnings(self, name: str) -> list[str]:
        """Returns the pod's warning events, such as a volume that cannot be mounted."""
        with _translated():
            events = self._client.list(_EVENT, fields={"involvedObject.name": name, "type": "Warning"})
            return [f"{event.get('reason')}: {event.get('message')}" async for event in events]

    async def delete(self, name: str) -> None:
        """Deletes the pod, if it exists, without waiting for its node. Kubernetes then deletes the objects that the pod owns."""
        with _translated(missing_ok=True):
            await self._client.delete(_POD, name, grace_period=0)

    async def aclose(self) -> None:
        await self._client.close()


@contextlib.contextmanager
def _translated(*, missing_ok: bool = False, existing_ok: bool = False) -> Iterator[None]:
    try:
        yield
    except ApiError as error:
        # A proxy in front of the API server may respond with JSON that is not a Status.
        code = error.status.code or error.response.status_code
        if (missing_ok and code == 404) or (existing_ok and error.status.reason == "AlreadyExists"):
            return
        message = error.status.message or f"HTTP status {code}"
        if code in (408, 409, 429) or code >= 500:  # 409: concurrent requests have updated a ResourceQuota
            wait = error.response.headers.get("Retry-After", "") if error.response else ""
            raise TemporaryFailure(message, float(wait) if wait.isdecimal() else 0.0) from error
        raise (TokenRejected if code == 401 else RequestFailed)(message) from error
    except (HTTPError, ConfigError, OSError) as error:
        failure = RequestFailed if isinstance(error, ConfigError) else TemporaryFailure
        raise failure(f"the Kubernetes API server is unavailable ({error!r})") from error

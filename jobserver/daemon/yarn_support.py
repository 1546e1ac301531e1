"""Builds a server's YARN components from its settings and Hadoop's configuration."""

from __future__ import annotations

import contextlib
import getpass
import os
from collections.abc import Callable
from functools import cache, partial

from checkpoint.stores.kerberos import Login
from ha.events import WorkFailed
from ha.phases import Phase
from jobserver.daemon import from_settings
from jobserver.daemon.assembly import Core
from jobserver.daemon.kerberos import keytab_of
from jobserver.launch.link import OpenLinks
from jobserver.model import ContextRecord, tls
from jobserver.model.contexts.launch_spec import LaunchSpec
from jobserver.model.errors import JobServerError, OwnerUnavailable
from jobserver.settings import Settings
from jobserver.yarn import hadoop_conf
from jobserver.yarn.applications import cluster_tag, server_tag
from jobserver.yarn.monitor import Monitor, Surroundings
from jobserver.yarn.resource_manager import ResourceManager
from jobserver.yarn.starts import Starts


def may_use_yarn() -> bool:
    """Whether a Hadoop configuration directory is set. Without one, Spark refuses to run on YARN."""
    return bool(hadoop_conf.folders(os.environ))


def yarn_starts(settings: Settings, cluster_id: Callable[[], str | None]) -> Starts | None:
    """Returns the tracker of starting drivers, or None without YARN. `cluster_id()` is None until the server joins ZooKeeper."""

    def tag() -> str | None:
        known = cluster_id()
        return None if known is None else cluster_tag(settings.cluster.name, known)

    return Starts(tag, server_tag(settings.server.id)) if may_use_yarn() else None


def yarn_monitor(settings: Settings, starts: Starts, core: Core, links: OpenLinks) -> Monitor:
    """Builds the YARN monitor. Pass the same `starts` object as to the server's driver launcher."""
    # `lost_after` seconds after its server fails, a driver has either exited or has a new owner that the database records.
    lost_after = settings.driver.orphan_timeout + settings.ha.takeover_timeout
    ports, folder = core.ports, from_settings.drivers_folder(settings)
    needs, abandon = partial(_needed_spec, settings, core), partial(_abandon_start, core)
    around = Surroundings(
        ports.coordination, ports.store, ports.peers, folder, needs, abandon, links.driver_ids, lost_after
    )
    return Monitor(_resource_manager(settings), starts, around)


def _resource_manager(settings: Settings) -> ResourceManager:
    """Builds the ResourceManager client, which uses the same identity and certificate authority as WebHDFS."""

    @cache
    def login() -> Login:
        return Login(keytab_of(settings.kerberos))

    authority = settings.webhdfs.tls_ca or os.environ.get("REQUESTS_CA_BUNDLE")
    return ResourceManager(
        partial(hadoop_conf.resource_managers, os.environ, settings.driver.spark_conf),
        from_settings.yarn_user(settings) or getpass.getuser(),
        lambda host: login().begin(host).token,
        cache(lambda: tls.connecting(authority)),
    )


def _needed_spec(settings: Settings, core: Core, context: ContextRecord) -> LaunchSpec | None:
    try:
        return from_settings.spec_of(settings, context) if core.registry.takes_over(context.id) else None
    except JobServerError:  # the context has invalid settings, which an older release accepted
        return None


def _abandon_start(core: Core, context_id: str) -> None:
    """Aborts the takeover of a context that was deleted while its driver was starting. The next takeover completes the delete."""
    with contextlib.suppress(OwnerUnavailable):
        controller = core.registry.owned_controller(context_id)
        if controller.phase is Phase.STARTING:
            controller.post(WorkFailed("the context was deleted while its driver was starting on YARN"))

"""Builds the server components that own contexts and run jobs. This module opens no sockets or files, and reads no clock.

All I/O goes through `Ports`. `wiring` passes real adapters and the simulation passes fake ones, so both run the same components.
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Mapping
from dataclasses import dataclass, field, replace
from functools import partial

from checkpoint.copies import last_backup
from checkpoint.domains import Stores, UnknownDomain
from checkpoint.encryption import DataKeys
from checkpoint.files import FileStore
from checkpoint.keys import Secret
from ha.coordination import Coordination, ServerInfo
from ha.deaths import CrashDetectorFactory, LocalCrashDetector
from jobserver.daemon import from_settings
from jobserver.daemon.default_cores import DefaultCores
from jobserver.daemon.encryption import certificate_expiry_warnings
from jobserver.daemon.memory_support import memory_budget
from jobserver.daemon.session_rounds import SessionMaintenance
from jobserver.daemon.timeline import TimelineWriter
from jobserver.kubernetes.pod_spec import PodSettings
from jobserver.launch.launcher import Launcher
from jobserver.launch.link import Connect, DriverLink
from jobserver.launch.packages import PackageCache, Resolve, no_jars
from jobserver.model import ContextRecord, DriverRecord, JobRecord
from jobserver.model.contexts.launch_spec import LaunchSpec, heap_bytes
from jobserver.model.contexts.setting_rules import SettingRules
from jobserver.model.errors import ContextInitFailed
from jobserver.model.ids import new_id
from jobserver.model.sessions import Dialect, Session
from jobserver.owner.activity import Activity
from jobserver.owner.driver_keys import DriverKeys
from jobserver.owner.fail_points import Reach, nowhere
from jobserver.owner.memory_holders import holders
from jobserver.owner.parts import ControllerParts, ControllerTimes, Run, TakeoverParts, new_token
from jobserver.owner.peer_handlers import PeerHandlers
from jobserver.owner.registry import ContextRegistry
from jobserver.peers.requests import Peers
from jobserver.protocols.livy.sessions import Livy
from jobserver.replicas.directory import ReplicaDirectory
from jobserver.replicas.queries import ReplicaQueries
from jobserver.replicas.query import QueryParts
from jobserver.service.access import Access
from jobserver.service.addresses import Fetch, refuse
from jobserver.service.binaries import Binaries
from jobserver.service.contexts import Contexts
from jobserver.service.credentials import Credentials
from jobserver.service.diagnostics import Diagnostics
from jobserver.service.domains.data_files import DomainData
from jobserver.service.domains.moves import DomainMoves
from jobserver.service.domains.team_domains import Domains
from jobserver.service.drain import Drainer, Rebalancer
from jobserver.service.drills import Scorecards
from jobserver.service.endpoints import Endpoints
from jobserver.service.health.checks import HealthMonitor, WriteProbe
from jobserver.service.health.domains import DomainHealth
from jobserver.service.health.monitoring import Monitoring, Sources
from jobserver.service.jobs import Jobs
from jobserver.service.kept_checkpoints import KeptCheckpoints
from jobserver.service.loads import Loads
from jobserver.service.moves import Switchover
from jobserver.service.objects import Objects
from jobserver.service.open_tables.tables import OpenTables
from jobserver.service.outages.database_monitor import DatabaseMonitor
from jobserver.service.outages.query_caches import ConnectionCache
from jobserver.service.outages.unrecorded import OutageQueries
from jobserver.service.owners import Owners
from jobserver.service.ownership_cache import OwnershipCache
from jobserver.service.reconfiguration import Reconfiguration
from jobserver.service.saved import Saved
from jobserver.service.schedules import Schedules
from jobserver.service.secret_rotation import SecretRotation
from jobserver.service.service import Service
from jobserver.service.sessions import Sessions
from jobserver.service.streams import Streams
from jobserver.service.tokens import Tokens
from jobserver.service.watching import JobWatch
from jobserver.settings import Settings
from jobserver.settings.cluster_secret import file_problem
from jobserver.standby.announcer import Announcer
from jobserver.standby.given_drivers import PeerStandbys
from jobserver.standby.hot import HotStandbys, StandbySettings
from jobserver.standby.memory import CountingLauncher
from jobserver.standby.memory_ledger import Ledger
from jobserver.standby.pool import DriverPool
from jobserver.standby.readiness import Readiness
from jobserver.standby.start_lock import StartLock, no_lock
from jobserver.standby.starter import DriverStarter
from jobserver.standby.warm_placement import mode_of
from jobserver.standby.witnesses import DriverSilenceMonitor
from jobserver.store.metadata import Metadata


@dataclass(frozen=True, slots=True)
class Ports:
    """A server's external dependencies: other servers, the database, the checkpoint store, drivers, IDs and crash detection."""

    me: ServerInfo
    coordination: Coordination
    peers: Peers
    store: Metadata
    files: FileStore
    launcher: Launcher
    connect: Connect = DriverLink.connect
    run: Run = asyncio.to_thread
    start_lock: StartLock = no_lock
    resolve_packages: Resolve = no_jars
    memory_ledger: Ledger | None = None
    memory_limit: int = 0
    """The memory of the machine or container, in bytes."""
    fetch: Fetch = refuse
    watch_deaths: CrashDetectorFactory = LocalCrashDetector
    new_id: Callable[[], str] = new_id
    new_token: Callable[[], str] = new_token
    reached: Reach = nowhere
    trouble: Callable[[], Mapping[str, int]] = dict
    """Returns how many errors of each kind this server has received from the checkpoint store."""
    pod_settings: PodSettings | None = None
    """None if drivers are child processes of their servers."""
    pod_zone: Callable[[DriverRecord], str | None] = lambda driver: None
    """Returns the zone of a driver's own pod, if it has one and the zone is known."""
    domain_files: Mapping[str, FileStore] = field(default_factory=dict)
    """The store of each isolation domain."""


@dataclass(frozen=True, slots=True)
class Core:
    """The components that `assemble` builds."""

    ports: Ports
    registry: ContextRegistry
    peer_handlers: PeerHandlers
    owners: Owners
    pool: DriverPool
    standbys: HotStandbys
    service: Service
    livy: Livy
    kept: KeptCheckpoints
    announcer: Announcer
    drainer: Drainer
    rebalancer: Rebalancer | None
    silent_drivers: DriverSilenceMonitor
    writes: WriteProbe
    domain_health: DomainHealth
    timeline: TimelineWriter
    session_rounds: SessionMaintenance


def assemble(settings: Settings, secret: Secret, ports: Ports) -> Core:
    """Builds the components of a server without starting them. Call it on the event loop."""
    ports.store.limits.default_heap = heap_bytes(from_settings.spec(settings, {}).driver_memory)
    stores = Stores(ports.files, secret, ports.domain_files)
    domains = Domains(stores, settings.isolation.domain_of, ports.store, ports.coordination)
    registry = ContextRegistry(
        ports.me,
        ports.coordination,
        ports.store,
        claim_stagger=settings.ha.claim_stagger,
        watch_deaths=ports.watch_deaths,
    )
    packages = PackageCache(ports.resolve_packages)
    budget = memory_budget(
        settings, ports.me, ports.memory_ledger, ports.memory_limit, ports.launcher.runs_here
    )
    launcher = CountingLauncher(ports.launcher, budget)
    cores = DefaultCores(settings, ports.pod_settings)
    pool = DriverPool(
        DriverStarter(launcher, ports.start_lock, ports.connect, settings.driver.start_timeout, packages),
        cores.spec({}, ports.me),
        0 if settings.isolation.domains else from_settings.pool_size(settings),
        settings.driver.warm_configurations if from_settings.pool_size(settings) else 0,
        budget,
        cores.domain_pools(ports.me),
    )
    standbys = _standbys(settings, secret, ports, pool)
    silent_drivers = DriverSilenceMonitor(ports.store, ports.connect, lambda: standbys.hot)
    timeline = TimelineWriter(ports.me, ports.coordination, ports.store)
    activity = Activity(settings.server.metrics_contexts, access_log=settings.server.access_log)
    registry.use(
        ControllerParts(
            me=ports.me,
            coordination=ports.coordination,
            takeover=replace(
                _takeover(settings, stores, ports, pool, standbys, silent_drivers, activity),
                find_table=lambda *request: registry.find_table(*request),
            ),
            peers=ports.peers,
            times=_times(settings),
            sleepers=registry.sleepers,
            queries=registry.queries,
            url_of=registry.url_of,
            ended=registry.ended,
            to_timeline=timeline.add,
        )
    )
    budget.holders = partial(holders, registry, standbys, pool, settings.memory.min_idle)
    standbys.taking_over = registry.takes_over
    writes = WriteProbe(ports.files, ports.me.id, server_dir=settings.server.dir)
    domain_health: DomainHealth = DomainHealth(
        ports.me.id,
        ports.store,
        domains,
        lambda: kept.stuck_domains if ports.coordination.leader == ports.me.id else (),
    )
    kept: KeptCheckpoints = KeptCheckpoints(
        ports.store,
        ports.files,
        secret,
        ports.run,
        lambda domain: (writes if domain is None else domain_health.probes[domain]).store_full,
        ports.domain_files,
    )
    peer_handlers = PeerHandlers(ports.me, registry, ports.store, standbys, pool)
    peer_handlers.keys = DriverKeys(
        secret, registry, standbys, partial(file_problem, settings.cluster.secret_file, secret)
    )
    owners = Owners(ports.me, registry, peer_handlers, ports.peers)
    service = _service(settings, domains, ports, registry, owners, pool, kept, writes, activity)
    service.health_monitor.domain_warnings = domain_health.warnings
    for probe in domain_health.probes.values():
        probe.failures = writes.failures
    peer_handlers.check_database = service.database.report
    service.database.on_write = peer_handlers.end_waiting_queries
    livy_settings = from_settings.livy_settings(settings, partial(cores.spec, server=ports.me))
    livy = Livy(ports.store, service.sessions, service.jobs, service.watch, livy_settings, ports.new_id)
    announcer = Announcer(ports.me, ports.coordination, pool, standbys)
    registry.sleepers.announce = announcer.awake
    peer_handlers.drains = drainer = Drainer(
        ports.me,
        ports.coordination,
        registry,
        pool,
        ports.store,
        service.switchover,
        ports.launcher.runs_here,
        announcer.drain,
    )
    return Core(
        ports=ports,
        registry=registry,
        peer_handlers=peer_handlers,
        owners=owners,
        pool=pool,
        standbys=standbys,
        service=service,
        livy=livy,
        kept=kept,
        announcer=announcer,
        drainer=drainer,
        rebalancer=_rebalancer(settings, ports, service.switchover),
        silent_drivers=silent_drivers,
        writes=writes,
        domain_health=domain_health,
        timeline=timeline,
        session_rounds=SessionMaintenance(
            ports.store, service.sessions, lambda: ports.coordination.leader == ports.me.id
        ),
    )


def _service(
    settings: Settings,
    domains: Domains,
    ports: Ports,
    registry: ContextRegistry,
    owners: Owners,
    pool: DriverPool,
    kept: KeptCheckpoints,
    writes: WriteProbe,
    activity: Activity,
) -> Service:
    me, store, files, coordination = ports.me.id, ports.store, ports.files, ports.coordination
    stores, secret = domains.stores, domains.stores.secret
    binaries = Binaries(store, files, ports.fetch)
    contexts = _contexts(settings, ports, registry, owners, binaries, kept, pool, domains)
    switchover = Switchover(
        store, registry, coordination, owners, ready_timeout=settings.driver.start_timeout
    )
    jobs = _jobs(settings, domains, ports, owners, contexts, binaries)

    def max_jobs(context: ContextRecord) -> int:
        return from_settings.jobs_settings(settings, context).max_jobs

    replicas = ReplicaDirectory(store, coordination, owners, ports.connect, max_jobs)
    replicas.is_store_slow, replicas.test_store = lambda: writes.is_slow, writes.hurry

    def answered(job: JobRecord) -> None:
        registry.queries.add(job.engine)
        activity.job_ended(job)

    jobs.replicas = ReplicaQueries(replicas, QueryParts(store, jobs, answered))
    contexts.readiness.replicas = replicas.status
    watch = JobWatch(store, stores, owners, replicas)
    timeouts = from_settings.idle_timeouts(settings)
    database = DatabaseMonitor(me, store, coordination, owners)
    connections, saved = ConnectionCache(database, store.sessions), Saved(store, jobs.credentials, database)
    ownership = OwnershipCache(store.ownership, database, settings.access.outage_cache_ttl, domains.of_team)
    outage_queries = OutageQueries(
        store,
        coordination,
        owners,
        jobs.credentials,
        jobs.unrecorded,
        caches=(connections, saved.queries, saved.configs),
        queue_limit=_queue_limit(settings),
        new_id=ports.new_id,
        job_ended=answered,
        can_take_over=lambda: database.is_lost and bool(database.writable_on),
    )
    sessions = Sessions(
        store,
        files,
        contexts,
        jobs,
        most=settings.api.max_sessions,
        timeouts=timeouts,
        new_id=ports.new_id,
        run=ports.run,
        connections=connections,
    )
    endpoints = Endpoints(store, owners, jobs, ports.connect, max_wait=settings.ha.takeover_timeout)

    async def close_jdbc(session: Session) -> None:
        replicas.close_jdbc(session)
        await endpoints.close_jdbc(session)

    sessions.on_end(Dialect.JDBC, close_jdbc)
    data = DomainData(stores, domains.of_team, store.now)
    health_monitor = HealthMonitor(
        me,
        store,
        coordination,
        files,
        registry,
        pool,
        writes,
        ports.trouble,
        lambda: (
            certificate_expiry_warnings(settings, store.now())
            + replicas.warnings(me)
            + jobs.unrecorded.warnings()
        ),
        ports.domain_files,
    )
    fits_pool = partial(_fits_pool, DefaultCores(settings, ports.pod_settings))
    sources = Sources(
        me,
        store,
        coordination,
        registry,
        owners,
        health_monitor,
        ports.trouble,
        settings.ha.standby,
        fits_pool,
        partial(last_backup.began_at, files),
        partial(replicas.status_on, me),
    )
    objects = Objects(store, owners, max_wait=settings.contexts.sync_timeout)
    return Service(
        access=Access(store, data, ports.new_id, settings.contexts.predefined, ownership),
        domains=domains,
        jobs=jobs,
        watch=watch,
        contexts=contexts,
        objects=objects,
        open_tables=OpenTables(store, stores, objects),
        streams=Streams(store, owners, timeout=settings.contexts.sync_timeout),
        endpoints=endpoints,
        diagnostics=Diagnostics(store, stores, owners, ports.connect),
        binaries=binaries,
        data=data,
        loads=Loads(store, domains, jobs, ports.new_id),
        scorecards=Scorecards(files),
        saved=saved,
        schedules=Schedules(store, ports.new_id),
        sessions=sessions,
        tokens=Tokens(files, secret, store.now),
        rotation=SecretRotation(secret, me, store, stores, coordination, owners),
        switchover=switchover,
        reconfiguration=Reconfiguration(store, contexts, owners, settings.driver.start_timeout, max_jobs),
        domain_moves=DomainMoves(store, domains, data, owners, ports.run, settings.driver.start_timeout),
        health_monitor=health_monitor,
        monitoring=Monitoring(activity, sources),
        coordination=coordination,
        database=database,
        outage_queries=outage_queries,
        store=store,
    )


def _rebalancer(settings: Settings, ports: Ports, switchover: Switchover) -> Rebalancer | None:
    if not settings.ha.rebalance:
        return None
    return Rebalancer(ports.coordination, ports.store, switchover, settings.contexts.move_grace)


def _standbys(settings: Settings, secret: Secret, ports: Ports, pool: DriverPool) -> HotStandbys:
    return HotStandbys(
        ports.me.id,
        ports.coordination,
        ports.store,
        pool,
        partial(_spec_here, settings),
        StandbySettings(
            mode=settings.ha.standby,
            bind_timeout=settings.driver.start_timeout,
            checkpoint_root=from_settings.checkpoint_root(settings),
            cluster=settings.cluster.name,
            secret=secret,
        ),
        ports.launcher.runs_here,
        ports.pod_zone,
    )


def _takeover(
    settings: Settings,
    stores: Stores,
    ports: Ports,
    pool: DriverPool,
    standbys: HotStandbys,
    silent_drivers: DriverSilenceMonitor,
    activity: Activity,
) -> TakeoverParts:
    given = PeerStandbys(ports.me.id, ports.coordination, ports.peers, standbys, ports.connect)
    return TakeoverParts(
        store=ports.store,
        stores=stores,
        pool=pool,
        launcher=ports.launcher,
        spec_of=partial(_spec_here, settings),
        jobs_of=lambda context: from_settings.jobs_settings(settings, context),
        sleep_of=lambda context: from_settings.sleep_of(settings, context),
        checkpoint_root=from_settings.checkpoint_root(settings),
        cluster=settings.cluster.name,
        adopt_timeout=settings.driver.adopt_timeout,
        activate_timeout=settings.driver.start_timeout,
        connect=ports.connect,
        run=ports.run,
        new_token=ports.new_token,
        given=given,
        silence=silent_drivers.silence,
        reached=ports.reached,
        standby_of=lambda context: mode_of(context, settings.ha.standby),
        servers=lambda: ports.coordination.servers,
        memory_timeout=settings.memory.wait_timeout,
        activity=activity,
        of_team=settings.isolation.domain_of,
    )


def _spec_here(settings: Settings, context: ContextRecord) -> LaunchSpec:
    """The spec with which this server starts the context's drivers. Raises ContextInitFailed if it lacks the domain."""
    if context.domain is not None and context.domain not in settings.isolation.domains:
        raise ContextInitFailed(str(UnknownDomain(context.domain)))
    return from_settings.spec_of(settings, context)


def _fits_pool(cores: DefaultCores, context: ContextRecord, server: ServerInfo) -> bool:
    """Whether the context can fail over to a default warm driver of `server`. Assumes identical settings on all servers.

    With isolation, a server's count of warm drivers does not say whose they are, so it names their contexts (`warm_for`).
    """
    settings = cores.settings
    if settings.isolation.domains or mode_of(context, settings.ha.standby) == "cold":
        return False
    return from_settings.spec_of(settings, context) == cores.spec({}, server)


def _times(settings: Settings) -> ControllerTimes:
    return ControllerTimes(
        incumbent_grace=settings.ha.incumbent_grace,
        takeover_timeout=settings.ha.takeover_timeout,
        driver_timeout=settings.driver.driver_timeout,
        stop_timeout=settings.contexts.deletion_timeout,
        replace_when_stuck=settings.contexts.replace_when_stuck,
    )


def _contexts(
    settings: Settings,
    ports: Ports,
    registry: ContextRegistry,
    owners: Owners,
    binaries: Binaries,
    kept: KeptCheckpoints,
    pool: DriverPool,
    domains: Domains,
) -> Contexts:
    cores = DefaultCores(settings, ports.pod_settings)
    return Contexts(
        ports.store,
        registry,
        ports.coordination,
        owners,
        defaults=settings.contexts.defaults,
        predefined=settings.contexts.predefined,
        creation_timeout=settings.contexts.creation_timeout,
        deletion_timeout=settings.contexts.deletion_timeout,
        check=lambda chosen: from_settings.check_context(settings, chosen),
        check_code=binaries.check_context,
        rules=_rules(settings),
        readiness=Readiness(
            ports.coordination,
            ports.peers,
            partial(_fits_pool, cores),
            lambda context: (
                pool.budget.need_of(context) if mode_of(context, settings.ha.standby) == "hot" else 0
            ),
        ),
        kept=kept,
        domains=domains,
        need_of=pool.budget.need_of,
        sized=lambda context, server: cores.sized(context, server or ports.me),
        new_id=ports.new_id,
    )


def _rules(settings: Settings) -> SettingRules:
    return SettingRules(settings.access.forbidden_settings, settings.access.max_settings)


def _queue_limit(settings: Settings) -> int:
    return settings.contexts.queue_limit + settings.contexts.max_jobs


def _jobs(
    settings: Settings, domains: Domains, ports: Ports, owners: Owners, contexts: Contexts, binaries: Binaries
) -> Jobs:
    return Jobs(
        ports.store,
        binaries,
        owners,
        queue_limit=_queue_limit(settings),
        new_adhoc_context=partial(contexts.insert, adhoc=True),
        start_context=contexts.start_in_background,
        rules=_rules(settings),
        credentials=Credentials(DataKeys(ports.files, domains.stores.secret), ports.run, domains),
        new_id=ports.new_id,
    )

"""The team's tables and its changes to them. Statements have the default options, and are repeated only as the manual advises."""

from __future__ import annotations

import itertools
import threading
import time
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager
from datetime import timedelta
from functools import partial
from random import Random

from jobserver.client import Credentials, EndedJob, JobClient, Work
from jobserver.drills.checker import judged
from jobserver.model.drills import CONTEXT, Check
from jobserver.model.errors import TimedOut, Unavailable
from tests.isolation.cluster import MEMBERS, PASSWORD
from tests.soak.samples import STEADY_TEAM
from tests.soak.site import PATIENCE, Site
from tests.soak.story import oracle, readers
from tests.soak.story.visitors import DAYS, PATHS, RETAINED_DAYS, SITE, Visitors

REQUESTS = """create or refresh streaming table requests partitioned by (day)
    tblproperties ('retention' = '{days}d', 'retention.column' = 'day') as
    select bigint(q['n']) as n, remote_user as visitor, path, user_agent as agent, date(q['day']) as day,
      bigint(q['amount']) as amount, time {more}
    from (select *, str_to_map(query, '&', '=') as q from stream read_files('file://{logs}', format => 'access_log'))"""
VIEWS = (
    """create materialized view daily tblproperties ('retention' = 'forever') as
    select day, path, count(*) as hits, sum(n) as numbers, sum(amount) as amount, count(distinct visitor) as visitors
    from requests group by all""",
    """create materialized view by_team as
    select team, day, count(*) as hits, sum(amount) as amount from requests join pages using (path) group by all""",
)
MERGE = """merge into pages using (select replace('{path}', '~', chr(39)) as path, 'team{team}' as team) as new
    on pages.path = new.path
    when matched then update set team = new.team, revision = pages.revision + 1
    when not matched then insert (path, team, revision) values (new.path, new.team, 1)"""
"""A repeated statement would show in `revision`. DuckDB and Spark escape an apostrophe differently, so `~` stands for it."""
HISTORY_REMAINS = "the table daily__history keeps the contribution of expired rows"
"""The only reason that `VACUUM requests` may give. The history is erased by its own statements."""
CONSTRAINT = "refund_is_not_negative"
ACCELERATOR_DISK = 4 * 2**20
SLOW = 30.0
"""A statement that takes more seconds is printed, which helps to explain a timeout."""
ROUTINE, DBT_EVERY = 40.0, 3
"""Seconds between two rounds of routine work, and the number of rounds between two runs of dbt."""


class Team:
    """Works through `server`, which stays alive. `changes` holds the acknowledged statements, which DuckDB repeats.

    A change of `requests` names only rows that have arrived, so its effect does not depend on the stream's progress.
    """

    def __init__(self, site: Site, server: str, visitors: Visitors, random: Random) -> None:
        self._visitors, self._random = visitors, random
        self.changes: list[str] = []
        self._events = itertools.chain(
            [self._add_columns], itertools.cycle([self._erase_user, self._correct_day, self._drop_table])
        )
        self._happened: list[str] = []
        self._working, self._builds = threading.Lock(), 0
        self._errors: list[str] = []
        self._has_stopped, self._oldest = threading.Event(), visitors.today - timedelta(RETAINED_DAYS)
        self._stored, self._marts = 0, {}
        self.erased: list[str] = []
        self.arrivals: dict[int, float] = {}
        """The monotonic times at which the team has seen probes in the table, by request number."""
        self.connect(site, server)

    def connect(self, site: Site, server: str) -> None:
        self._site, self._server, self._until = site, server, partial(site.client().until, pause=2.0)
        self._client = self._login(readers.USER)

    def _login(self, user: str) -> JobClient:
        site, login = self._site, Credentials(user, PASSWORD)
        return JobClient(list(map(site.url, site.servers)), patience=PATIENCE, credentials=login, ca=site.ca)

    def create_tables(self) -> None:
        self._visitors.fill_earlier_days()
        self._define_requests()
        self._change("create table pages (path string, team string, revision int)")
        self._change("insert into pages values " + ", ".join(f"('{path}', 'team0', 1)" for path in PATHS[:3]))
        self._change(
            f"create table refunds (id int, amount int, constraint {CONSTRAINT} check (amount >= 0))"
        )
        for view in VIEWS:
            self._sql(view)
        self._catch_up()
        readers.dbt_build(self._site, self._server)  # its CREATE SCHEMA would not survive a driver failure

    def work(self, stopped: Callable[[float], bool]) -> None:
        """Rotates the log, changes the small tables and runs dbt, until `stopped` returns true."""
        try:
            for turn in itertools.takewhile(lambda _: not stopped(ROUTINE), itertools.count()):
                with ThreadPoolExecutor(1) as pool:
                    traffic = pool.submit(self._visitors.burst)
                    self._visitors.server.rotate()
                    traffic.result()
                self._maintain()
                if turn % DBT_EVERY == 0:
                    with self._reporting(RuntimeError):
                        self._build()
        finally:
            self._has_stopped.set()

    def finish(self) -> None:
        """Waits for the last statement and a complete dbt build, and notes what a later backup must contain."""
        self._has_stopped.wait()
        self._catch_up()
        if not self._marts:  # a fault has interrupted the last build
            self._build()
        [[self._stored]] = self._sql(f"select count(*) from requests where day >= '{self._oldest}'")

    def _build(self) -> None:
        """A build would repair a lost write of the previous one, so the tables are compared first."""
        self._errors += self._changed_marts()
        self._marts = {}
        readers.dbt_build(self._site, self._server)
        self._builds += 1
        self._marts = {
            name: self._sql(f"table {name}") for name in oracle.TABLES if name.startswith("marts.")
        }

    def _changed_marts(self) -> list[str]:
        return [
            f"{name} has changed since dbt built it"
            for name, rows in self._marts.items()
            if sorted(self._sql(f"table {name}")) != sorted(rows)
        ]

    @contextmanager
    def _reporting(self, kind: type[Exception]) -> Iterator[None]:
        """The error fails the test at its end. It does not affect the expected tables, so the run continues."""
        begun = time.monotonic()
        try:
            yield
        except kind as error:
            print(f"{time.strftime('%X')} {error}", flush=True)
            if kind is TimedOut or not self._site.kills.excuse(str(error), begun, time.monotonic()):
                self._errors.append(str(error))

    def _maintain(self) -> None:
        path, team = self._random.choice(PATHS).replace("'", "~"), self._random.randrange(3)
        with self._working:
            self._change(MERGE.format(path=path, team=team))
            self._change(f"insert into refunds values ({len(self.changes)}, {self._random.randrange(100)})")
            self._insert_bad_refund()

    def _insert_bad_refund(self) -> None:
        """Its valid row must not be stored either, which the comparison of the table shows."""
        job = self._ended("insert into refunds values (-1, 1), (-2, -1)")
        assert job.status == "ERROR", "a negative refund was accepted"
        assert CONSTRAINT in job.error["message"], job.error

    # Events

    @contextmanager
    def next_event(self) -> Iterator[Callable[[], None]]:
        """Prepares an event, and yields a function that starts its statements and a MERGE. Waits for them after the block."""
        event, started = next(self._events), []
        tasks = event(), self._maintain
        with ThreadPoolExecutor(len(tasks)) as pool:
            yield lambda: started.extend(map(pool.submit, tasks))
            for future in started or list(map(pool.submit, tasks)):
                future.result()
        self._happened.append(event.__name__.strip("_").replace("_", " "))
        print(f"{time.strftime('%X')} {self._happened[-1]}", flush=True)

    def _add_columns(self) -> Callable[[], None]:
        def add() -> None:
            self._define_requests(", q['campaign'] as campaign")
            self._visitors.campaigns += ["spring", "newsletter"]
            with self._working:
                self._change("alter table pages add column public boolean default true")
                self._change("update pages set path = path")  # other engines need the column in every file

        return add

    def _erase_user(self) -> Callable[[], None]:
        user = self._visitors.close_account()
        self._catch_up()

        def erase() -> None:
            self._change(f"delete from requests where visitor = '{user}'")
            self._sql(f"delete from daily__history where visitor = '{user}'")
            for table in ("requests", "daily__history"):
                with self._reporting(TimedOut):
                    self._until(f"the erasure of {table}", partial(self._vacuum, table))
            self.erased.append(user)

        return erase

    def _vacuum(self, table: str) -> bool:
        """As the manual says, the caller repeats it until a backup or a reader has ended, and after a failover."""
        job = self._ended(f"vacuum {table}")
        if job.status != "FINISHED":
            assert job.error["errorClass"] == "jobserver.DriverDied", job.error
            raise Unavailable(job.error["message"])
        [[_, erased, reason]] = job.value["rows"]
        if not erased and reason != HISTORY_REMAINS:
            raise Unavailable(reason)
        return True

    def _correct_day(self) -> Callable[[], None]:
        day, arrived = self._visitors.today - timedelta(self._random.randrange(DAYS)), self._catch_up()
        return partial(
            self._change, f"update requests set amount = amount + 7 where day = '{day}' and n < {arrived}"
        )

    def _drop_table(self) -> Callable[[], None]:
        def drop() -> None:
            with self._working:
                self._sql("drop table refunds")
                assert not self._sql("show tables like 'refunds'")
                self._sql("undrop table refunds")

        return drop

    # Checks

    def check_events(self) -> Check:
        counts = {event: self._happened.count(event) for event in self._happened}
        seen = f"{len(self._visitors.visits)} requests, {len(self.changes)} changes, {self._builds} dbt builds, {counts}"
        return judged(
            "story", seen, self._errors, unknown=[f"not every event has happened: {seen}"] * (len(counts) < 4)
        )

    def check_restored(self, stored: int) -> Iterator[Check]:
        """Checks what the stream and dbt would otherwise repair. The backup's manifest has `stored` rows of `requests`."""
        seen = f"the backup has {stored} requests, and the team had seen {self._stored}"
        yield judged("contents", seen, [seen] * (stored < self._stored))
        yield from self.check_tables()

    def check_replica(self) -> Iterator[Check]:
        """Compares the replica's copies, which have followed the changes one by one. Call it after `check_tables`."""
        for name, rows in self._expected().items():
            job = self._until(f"the replica to read {name}", partial(self._on_replica, name))
            yield oracle.compare(f"replica's table {name}", job.value["rows"], rows)

    def _on_replica(self, name: str) -> EndedJob | None:
        job = self._job(f"select * from {name}", limit="all", reuse="false")
        return job if job.replica else None

    def _expected(self) -> dict[str, oracle.Rows]:
        return oracle.expected(self._visitors.visits, self.changes, self._oldest)

    def check_tables(self) -> Iterator[Check]:
        """Waits for the stream and the expiry of rows, runs dbt, and compares every table. The visitors must have stopped."""
        self._catch_up()
        self._until(
            "rows to expire",
            lambda: not self._sql(f"select n from requests where day < '{self._oldest}' limit 1"),
        )
        failed, unknown = self._changed_marts(), ["no build has succeeded"] * (not self._marts)
        yield judged("dbt's tables", "they are as the last build left them", failed, unknown)
        readers.dbt_build(self._site, self._server)
        self._insert_bad_refund()
        yield from self._check_readers(self._expected())
        yield self._check_acceleration()
        shown = self._job("show streaming tables").value
        stream = dict(zip((one["name"] for one in shown["schema"]), *shown["rows"], strict=True))
        columns = ("error", "lost", "ambiguous", "malformed", "problems")
        problems = [str(stream)] * any(stream[key] for key in columns)
        yield judged("log files", "the stream has reported no problem", problems)

    def _check_readers(self, expected: dict[str, oracle.Rows]) -> Iterator[Check]:
        """Outside readers take leases, which would delay an erasure, so they come last."""
        full = {name: name if "." in name else f"default.{name}" for name in expected}
        found = {
            "over REST": {name: self._sql(f"table {name}", limit="all") for name in full.values()},
            "over JDBC": readers.tables_over_jdbc(self._site, self._server, full.values()),
            "in DuckDB": readers.tables_in_duckdb(self._site, self._server, full.values()),
        }
        for how, tables in found.items():
            for name, rows in expected.items():
                yield oracle.compare(f"table {name} {how}", tables[full[name]], rows)
        yield oracle.compare("join in another context", self._join_elsewhere(), expected["by_team"])

    def _join_elsewhere(self) -> oracle.Rows:
        """The other team copies `pages` into its own context, and joins that copy with this team's `requests`."""
        grant = f"/access/context/grants/{CONTEXT}?team={STEADY_TEAM}&level=query&tables=requests,pages"
        self._site.client(readers.USER).ask("PUT", grant)
        other = self._login(MEMBERS[STEADY_TEAM])
        for statement in (
            f"create or replace table pages as table `{CONTEXT}`.default.pages",
            f"select team, day, count(*), sum(amount) from `{CONTEXT}`.default.requests join pages using (path) group by all",
        ):
            job = other.run(Work(sql=statement, context="steady"), seconds=PATIENCE)
            assert job.status == "FINISHED", f"{statement}: {job.error}"
        return job.value["rows"]

    def _check_acceleration(self) -> Check:
        size, day = (
            self._sql("describe history requests limit 1")[0][-1],
            self._visitors.today - timedelta(DAYS),
        )
        query = f"select count(*), max(agent) from requests where day = '{day}'"
        self._until("an accelerated query of one day", partial(self._is_accelerated, query))
        seen = f"one day is accelerated, and the table has {size} bytes"
        return judged("large table", seen, unknown=[f"{seen}, which fit"] * (size <= ACCELERATOR_DISK))

    def _is_accelerated(self, query: str) -> bool:
        return bool(self._client.read(f"/jobs/{self._job(query, reuse='false').id}")["engine"]["accelerated"])

    def _catch_up(self) -> int:
        """Sends a burst, and waits until the table has all requests up to its last one. Returns the number of that request."""
        last = self._visitors.burst()
        sent = self._visitors.visits[: last + 1]
        kept = sum(one.day >= self._oldest and one.visitor not in self.erased for one in sent)
        query = f"select count(*) from requests where n <= {last} and day >= '{self._oldest}'"

        def has_all() -> bool:
            [[count]] = self._sql(query)
            if count < kept:
                raise Unavailable(f"the table has {count} of {kept} requests")
            return True  # the comparison of the tables names any further rows

        self._until("the stream", has_all)
        self.arrivals[last] = time.monotonic()
        return last

    def _define_requests(self, more: str = "") -> None:
        self._sql(REQUESTS.format(days=RETAINED_DAYS, more=more, logs=self._visitors.server.folder / SITE))

    def _change(self, statement: str) -> None:
        self._sql(statement)
        self.changes.append(statement)

    def _sql(self, statement: str, **parameters: str) -> oracle.Rows:
        return self._job(statement, **parameters).value["rows"]

    def _job(self, statement: str, **parameters: str) -> EndedJob:
        job = self._ended(statement, **parameters)
        assert job.status == "FINISHED", f"{statement}: {job.error}"
        return job

    def _ended(self, statement: str, **parameters: str) -> EndedJob:
        """Repeats a statement that has failed because of a killed dependency. It would show if the first had taken effect."""
        while True:
            begun, work = time.monotonic(), Work(sql=statement, context=CONTEXT, parameters=parameters)
            job = self._client.run(work, seconds=PATIENCE)
            if (seconds := time.monotonic() - begun) > SLOW:
                print(f"{time.strftime('%X')} `{statement[:40]}` took {seconds:.0f} s", flush=True)
            if not self._site.kills.excuse(job.error and job.error["message"], begun, time.monotonic()):
                return job
            print(
                f"{time.strftime('%X')} repeating `{statement[:40]}` after: {job.error['message'][:200]}",
                flush=True,
            )
            with self._site.reachable:
                pass

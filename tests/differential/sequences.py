"""Generates sequences of catalog, setting and write statements from a seed. Pure.

All relations have the columns `id` and `day`, and few names are in use, so names collide: temporary views shadow tables and
named DataFrames, and the schema `other` has a table with the name of a named DataFrame. Some statements are therefore invalid,
and must fail as they do on plain Spark.
"""

from __future__ import annotations

import random
from collections.abc import Iterator, Sequence
from dataclasses import dataclass

SESSIONS = ("livy", "jdbc", "connect")
"""Ways in whose session lasts for the whole sequence, also across kills."""
JOBS = ("rest", "python", "jvm", "script")
"""Ways in that start a new session for each step."""
NAMED = ("sales", "stock")
TABLES = ("default.orders", "default.events", "other.orders", "other.sales")
VIEWS = ("default.recent", "other.recent", "default.report")
TEMPORARY = ("sales", "orders", "scratch")
SETTINGS = {
    "spark.sql.session.timeZone": ("Asia/Tokyo", "America/Los_Angeles", "UTC"),
    "spark.sql.sources.partitionOverwriteMode": ("dynamic", "dynamic", "static"),
}
ROUNDS = 3
"""A kill separates the rounds."""
STEPS = 14
"""Random steps in each round."""
_LOCAL_DAY = "string(date(timestamp_seconds(72000)))"
"""1970-01-02 in Tokyo, and the day before in the other time zones."""


@dataclass(frozen=True, slots=True)
class Statements:
    """Statements in one session. Only a script has `settings`, which it passes to its SparkConf."""

    way: str
    texts: tuple[str, ...]
    settings: tuple[tuple[str, str], ...] = ()


@dataclass(frozen=True, slots=True)
class Update:
    """Creates or replaces a named DataFrame."""

    way: str
    name: str
    query: str


@dataclass(frozen=True, slots=True)
class Kill:
    """Kills the driver."""


Step = Statements | Update | Kill


def generate(seed: str, ways: Sequence[str] = (*JOBS, *SESSIONS)) -> list[Step]:
    """The sequence of a seed, using these ways in."""
    return list(_Generator(random.Random(seed), ways).steps())


def _read(relation: str) -> str:
    return f"SELECT id, day FROM {relation} ORDER BY id, day"


class _Generator:
    def __init__(self, chance: random.Random, ways: Sequence[str]) -> None:
        self._chance, self._pick, self._ways = chance, chance.choice, ways
        self._last_id = 0

    def steps(self) -> Iterator[Step]:
        yield from (Update("python", name, self._rows(local=False)) for name in NAMED)
        first = self._pick([way for way in self._ways if way in JOBS])
        creations = (self._create_table(table) for table in TABLES)
        for text in ("CREATE DATABASE other", *creations, *map(self._create_view, VIEWS)):
            yield Statements(first, (text,))
        for round_number in range(ROUNDS):
            if round_number:
                yield Kill()
                yield from self._inspection()
            for _ in range(STEPS):
                yield from self._random_steps()
        yield from self._inspection()

    def _random_steps(self) -> Iterator[Step]:
        """A change or query, and then another way in reads what was changed."""
        if self._chance.random() < 0.12:
            name = self._pick(NAMED)
            yield Update(
                self._pick([way for way in self._ways if way in ("python", "jdbc", "connect")]),
                name,
                self._rows(local=False),
            )
            yield Statements(self._pick(self._ways), (_read(self._pick((name, *VIEWS))),))
            return
        way, table = self._pick(self._ways), self._pick(TABLES)
        if way == "rest":
            yield Statements(way, (self._statement(table),))
        elif way == "script":
            settings = tuple((key, self._pick(values)) for key, values in SETTINGS.items())
            yield Statements(way, (self._statement(table), self._insert(table, "OVERWRITE")), settings)
        else:
            yield Statements(way, (self._session_change(), self._statement(table), self._query()))
        yield Statements(self._pick(self._ways), (_read(table),))

    def _inspection(self) -> Iterator[Step]:
        """Reads the state of every session, and all relations."""
        state = f"SELECT current_database() AS db, current_timezone() AS zone, {_LOCAL_DAY} AS day"
        for way in self._ways:
            if way in SESSIONS:
                mode = "SET spark.sql.sources.partitionOverwriteMode"
                yield Statements(way, (state, mode, "SHOW TABLES", *map(_read, TEMPORARY)))
        relations = (*TABLES, *VIEWS, *(f"default.{name}" for name in NAMED))
        yield Statements(
            self._pick([way for way in self._ways if way != "rest"]), tuple(map(_read, relations))
        )

    def _session_change(self) -> str:
        key = self._pick(list(SETTINGS))
        source = self._pick(
            (self._rows(), f"SELECT * FROM {self._pick(('default', 'global_temp'))}.{self._pick(NAMED)}")
        )
        return self._weighted(
            (3, f"USE {self._pick(('default', 'other'))}"),
            (3, f"SET {key}={self._pick(SETTINGS[key])}"),
            (1, f"SET TIME ZONE '{self._pick(SETTINGS['spark.sql.session.timeZone'])}'"),
            (3, f"CREATE OR REPLACE TEMP VIEW {self._pick(TEMPORARY)} AS {source}"),
            (1, f"DROP VIEW IF EXISTS {self._pick(TEMPORARY)}"),
        )

    def _statement(self, table: str) -> str:
        target, view = self._spelled(table), self._pick(VIEWS)
        return self._weighted(
            (5, self._insert(target, "INTO")),
            (4, self._insert(target, "OVERWRITE")),
            (2, f"INSERT INTO {target} SELECT id, day FROM {self._relation()}"),
            (
                2,
                self._insert(
                    self._spelled(f"default.{self._pick(NAMED)}"), self._pick(("INTO", "OVERWRITE"))
                ),
            ),
            (3, self._create_table(target)),
            (3, self._create_view(view)),
            (1, f"DROP TABLE IF EXISTS {target}"),
            (1, f"DROP VIEW IF EXISTS {self._spelled(self._pick((view, f'default.{self._pick(NAMED)}')))}"),
            (
                1,
                f"ALTER TABLE {table} RENAME TO {table.partition('.')[0]}.{self._pick(('orders', 'events', 'sales'))}",
            ),
            (1, f"TRUNCATE TABLE {table}"),
            (3, f"CACHE {self._pick(('', 'LAZY '))}TABLE {self._pick((target, self._relation()))}"),
            (1, f"UNCACHE TABLE IF EXISTS {self._relation()}"),
            (2, self._query()),
        )

    def _query(self) -> str:
        return self._weighted(
            (5, _read(self._relation())),
            (1, _read(f"global_temp.{self._pick(NAMED)}")),
            (2, f"SHOW {self._pick(('TABLES', 'VIEWS'))}{self._pick(('', ' IN default', ' IN other'))}"),
            (2, f"DESCRIBE {self._relation()}"),
            (1, f"SHOW COLUMNS IN {self._relation()}"),
        )

    def _create_table(self, table: str) -> str:
        partitions = self._pick(("", " PARTITIONED BY (day)", " PARTITIONED BY (day)"))
        return f"CREATE TABLE {table} USING parquet{partitions} AS {self._rows()}"

    def _create_view(self, view: str) -> str:
        source = self._spelled(self._pick((*TABLES[:2], *[f"default.{name}" for name in NAMED] * 2)))
        return f"CREATE OR REPLACE VIEW {view} AS SELECT id, day FROM {source}"

    def _insert(self, table: str, mode: str) -> str:
        return f"INSERT {mode} {table} {self._rows()}"

    def _rows(self, *, local: bool = True) -> str:
        """A query for two rows with IDs that no other statement uses. `local`: a day may depend on the time zone."""
        self._last_id += 2
        days = [self._pick(("'mon'", "'tue'", "'wed'", _LOCAL_DAY if local else "'thu'")) for _ in range(2)]
        return f"SELECT * FROM VALUES ({self._last_id}, {days[0]}), ({self._last_id + 1}, {days[1]}) AS given(id, day)"

    def _relation(self) -> str:
        return self._spelled(self._pick((*TABLES, *VIEWS, *[f"default.{name}" for name in NAMED] * 2)))

    def _spelled(self, name: str) -> str:
        """The name as it is, with its catalog, or without its schema, which may then mean another relation."""
        bare = name.partition(".")[2]
        return self._weighted((4, name), (1, f"spark_catalog.{name}"), (3, bare), (1, bare.upper()))

    def _weighted(self, *options: tuple[int, str]) -> str:
        weights, texts = zip(*options, strict=True)
        return self._chance.choices(texts, weights)[0]

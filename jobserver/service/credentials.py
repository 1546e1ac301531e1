"""Encrypts the Kafka credentials in statements before a server stores them. Other texts cause no I/O."""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import dataclass, replace
from typing import TypeVar

from checkpoint.encryption import DataKeys
from checkpoint.errors import CheckpointError
from jobserver.model import JobSpec
from jobserver.model.errors import StoreUnavailable
from jobserver.model.kafka_credentials import encrypted_json, encrypted_sql, mentions_kafka
from jobserver.owner.parts import Run

T = TypeVar("T")


@dataclass(frozen=True, slots=True)
class Credentials:
    """Every method may raise StoreUnavailable."""

    keys: DataKeys
    run: Run

    async def in_sql(self, sql: str) -> str:
        return await self.using(lambda keys: encrypted_sql(sql, keys.encrypt)) if mentions_kafka(sql) else sql

    async def in_json(self, text: str) -> str:
        if not mentions_kafka(text):
            return text
        return await self.using(lambda keys: encrypted_json(text, keys.encrypt))

    async def in_spec(self, spec: JobSpec) -> JobSpec:
        if not (mentions_kafka(spec.config) or (spec.sql and mentions_kafka(spec.sql.text))):
            return spec
        sql = spec.sql and replace(spec.sql, text=await self.in_sql(spec.sql.text))
        return replace(spec, sql=sql, config=await self.in_json(spec.config))

    async def using(self, work: Callable[[DataKeys], T]) -> T:
        """Runs `work` outside the event loop."""
        try:
            return await self.run(work, self.keys)
        except CheckpointError as error:
            raise StoreUnavailable(f"the key for Kafka credentials is unavailable: {error}") from error

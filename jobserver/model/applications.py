"""A Spark application as a job: a script or a jar at an address, as `spark-submit` is given it. Pure.

Such a job has no binaries, and a blank in its main class. So a driver that does not know applications refuses it.
"""

from __future__ import annotations

import json
from collections.abc import Mapping, Sequence
from dataclasses import asdict, dataclass, field
from urllib.parse import unquote, urlsplit

from jobserver.model.records import JobSpec, OnFailover, Pool

APPLICATION = "application "
"""How the main class of such a job begins."""


@dataclass(frozen=True, slots=True)
class Application:
    """`file`: an address that Spark can read.

    Only for a jar: `class_name`, unless its manifest names the class, and `settings` for its own Spark, written as those of a
    context. A script uses the Spark of the job's context.
    """

    file: str
    arguments: Sequence[str] = ()
    class_name: str | None = None
    settings: Mapping[str, str] = field(default_factory=dict)

    @property
    def file_name(self) -> str:
        """The last part of the address's path."""
        return unquote(urlsplit(self.file).path).rpartition("/")[2]

    @property
    def is_jar(self) -> bool:
        """Whether it is a jar. If not, it is a Python script."""
        return self.file_name.lower().endswith(".jar")

    def spec(self, attempts: int) -> JobSpec:
        """The job that runs it, at most so many times if drivers die."""
        return JobSpec(
            main_class=APPLICATION + (self.class_name or self.file_name)[:200],
            binaries=(),
            config=json.dumps(asdict(self)),
            max_attempts=attempts,
            on_failover=OnFailover.RERUN if attempts > 1 else OnFailover.FAIL,
            pool=Pool.BATCH,
        )

"""Chooses the accelerator's resources for a context that does not set them. Pure."""

from __future__ import annotations

from collections.abc import Iterable, Mapping

from jobserver.kubernetes.pod_spec import ACCELERATOR_DISK, ACCELERATOR_MEMORY
from jobserver.model.contexts.settings import ACCELERATOR_DEFAULT

DISK = 32 * 2**30
THREAD_MEMORY = 128 * 2**20
"""The memory that each of DuckDB's threads needs, as in `Accelerator.scala`."""
CGROUP_SHARE = 16
"""The divisor for the share of a container's memory up to which the default grows. Several drivers may run in it."""


def default_memory(spark_conf: Mapping[str, str], cores: int, cgroup_limits: Iterable[int]) -> int:
    """In bytes. A driver's own pod has reserved a fixed size."""
    if ACCELERATOR_MEMORY in spark_conf:
        return int(spark_conf[ACCELERATOR_MEMORY])
    wanted = min([cores * THREAD_MEMORY, *(limit // CGROUP_SHARE for limit in cgroup_limits)])
    return max(ACCELERATOR_DEFAULT, wanted)


def disk(setting: int | None, spark_conf: Mapping[str, str]) -> int:
    """In bytes. A driver's own pod stays within the ephemeral storage that it has requested."""
    return int(spark_conf.get(ACCELERATOR_DISK, DISK)) if setting is None else setting

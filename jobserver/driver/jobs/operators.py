"""Turns the nodes of a physical plan (`Operators.java`) into the operators of a profile. Pure."""

from __future__ import annotations

import re
from collections.abc import Callable, Sequence
from typing import Any

MAX_NODES = 400
"""As in `Operators.java`, which sends one more node if the plan is larger."""
_WRAPPER = re.compile(r"AdaptiveSparkPlan|InputAdapter|\w+QueryStage|WholeStageCodegen \((\d+)\)")
_CACHE_SCAN = re.compile("InMemoryTableScan|Scan In-memory table")
_UNITS = {
    "sum": ("count", 1),
    "size": ("bytes", 1),
    "timing": ("seconds", 1000),
    "nsTiming": ("seconds", 10**9),
}


def operators(nodes: Sequence[Sequence[Any]], mask: Callable[[str], str]) -> list[dict[str, Any]]:
    """Returns the operators in pre-order, without the nodes that only wrap another one."""
    found: list[dict[str, Any]] = []
    inherited: dict[int, dict[str, Any]] = {-1: {"parent": None, "pipeline": None, "pipelineSeconds": None}}
    ran: set[int] = set()  # the nodes below which some work was done
    for index, (parent, _, _, counters) in reversed(list(enumerate(nodes))):
        if index in ran or any(counter["value"] for counter in counters):
            ran.add(parent)
    for index, (parent, name, detail, counters) in enumerate(nodes[:MAX_NODES]):
        if parent not in inherited:
            continue
        metrics = [_metric(counter) for counter in counters if counter["type"] in _UNITS]
        # The timers of one operator may overlap, so their sum could be too high.
        seconds = max((one["value"] for one in metrics if one["unit"] == "seconds"), default=None)
        if wrapper := _WRAPPER.fullmatch(name):
            pipeline = int(wrapper[1]) if wrapper[1] else None
            inherited[index] = {**inherited[parent], "pipeline": pipeline, "pipelineSeconds": seconds}
            continue
        values = {one["name"]: one["value"] for one in metrics}
        rows = values.get("number of output rows", values.get("shuffle records written"))
        texts = {"name": mask(name.strip()), "detail": mask(detail)}
        figures = {"rows": rows, "seconds": seconds, "metrics": [one for one in metrics if one["value"]]}
        if index in ran or not _CACHE_SCAN.match(name):  # omits the plan that filled a cache earlier
            inherited[index] = {**inherited[parent], "parent": len(found)}
        found.append({"id": len(found), **inherited[parent], **texts, **figures})
    for child in reversed(found[1:]):
        if found[child["parent"]]["name"] == "Project":  # has no counter, and passes on every row
            found[child["parent"]]["rows"] = child["rows"]
    return found


def _metric(counter: dict[str, Any]) -> dict[str, Any]:
    value, (unit, divisor) = counter["value"], _UNITS[counter["type"]]
    return {
        "name": counter["name"],
        "unit": unit,
        "value": value if divisor == 1 else round(value / divisor, 6),
    }

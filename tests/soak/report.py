"""Judges the samples of the surviving processes, and plots the samples of all processes."""

from __future__ import annotations

import re
from pathlib import Path

import pygal

from jobserver.drills.checker import judged
from jobserver.model.drills import Check
from tests.soak import growth
from tests.soak.rows import VIEW_QUERY
from tests.soak.samples import (
    DISK,
    EXPIRED,
    FILES,
    HEAP,
    LATENCY,
    LOAD,
    MEMORY,
    PROCESSES,
    ROWS,
    THREADS,
    Samples,
)


def growth_checks(samples: Samples, survivor: str, seconds: float) -> list[Check]:
    """Returns a check for each quantity that must not grow. `survivor` is the ID of the server that is never restarted."""
    limits = [
        (MEMORY, "steady (replica )?(JVM|DuckDB)", growth.NATIVE_MEMORY),
        (MEMORY, f"{survivor}|steady", growth.PYTHON_MEMORY),
        (HEAP, "steady", growth.HEAP),
        (THREADS, f"{survivor}|steady", growth.THREADS),
        (FILES, f"{survivor}|steady", growth.FILES),
        (PROCESSES, "steady", growth.PROCESSES),
        (DISK, f"{survivor}|steady|checkpoint", growth.DISK),
        (DISK, "MariaDB", growth.DATABASE_DISK),
        (EXPIRED, "", growth.EXPIRED),
        (LATENCY, f"steady {VIEW_QUERY}", growth.VIEW_LATENCY),
        (LATENCY, f"{survivor}|steady", growth.LATENCY),
    ]
    load, checks = samples[LOAD, "machine"], []
    for (metric, subject), values in sorted(samples.items()):
        limit = next((one for name, who, one in limits if name == metric and re.match(who, subject)), None)
        # A child of a driver, whose name ends in its pid, is judged only if it lived through the judged period.
        transient = re.search(r" \d+$", subject) and (
            values[0][0] > growth.WARM_UP or values[-1][0] < load[-1][0]
        )
        if limit and not transient:
            rows = samples[ROWS, "both" if subject == "checkpoint store" else "steady"]
            name = f"{subject}: {metric}"
            checks.append(
                growth.growth(name, values, limit, seconds, rows, load if metric == LATENCY else ())
            )
    missing = not any(check.name.startswith("steady DuckDB") for check in checks)
    findings = ["no DuckDB process lived through the judged period"] * missing
    return [*checks, judged("accelerator", "its process stayed alive", unknown=findings)]


def plot(samples: Samples, folder: Path) -> None:
    """Writes one SVG file for each metric, with a line for each process or other subject."""
    for metric in {metric for metric, _ in samples}:
        chart = pygal.XY(title=metric, x_title="minutes", width=1200, dots_size=1, js=[], truncate_legend=30)
        for (name, subject), values in sorted(samples.items()):
            if name == metric:
                chart.add(subject, [(seconds / 60, value) for seconds, value in values])
        chart.render_to_file(str(folder / f"{metric.partition(' (')[0].replace(' ', '-')}.svg"))

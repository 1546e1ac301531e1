"""A release archive, its `jobserver` command, and the settings that keep its drivers cheap in tests."""

from __future__ import annotations

import functools
import subprocess
from dataclasses import dataclass
from pathlib import Path
from typing import Any

from jobserver.jars.locations import archive_cache
from scripts.matrix import java_home
from tests.integration.harness.settings import SHORT_LIVED

SLOW = "3m"
"""The timeout for the start of a driver. It is long because all servers share one machine."""
READY = 300.0
"""The timeout in seconds for a command, for the start of a server, and for a drain."""


@dataclass(frozen=True)
class Release:
    """An archive, and the folder in which it is unpacked once for all tests."""

    archive: Path
    place: Path

    @property
    def version(self) -> str:
        return self.archive.name.split("-")[1]

    @functools.cached_property
    def python(self) -> str:
        """The interpreter for which the archive was built."""
        name = self.archive.name.split("-")[2].replace("py", "python")
        return subprocess.check_output([name, "-c", "import sys; print(sys.executable)"], text=True).strip()

    @functools.cached_property
    def home(self) -> Path:
        """The unpacked archive."""
        subprocess.run(["tar", "-xzf", self.archive, "-C", self.place], check=True)
        return self.place / f"jobserver-{self.version}"

    def attempt(self, *words: object, **options: Any) -> tuple[int, str, str]:
        """The exit code, output and errors of a `jobserver` command. `options` are those of `subprocess.run`."""
        command = [self.home / "bin" / "jobserver", *map(str, words)]
        options = {"input": "", "cwd": self.place, **options}
        done = subprocess.run(command, capture_output=True, text=True, timeout=READY, **options)
        return done.returncode, done.stdout, done.stderr

    def run(self, *words: object, **options: Any) -> str:
        """The output of a `jobserver` command that must succeed."""
        code, output, errors = self.attempt(*words, **options)
        assert code == 0, output + errors
        return output


@functools.cache
def released_java() -> Path:
    """The `java` command of upgraded clusters. Releases up to 0.5.0 do not run on Java 25."""
    return java_home(17) / "bin" / "java"


def driver_settings(cache: Path) -> dict[str, Any]:
    """The section `driver` for drivers that end within minutes. `cache` is used like XDG_CACHE_HOME."""
    return {
        "java": str(released_java()),
        "warm_drivers": 0,
        "rehearsal_rounds": 1,
        "start_timeout": SLOW,
        "archive_dir": str(archive_cache({"XDG_CACHE_HOME": str(cache)})),
        "spark_conf": SHORT_LIVED,
    }

"""Runs the `jobserver` command, as an operator does."""

from __future__ import annotations

import json
import os
import subprocess
import sys
from pathlib import Path
from typing import Any

from jobserver.local.up import child_environment

TIMEOUT = 900.0
"""Seconds. A backup has a low CPU priority, so it is slow on a busy machine."""


def jobserver(*words: str | Path) -> subprocess.CompletedProcess[str]:
    """Runs a command to its end, whatever its exit code is."""
    command = [sys.executable, "-m", "jobserver.cli.main", *words]
    environment = child_environment(os.environ)
    return subprocess.run(
        command, env=environment, capture_output=True, text=True, timeout=TIMEOUT, check=False
    )


def backup(config: Path, *words: str | Path) -> Any:
    """Returns the JSON output of `jobserver backup`. Raises RuntimeError if it fails, or reports damage or a warning."""
    done = jobserver("backup", *words, "--config", config, "--json")
    if done.returncode or json.loads(done.stdout).get("warnings"):
        output = f"{done.stdout} {done.stderr[-1000:]}"
        raise RuntimeError(f"`jobserver backup {words[0]}` exited with {done.returncode}: {output}")
    return json.loads(done.stdout)

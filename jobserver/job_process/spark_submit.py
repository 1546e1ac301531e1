"""Runs a jar's main class in a child JVM and exits with its exit code. The argument is the path of a JSON launch file.

The JVM is in the job's process group, so it receives the signals that kill the job, and it exits with the driver.
"""

from __future__ import annotations

import json
import subprocess
import sys
from pathlib import Path


def main(launch: Path) -> int:
    """Run the JVM in the folder of this file. What it prints is the job's output."""
    how = json.loads(launch.read_text())
    # after SIGTERM the end of this block waits for the JVM, while its Spark gives the executors back
    with subprocess.Popen(
        how["command"], env=how["environment"], cwd=launch.parent, stdin=subprocess.DEVNULL
    ) as jvm:
        code = jvm.wait()
    return code if code >= 0 else 128 - code  # as a shell tells of a signal


if __name__ == "__main__":
    sys.exit(main(Path(sys.argv[1])))

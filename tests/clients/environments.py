"""A Python environment for each group of clients, as their requirements exclude each other and ours.

`requirements/NAME.in` names the clients and `NAME.lock` pins all that they need. An environment is made at its first use, in the
user's cache. `python -m tests.clients.environments [NAME…]` writes the locks anew.
"""

import fcntl
import hashlib
import os
import subprocess
import sys
from pathlib import Path

from jobserver.jars.locations import archive_cache

REQUIREMENTS = Path(__file__).with_name("requirements")


def program(environment, name="python"):
    """The path of a program in an environment: `program("dbt", "dbt")`."""
    pins = REQUIREMENTS / f"{environment}.lock"
    digest = hashlib.sha256(pins.read_bytes() + sys.version.encode()).hexdigest()[:12]
    folder = archive_cache(os.environ) / "clients" / f"{environment}-{digest}"
    folder.parent.mkdir(parents=True, exist_ok=True)
    with folder.with_suffix(".making").open("w") as turn:
        fcntl.flock(turn, fcntl.LOCK_EX)
        if not (folder / "whole").exists():
            _uv("venv", "--clear", "--python", sys.executable, folder)
            _uv("pip", "sync", "--python", folder / "bin" / "python", pins)
            (folder / "whole").touch()
    return folder / "bin" / name


def lock(environment):
    """Pins the newest versions that the environment's `.in` allows."""
    plain = ("--no-header", "--no-annotate", "--no-emit-index-url")
    wanted = (f"{environment}.in", "--overrides", "overrides.txt", "--python-version", "3.11", "--upgrade")
    _uv("pip", "compile", *wanted, *plain, "--output-file", f"{environment}.lock")


def _uv(*words):
    subprocess.run([sys.executable, "-m", "uv", "--quiet", *words], cwd=REQUIREMENTS, check=True)


if __name__ == "__main__":
    for name in sys.argv[1:] or sorted(file.stem for file in REQUIREMENTS.glob("*.in")):
        lock(name)

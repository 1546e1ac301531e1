"""Unpacks Debian packages into the project's cache. That needs no root, and does not change the system's apt state."""

from __future__ import annotations

import fcntl
import os
import shutil
import subprocess
import sys
import tempfile
from pathlib import Path

from jobserver.jars.locations import archive_cache


def unpacked(package: str, name: str) -> Path | None:
    """The cache directory `name`, with the package and those of its dependencies that the system lacks.

    None if it is missing and `apt-get` is not installed. Raises CalledProcessError if the download fails.
    """
    folder = archive_cache(os.environ) / name
    folder.parent.mkdir(parents=True, exist_ok=True)
    with Path(f"{folder}.lock").open("ab") as lock:
        fcntl.flock(lock, fcntl.LOCK_EX)
        if not (folder / "installed").exists():
            if shutil.which("apt-get") is None:
                return None
            _install(package, folder)
            (folder / "installed").touch()
    return folder


def _install(package: str, folder: Path) -> None:
    shutil.rmtree(folder, ignore_errors=True)
    with tempfile.TemporaryDirectory() as state:
        Path(state).chmod(0o755)  # as root, apt downloads as another user
        for name in ("lists", "archives"):
            Path(state, name, "partial").mkdir(parents=True)
        options = (
            f"Dir::State::Lists={state}/lists",
            f"Dir::Cache::Archives={state}/archives",
            "Debug::NoLocking=1",
        )
        apt = ["apt-get", "-qq", *(f"--option={option}" for option in options)]
        _run(*apt, "update")
        _run(*apt, "install", "--download-only", "--no-install-recommends", package)
        for file in Path(state, "archives").glob("*.deb"):
            _run("dpkg-deb", "--extract", file, folder)


def _run(*command: str | Path) -> None:
    subprocess.run(command, check=True, stdout=sys.stderr.fileno(), timeout=300)

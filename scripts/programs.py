"""Finds the programs that the checks and builds need. `python -m scripts.programs helm` prints the path of one.

If a program is not on PATH, micromamba installs it from conda-forge into the project's cache.
"""

from __future__ import annotations

import fcntl
import os
import shutil
import subprocess
import sys
from pathlib import Path

from jobserver.jars.locations import archive_cache

PACKAGES = {
    "actionlint": "actionlint=1.7.12",
    "helm": "kubernetes-helm=4.2.0",
    "shellcheck": "shellcheck=0.11.0",
    "syft": "syft=1.44.0",
}


def program(name: str) -> Path:
    """The executable of a program in PACKAGES. Exits if it is missing and cannot be installed."""
    if found := shutil.which(name):
        return Path(found)
    return conda_prefix(PACKAGES[name], f"Install `{name}`") / "bin" / name


def conda_prefix(package: str, alternative: str) -> Path:
    """The folder in which a conda-forge package is installed. Without micromamba, it exits and suggests `alternative`."""
    folder = archive_cache(os.environ) / package.replace("=", "-")
    folder.parent.mkdir(parents=True, exist_ok=True)
    with Path(f"{folder}.lock").open("ab") as lock:
        fcntl.flock(lock, fcntl.LOCK_EX)
        if not (folder / "installed").exists():
            _install(package, folder, alternative)
            (folder / "installed").touch()
    return folder


def _install(package: str, folder: Path, alternative: str) -> None:
    micromamba = shutil.which("micromamba")
    if micromamba is None:
        sys.exit(f"{alternative}, or install `micromamba` so that it can be downloaded from conda-forge.")
    shutil.rmtree(folder, ignore_errors=True)
    options = ["--yes", "--quiet", f"--prefix={folder}", "--override-channels", "--channel=conda-forge"]
    command = [micromamba, "create", *options, package]
    subprocess.run(command, check=True, stdout=sys.stderr.fileno(), timeout=500)


if __name__ == "__main__":
    print(program(sys.argv[1]))

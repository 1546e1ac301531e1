"""`make matrix`: runs a short suite on each supported Spark release, with different versions of Java and Python.

Each entry has its own virtual environment. Variables such as `JAVA_HOME_21` and `PYTHON_3_14` name a Java installation and a
Python interpreter. Without them, a Java on PATH and the current Python are used if their versions match. Other versions are
installed from conda-forge.
"""

from __future__ import annotations

import argparse
import os
import subprocess
import sys
import time
from dataclasses import dataclass
from pathlib import Path

from jobserver.local.java import installed_javas, version_of
from scripts.checked_files import ROOT
from scripts.programs import conda_prefix
from scripts.spark_internals import RELEASES


@dataclass(frozen=True, slots=True)
class Entry:
    """The versions of Java and Python for one Spark release."""

    java: int
    python: str


ENTRIES = {
    "3.5": Entry(17, "3.11"),
    "4.0": Entry(21, "3.12"),
    "4.1": Entry(21, "3.11"),
    "4.2": Entry(17, "3.13"),
    "4.3": Entry(21, "3.14"),
}
"""One entry for each Spark release. docs/start/versions.md lists those that have passed."""
_BUILD_API = """from jobserver.jvm.build import api_jars
from jobserver.local.java import find_java
api_jars(find_java().command)"""


def java_home(version: int) -> Path:
    """The folder of a Java installation with this major version. Exits if there is none."""
    variable = f"JAVA_HOME_{version}"
    if named := os.environ.get(variable):
        home = Path(named)
    elif found := [command for _, command in installed_javas() if version_of(command) == version]:
        home = found[0].resolve().parents[1]
    else:
        home = conda_prefix(f"openjdk={version}", f"Set {variable}") / "lib" / "jvm"
    if version_of(home / "bin" / "java") != version:
        sys.exit(f"{home} does not contain Java {version}. Set {variable} to a folder that does.")
    return home


def interpreter(version: str) -> Path:
    """A Python interpreter of this version, such as `3.14`. Exits if there is none."""
    variable = f"PYTHON_{version.replace('.', '_')}"
    if named := os.environ.get(variable):
        path = Path(named)
    elif _python_version(Path(sys.executable)) == version:
        path = Path(sys.executable).resolve()
    else:
        path = conda_prefix(f"python={version}", f"Set {variable}") / "bin" / "python"
    if _python_version(path) != version:
        sys.exit(f"{path} is not Python {version}. Set {variable} to an interpreter of that version.")
    return path


def _python_version(path: Path) -> str | None:
    command = [str(path), "-c", "import sysconfig; print(sysconfig.get_python_version())"]
    try:
        return subprocess.check_output(command, text=True).strip()
    except (OSError, subprocess.CalledProcessError):
        return None


def run(release: str) -> bool:
    """Sets up the environment of an entry, and returns whether its checks and tests pass."""
    entry, venv = ENTRIES[release], f".venv-matrix-{release}-py{ENTRIES[release].python}"
    home = java_home(entry.java)
    variables = {
        "JAVA_HOME": str(home),
        "PATH": f"{home / 'bin'}:{os.environ['PATH']}",
        "PYTHON": str(interpreter(entry.python)),
    }
    make = ["make", "--no-print-directory", f"VENV={venv}", f"SPARK={RELEASES[release]}"]
    # The steps that download use the default Java, because only that one is known to trust the system's certificates.
    steps: tuple[tuple[list[str], dict[str, str]], ...] = (
        ([*make, "setup"], variables),
        ([f"{venv}/bin/python", "-c", _BUILD_API], {}),
        ([f"{venv}/bin/python", "-m", "scripts.spark_internals"], {}),
        ([*make, "smoke", "SMOKE=smoke or matrix and not extended"], variables),
    )
    return all(subprocess.call(command, cwd=ROOT, env=os.environ | more) == 0 for command, more in steps)


def main() -> int:
    """Runs the selected entries, even if one fails. Returns 1 unless all pass."""
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("releases", nargs="*", help="Spark releases, such as 4.0; by default, all")
    given = parser.parse_args()
    if unknown := sorted(set(given.releases) - ENTRIES.keys()):
        parser.error(f"unknown Spark release {unknown[0]}; expected one of {', '.join(ENTRIES)}")
    results = []
    for release in given.releases or ENTRIES:
        name = f"Spark {RELEASES[release]}, Java {ENTRIES[release].java}, Python {ENTRIES[release].python}"
        print(name, flush=True)
        began = time.monotonic()
        results.append((name, run(release), time.monotonic() - began))
    for name, passed, seconds in results:
        print(f"{name}: {'passed' if passed else 'failed'} in {seconds:.0f} s")
    return int(not all(passed for _, passed, _ in results))


if __name__ == "__main__":
    sys.exit(main())

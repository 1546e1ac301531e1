"""A package of this tree as a user has it: installed by pip into a new environment, far from the checkout."""

import os
import shutil
import subprocess
import sys
import time
from pathlib import Path

ROOT = Path(__file__).parents[1]


class Installation:
    """`what`: as pip takes it. `megabytes`: of all files that came with it, compiled code included."""

    def __init__(self, folder: Path, what: str, python: str = sys.executable) -> None:
        self.folder, self.bin = folder, folder / "env" / "bin"
        subprocess.run([python, "-m", "venv", "--without-pip", self.bin.parent], check=True)
        pip = [sys.executable, "-m", "pip", "--python", self.bin / "python", "--disable-pip-version-check"]
        locked = (ROOT / "requirements.txt").read_text().splitlines()
        versions = (
            folder / "versions.txt"
        )  # the client wants older versions of two packages than the lock has
        versions.write_text(
            "\n".join(line for line in locked if not line.startswith(("typer==", "wcwidth==")))
        )
        began = time.monotonic()
        subprocess.run(
            [*pip, "install", "--quiet", "--use-pep517", "--constraint", versions, what],
            cwd=folder,
            check=True,
        )
        files = (path for path in (folder / "env" / "lib").rglob("*") if path.is_file())
        self.megabytes = sum(path.stat().st_size for path in files) / 1e6
        print(f"{what}: {self.megabytes:.0f} MB in {time.monotonic() - began:.0f} s")
        self.variables = {"PATH": f"{self.bin}:{os.environ['PATH']}", "HOME": str(Path.home())}

    def run(self, *words: str, **variables: str) -> tuple[int, str]:
        """Exit code and output of one of its commands."""
        done = subprocess.run(
            [self.bin / words[0], *words[1:]],
            cwd=self.folder,
            env=self.variables | variables,
            stdin=subprocess.DEVNULL,
            capture_output=True,
            text=True,
            timeout=600,
        )
        return done.returncode, done.stdout + done.stderr


def sources(folder: Path) -> Path:
    """A copy of the tree, since a build leaves files in it."""
    left_out = shutil.ignore_patterns(".*", "__pycache__", "*.egg-info", "build", "dist", "cluster", "tests")
    return shutil.copytree(ROOT, folder / "sources", symlinks=True, ignore=left_out)

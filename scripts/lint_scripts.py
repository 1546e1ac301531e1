"""`make check`: lints shell scripts with ShellCheck, JavaScript with Oxlint and GitHub workflows with actionlint."""

from __future__ import annotations

import re
import shutil
import subprocess
import sys

from scripts.checked_files import ROOT, checked_files
from scripts.programs import program

OXLINT = ("npx", "--yes", "--audit=false", "oxlint@1.14.0", "--deny-warnings")
_SHEBANG = re.compile(rb"#!\S*[/ ](env )?(ba)?sh\b")


def main() -> int:
    """Returns 1 if a linter reports a problem or is not installed."""
    shell = [name for name in checked_files("*") if _is_shell(name)]
    javascript = checked_files("*.js")
    workflows = checked_files(".github/workflows/*.yml")
    linted = [
        _lint((str(program("shellcheck")),), shell),
        _lint(OXLINT, javascript),
        _lint((str(program("actionlint")),), workflows),
    ]
    if not all(linted):
        return 1
    print(f"{len(shell)} shell, {len(javascript)} JavaScript and {len(workflows)} workflow files linted")
    return 0


def _is_shell(name: str) -> bool:
    with (ROOT / name).open("rb") as file:
        return name.endswith(".sh") or _SHEBANG.match(file.read(40)) is not None


def _lint(command: tuple[str, ...], files: list[str]) -> bool:
    if files and shutil.which(command[0]) is None:
        print(f"Install {command[0]}, which is needed to lint {', '.join(files)}.", file=sys.stderr)
        return False
    return not files or subprocess.run([*command, *files], cwd=ROOT, check=False).returncode == 0


if __name__ == "__main__":
    sys.exit(main())

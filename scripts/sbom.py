"""Creates the release archive's software bill of materials (SBOM) with Syft, as CycloneDX JSON.

Syft scans a copy of the archive's files without network access. The result depends only on those files and Syft's version.
"""

from __future__ import annotations

import hashlib
import json
import os
import re
import shutil
import subprocess
import sys
import tempfile
from collections.abc import Iterator, Mapping
from datetime import UTC, datetime
from pathlib import Path
from typing import Any
from urllib.parse import quote

from scripts.programs import program

SYFT_SETTINGS = {
    "check-for-app-update": False,
    "enrich": [],  # no lookups in package registries
    # Lists what is installed, as for an image. The default for a directory also lists what requirement files merely name.
    "default-catalogers": ["image"],
    "select-catalogers": ["-file"],
    "file": {"metadata": {"selection": "none"}},
}
SOURCES = (".py", ".pyi", ".h")
"""The suffixes of files that identify no package. They are most of the files, so omitting them shortens the scan."""
_CHART = "lib/chartkick/django/static/chartkick/Chart.bundle.js"
JAVASCRIPT = {
    "@kurkle/color": (_CHART, r"@kurkle/color v([\d.]+)"),
    "ace-builds": ("lib/jobserver/api/ace/ace.js", r'version ?= ?"([\d.]+)"'),
    "chart.js": (_CHART, r"Chart\.js v([\d.]+)"),
    "chartjs-adapter-date-fns": (_CHART, r"chartjs-adapter-date-fns v([\d.]+)"),
    "date-fns": (_CHART, r" date-fns v([\d.]+)"),
    "swagger-ui": (
        "lib/mkdocs_swagger_ui_tag/swagger-ui/javascripts/swagger-ui-bundle.js",
        r'PACKAGE_VERSION:"([\d.]+)"',
    ),
}
"""The web UI's npm packages, each with its file and the pattern of its version. Syft does not recognize JavaScript bundles."""


def sbom_file(files: Mapping[str, Path | bytes], name: str, version: str, seconds: int) -> dict[str, bytes]:
    """Returns the file to add to the archive. If Syft cannot be installed, it prints a warning and returns no file."""
    if not (shutil.which("syft") or shutil.which("micromamba")):
        remedy = (
            "To include one, install `syft`, or `micromamba` so that it can be downloaded from conda-forge."
        )
        print(f"The archive has no software bill of materials. {remedy}", file=sys.stderr)
        return {}
    return {"sbom.cdx.json": bill_of_materials(files, name, version, seconds)}


def bill_of_materials(files: Mapping[str, Path | bytes], name: str, version: str, seconds: int) -> bytes:
    """Describes `files`, whose keys are their names in the archive. `seconds` is the Unix time to record."""
    with tempfile.TemporaryDirectory() as temporary:
        root = Path(temporary, "archive")
        for path, file in files.items():
            if path.endswith(SOURCES):
                continue
            (root / path).parent.mkdir(parents=True, exist_ok=True)
            if isinstance(file, bytes):
                (root / path).write_bytes(file)
            else:
                shutil.copy(file, root / path)
        bill = _scan(root, name, version)
        bill["components"] += [*_unidentified_jars(root, bill), *_javascript(root)]
    # Syft's serial number is random, and its reference for the whole archive depends on the temporary folder.
    del bill["serialNumber"]
    bill["metadata"]["timestamp"] = datetime.fromtimestamp(seconds, UTC).isoformat()
    bill["metadata"]["component"] |= {"bom-ref": name, "type": "application"}
    return json.dumps(bill, indent=1).encode() + b"\n"


def _scan(root: Path, name: str, version: str) -> Any:
    """Runs Syft without the user's variables and configuration files, which could enable network lookups."""
    settings = root.with_name("syft.json")
    settings.write_text(json.dumps(SYFT_SETTINGS))
    command = [str(program("syft")), "scan", f"dir:{root}", f"--base-path={root}", f"--config={settings}"]
    command += [f"--source-name={name}", f"--source-version={version}", "--output=cyclonedx-json@1.6"]
    variables = {"PATH": os.environ.get("PATH", ""), "HOME": str(root.parent), "TMPDIR": str(root.parent)}
    return json.loads(subprocess.check_output(command, env=variables))


def _unidentified_jars(root: Path, bill: Any) -> Iterator[dict[str, Any]]:
    """Lists the jars that Syft left out as plain files, so that no jar is missing from the bill."""
    known = {field["value"] for each in bill["components"] for field in each["properties"]}
    for jar in sorted(root.rglob("*.jar")):
        if (path := f"/{jar.relative_to(root)}") not in known:
            digest = {"alg": "SHA-256", "content": hashlib.sha256(jar.read_bytes()).hexdigest()}
            yield {"bom-ref": path, "type": "file", "name": path, "hashes": [digest]}


def _javascript(root: Path) -> Iterator[dict[str, Any]]:
    for name, (path, pattern) in JAVASCRIPT.items():
        found = re.search(pattern, (root / path).read_text(encoding="utf-8"))
        if found is None:
            raise SystemExit(f"The version of {name} was not found in {path}. Update scripts/sbom.py.")
        purl = f"pkg:npm/{quote(name)}@{found[1]}"
        yield {
            "bom-ref": purl,
            "type": "library",
            "name": name,
            "version": found[1],
            "purl": purl,
            "evidence": {"occurrences": [{"location": f"/{path}"}]},
        }

"""Fetches a jar from Maven Central with Ivy, which pyspark includes."""

from __future__ import annotations

import fcntl
import re
import subprocess
import tempfile
from pathlib import Path

from jobserver.jars.locations import spark_jars
from jobserver.model.errors import LocalPartFailed

FETCH_TIMEOUT = 300.0


def fetch(java: Path, organisation: str, name: str, version: str, folder: Path) -> Path:
    """Fetches one jar, without its dependencies, into `folder`, unless the jar is already there. Raises LocalPartFailed.

    If several processes need the jar, one fetches it and the others wait. The jar is renamed into place when it is complete.
    """
    jar = folder / f"{name}-{version}.jar"
    if jar.exists():
        return jar
    folder.mkdir(parents=True, exist_ok=True)
    with (folder / f".{jar.name}.lock").open("ab") as lock:
        fcntl.flock(lock, fcntl.LOCK_EX)
        if not jar.exists():
            with tempfile.TemporaryDirectory(prefix=f".{name}-", dir=folder) as place:
                _retrieve(java, organisation, name, version, Path(place)).replace(jar)
    return jar


def _retrieve(java: Path, organisation: str, name: str, version: str, folder: Path) -> Path:
    coordinate, jar = f"{organisation}:{name}:{version}", folder / f"{name}-{version}.jar"
    try:
        done = subprocess.run(
            _command(java, organisation, name, version, folder),
            capture_output=True,
            text=True,
            timeout=FETCH_TIMEOUT,
            check=False,
        )
    except (OSError, subprocess.TimeoutExpired) as error:
        raise LocalPartFailed(f"{coordinate} could not be fetched from Maven Central: {error}.") from error
    if done.returncode != 0 or not jar.exists():
        raise LocalPartFailed(
            f"{coordinate} could not be fetched from Maven Central ({_why(done.stdout + done.stderr)}); "
            f"it is needed once, then it is kept in {folder.parent}."
        )
    return jar


def _why(words: str) -> str:
    """Returns the cause from Ivy's output. Ivy reports "not found" after any failure, so other causes take precedence."""
    if "PKIX path" in words:
        return (
            "Java does not trust the server's certificate; behind a proxy, set "
            "JAVA_TOOL_OPTIONS=-Djavax.net.ssl.trustStore=FILE to a trust store with the proxy's certificate"
        )
    lines = [line.strip(" \t:") for line in words.splitlines() if line.strip(" \t:")]
    causes = (r"UnknownHost|timed? ?out|refused", "not found")
    telling = [line for cause in causes for line in lines if re.search(cause, line, re.I)]
    return (telling or lines or ["Ivy said nothing"])[0 if telling else -1]


def _command(java: Path, organisation: str, name: str, version: str, folder: Path) -> list[str | Path]:
    return [
        java,
        "-XX:TieredStopAtLevel=1",
        "-XX:+UseSerialGC",
        "-cp",
        f"{spark_jars()}/*",
        "org.apache.ivy.Main",
        "-cache",
        folder / "cache",
        "-dependency",
        organisation,
        name,
        version,
        "-notransitive",
        "-confs",
        "default",
        "-types",
        "jar",
        "bundle",
        "-retrieve",
        f"{folder}/[artifact]-[revision].[ext]",
    ]

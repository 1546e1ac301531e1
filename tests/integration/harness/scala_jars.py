"""Compiles the Scala sources of the tests as a user would: against the jars of `jobserver classpath`."""

from __future__ import annotations

import io
import tempfile
import zipfile
from collections.abc import Iterable
from pathlib import Path

from jobserver.jvm.build import api_jars, compile_scala

SOURCES = Path(__file__).parents[1] / "scala" / "sources"
EXAMPLES = Path(__file__).parents[3] / "examples"
JAR = "application/java-archive"


def source(name: str, replacements: dict[str, str] | None = None) -> str:
    text = (SOURCES / f"{name}.scala").read_text()
    for old, new in (replacements or {}).items():
        assert old in text
        text = text.replace(old, new)
    return text


def compiled(java: Path, texts: Iterable[str]) -> bytes:
    with tempfile.TemporaryDirectory() as name:
        folder = Path(name)
        for number, text in enumerate(texts):
            (folder / f"Source{number}.scala").write_text(text)
        compile_scala(java, sorted(folder.glob("*.scala")), api_jars(java), folder / "jobs.jar")
        return (folder / "jobs.jar").read_bytes()


def entries(jar: bytes) -> dict[str, bytes]:
    with zipfile.ZipFile(io.BytesIO(jar)) as archive:
        return {name: archive.read(name) for name in archive.namelist()}


def packed(files: dict[str, bytes]) -> bytes:
    out = io.BytesIO()
    with zipfile.ZipFile(out, "w") as archive:
        for name, data in files.items():
            archive.writestr(name, data)
    return out.getvalue()


def package(jar: bytes, name: str) -> bytes:
    """A jar with one package of another; the empty name stands for the classes without a package."""
    return packed({path: data for path, data in entries(jar).items() if path.rpartition("/")[0] == name})

"""MkDocs hooks that keep the manual's site independent of other hosts.

The theme would load Mermaid from a CDN to draw diagrams, so the site includes a copy. The first build downloads it with npm.
"""

from __future__ import annotations

import os
import re
import shutil
import subprocess
import tarfile
import tempfile
from pathlib import Path

from mkdocs.config.defaults import MkDocsConfig
from mkdocs.exceptions import PluginError
from mkdocs.structure.files import File, Files
from mkdocs.structure.pages import Page
from mkdocs.utils import get_relative_url

from jobserver.jars.locations import archive_cache

MERMAID = "11.17.2"
_COPIED = {"assets/mermaid/mermaid.min.js": "dist/mermaid.min.js", "assets/mermaid/LICENSE": "LICENSE"}
_EXTERNAL = re.compile(
    r"""<(?:script|link|img|iframe)\b(?![^>]*"canonical")[^>]*\b(?:src|href)=["'](?:https?:)?//[^>]*>"""
)


def on_files(files: Files, config: MkDocsConfig) -> None:
    """Adds Mermaid and its license to the site."""
    with tarfile.open(_mermaid_package()) as package:
        for target, source in _COPIED.items():
            member = package.extractfile(f"package/{source}")
            assert member is not None
            files.append(File.generated(config, target, content=member.read()))


def on_post_page(output: str, page: Page, config: MkDocsConfig) -> str:
    """Loads Mermaid on pages with a diagram. Raises PluginError if the page loads anything from another host."""
    if found := _EXTERNAL.search(output):
        raise PluginError(f"{page.file.src_uri} loads a file from another host: {found[0]}")
    if 'class="mermaid"' not in output:
        return output
    script = get_relative_url("assets/mermaid/mermaid.min.js", page.url)
    return output.replace("</head>", f'<script src="{script}"></script></head>', 1)


def _mermaid_package() -> Path:
    package = archive_cache(os.environ) / f"mermaid-{MERMAID}.tgz"
    if not package.exists():
        if shutil.which("npm") is None:
            raise PluginError("Install npm, which is needed to download Mermaid.")
        package.parent.mkdir(parents=True, exist_ok=True)
        with tempfile.TemporaryDirectory(dir=package.parent) as folder:
            subprocess.run(["npm", "pack", "--loglevel=error", f"mermaid@{MERMAID}"], cwd=folder, check=True)
            Path(folder, package.name).replace(package)
    return package

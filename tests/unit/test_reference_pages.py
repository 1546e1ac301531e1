"""The generated reference pages in docs/ match the code."""

from __future__ import annotations

from pathlib import Path

import pytest

from scripts.reference import PAGES

DOCS = Path(__file__).parent.parent.parent / "docs"


@pytest.mark.parametrize("name", PAGES)
def test_reference_page_is_current(name: str) -> None:
    assert (DOCS / name).read_text(encoding="utf-8") == PAGES[name](), "run `make settings`"

"""Ties a write to the table, and to the columns, that it was planned against. Pure.

A table's identity is part of its description (`TableDescription.java`), so it follows the table through a rename, a drop and
a restore. It changes when a name may come to mean another column: when files are rewritten for a change of columns, and when
the table is replaced with one that has other columns. It also changes with the constraints, but not for an added column.
"""

from __future__ import annotations

import json
from functools import lru_cache

from checkpoint.records import NamedObject


def identity_of(record: NamedObject | None) -> str:
    """Empty for a named DataFrame whose columns SQL has never changed."""
    return _identity(record.table.description, record.table.created_by) if record and record.table else ""


@lru_cache(maxsize=256)
def _identity(description: str, created_by: str) -> str:
    """Release 0.5.0 stored no identity, so its tables are told apart by their creation."""
    members = json.loads(description)
    return str(members.get("identity", f"{created_by}{members.get('createTime', '')}"))

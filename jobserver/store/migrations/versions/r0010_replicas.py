"""Adds the nullable column `jobs.replica`. Servers built for schemas 0003 to 0009 remain compatible, and ignore it."""

from __future__ import annotations

import sqlalchemy as sa

from jobserver.store.migrations import steps

revision = "0010"
down_revision = "0009"
branch_labels = None
depends_on = None


def upgrade() -> None:
    steps.add_column("jobs", sa.Column("replica", steps.exact(255), nullable=True))

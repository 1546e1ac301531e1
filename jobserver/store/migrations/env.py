"""Alembic's entry: runs on the connection, and in the transaction, that `jobserver/store/schema.py` gives."""

from __future__ import annotations

from alembic import context

attributes = context.config.attributes
context.configure(connection=attributes["connection"], version_table=attributes["version_table"])
context.run_migrations()

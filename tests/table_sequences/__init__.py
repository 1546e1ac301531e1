"""Seeded sequences of statements that change a table, compared with Iceberg on plain Spark. Run them with `make lake`."""

"""`make lake`: the recipes of docs/data-sources.md, on a PySpark release that Delta Lake and Iceberg support."""

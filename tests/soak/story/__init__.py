"""One team's work during the soak test, with real programs on both ends.

Visitors send requests to nginx (`visitors.py`). The team builds tables on its logs, and changes them (`team.py`). dbt and a
dashboard read these (`readers.py`). DuckDB computes what they must contain (`oracle.py`).
"""

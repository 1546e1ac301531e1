"""The result cache for SQL queries on unchanged named DataFrames: which results are eligible, and how they are stored."""

"""The work of a replica: it pins the DataFrames of a confirmed manifest for a query, and computes stale views in memory."""

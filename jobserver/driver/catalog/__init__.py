"""The context's catalog: named DataFrames as views in every session, and tables that survive the driver."""

"""SQL queries in a driver: which versions of the named DataFrames a query reads, and which route answers it."""

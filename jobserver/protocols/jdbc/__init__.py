"""JDBC and Python's database clients: the protocol of HiveServer2 over HTTP."""

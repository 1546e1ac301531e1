"""The HiveServer2 protocol over HTTP, for JDBC and Python database clients."""

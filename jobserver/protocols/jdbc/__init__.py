"""The HiveServer2 protocol, for JDBC and Python database clients.

`routes.py` is the HTTP transport and `listener.py` the binary one. Both pass their calls to `handlers.py`.
"""

"""REST, JDBC, sessions and `jobserver sql`, and the memory limits of requests."""

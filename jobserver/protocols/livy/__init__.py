"""The REST API of Apache Livy, as its clients use it: routes under /sessions and /batches, and /version."""

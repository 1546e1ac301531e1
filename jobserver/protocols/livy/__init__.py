"""The Apache Livy REST API: /sessions, /batches and /version."""

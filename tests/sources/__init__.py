"""`make sources`: the Kafka and Cassandra recipes of docs/data-sources.md, and streaming tables, against real servers."""

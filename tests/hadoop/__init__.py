"""Tests against a KDC, a Kerberized HDFS and YARN on the loopback address. `make hadoop` runs them."""

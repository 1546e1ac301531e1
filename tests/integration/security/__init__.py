"""TLS, ZooKeeper access control and the cluster secret."""

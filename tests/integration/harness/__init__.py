"""Clusters, clients and test data that the integration tests and other suites share."""

"""Spreading queries over replicas. `tests/sim/test_replicas.py` tests whole queries."""

"""Benchmarks: `make bench` measures the headline figures, and `python -m benchmarks NAME...` runs complete benchmarks.

Each benchmark is a module with `run(effort) -> Section`, and measures its baseline in the same run. Results depend on the
machine, so compare only figures from the same run.
"""

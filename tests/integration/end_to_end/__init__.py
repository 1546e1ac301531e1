"""The main workflows on whole clusters: the smoke test, the manual's examples, drills and benchmarks."""

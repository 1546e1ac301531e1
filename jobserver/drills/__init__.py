"""Rehearsed failovers. A drill is a client: it knows a cluster only by its REST API.

`runner` plays the drills of `catalog`: `workload` uses the `context`, `nemesis` breaks something, and when all has healed,
`checker` judges the `evidence`.
"""

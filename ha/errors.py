"""The errors of coordination.

HaError
├── CoordinationLost        ZooKeeper did not answer in time: nothing is known about the call
│   └── AccessRefused       ZooKeeper does not let this server use the cluster's nodes
└── SessionTimeoutRefused   ZooKeeper granted another session timeout than the configured one
"""

from __future__ import annotations


class HaError(Exception):
    """The base class of all errors that `ha` raises."""


class CoordinationLost(HaError):
    """ZooKeeper did not answer in time, or the connection broke during the call. It is unknown whether the call had an effect."""


class AccessRefused(CoordinationLost):
    """ZooKeeper does not let this server use the cluster's nodes. One that runs already goes on as if ZooKeeper were away."""


class SessionTimeoutRefused(HaError):
    """ZooKeeper granted another session timeout than the configured one, so all times of failovers would be wrong."""

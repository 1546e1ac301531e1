"""Scala jobs and sessions, on one shared cluster."""

import pytest

pytestmark = [
    pytest.mark.scala,
    pytest.mark.spark35_all,
    pytest.mark.rank(2),
    pytest.mark.xdist_group("scala"),
]

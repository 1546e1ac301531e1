"""Comparisons with plain Spark, on one shared cluster."""

import pytest

pytestmark = [
    pytest.mark.parity,
    pytest.mark.spark35_all,
    pytest.mark.rank(3),
    pytest.mark.xdist_group("same_as_spark"),
]

"""Failovers under load, on one shared cluster with real Spark."""

import pytest

pytestmark = [pytest.mark.spark35_all, pytest.mark.busy, pytest.mark.rank(2)]

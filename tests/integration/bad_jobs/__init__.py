"""Invalid requests, and jobs that fail or harm their driver, on one shared cluster."""

import pytest

pytestmark = [pytest.mark.spark, pytest.mark.rank(4), pytest.mark.xdist_group("bad_jobs")]

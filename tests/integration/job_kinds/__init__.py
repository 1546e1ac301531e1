"""SQL, Python and JVM jobs and their results over each protocol, on one shared cluster."""

import pytest

pytestmark = [
    pytest.mark.spark,
    pytest.mark.spark35_all,
    pytest.mark.rank(1),
    pytest.mark.xdist_group("job_kinds"),
]

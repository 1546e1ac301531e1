"""The accelerator's default resources."""

import pytest

from jobserver.driver.accelerator import sizes
from tests.unit.kubernetes.test_pod_spec import spec_of

GIB = 2**30


@pytest.mark.parametrize(
    ("cores", "limits", "memory"),
    [
        (2, [], GIB / 2),
        (64, [], 8 * GIB),
        (64, [8 * GIB], GIB / 2),
        (64, [64 * GIB, 32 * GIB], 2 * GIB),
        (8, [GIB], GIB / 2),
    ],
)
def test_the_memory_grows_with_the_cores_up_to_a_share_of_the_container(cores, limits, memory):
    assert sizes.default_memory({}, cores, limits) == memory


def test_a_driver_pod_uses_the_memory_that_it_has_reserved():
    assert sizes.default_memory(dict(spec_of().spark_conf), 64, [64 * GIB]) == GIB / 2


def test_a_driver_pod_uses_only_the_disk_space_that_it_has_requested():
    assert sizes.disk(None, dict(spec_of().spark_conf)) == 4 * GIB
    assert (sizes.disk(None, {}), sizes.disk(0, {})) == (32 * GIB, 0)

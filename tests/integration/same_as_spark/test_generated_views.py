"""A short sample of `make views`."""

import pytest

from tests.differential.report import Report
from tests.differential.sides import beside
from tests.views.comparison import PARTS, Comparison

STEPS = (
    "append to both tables",
    "append an extreme row",
    "append an extreme row",
    "expire and append late rows",
    "append and kill",
    "overwrite with nothing",
)


@pytest.mark.sample
def test_generated_views_equal_their_definitions_on_plain_spark_after_every_step(live, context, tmp_path):
    report = Report(PARTS)
    with beside(live, tmp_path) as sides:
        Comparison(sides, context, report, seed=1, count=6).run(STEPS, {})
    assert report.passed, report.summary()

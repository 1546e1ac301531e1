"""The web UI in a real browser."""

import pytest

pytestmark = [pytest.mark.spark, pytest.mark.rank(6), pytest.mark.xdist_group("web_ui")]

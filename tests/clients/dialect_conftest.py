"""The `conftest.py` of SQLAlchemy's own dialect suite. It runs in another environment."""

import pytest
from sqlalchemy.dialects import registry

registry.register("jobserver", "jobserver.client.dialect", "JobServerDialect")
registry.register("jobserver.rest", "jobserver.client.dialect", "JobServerDialect")
pytest.register_assert_rewrite("sqlalchemy.testing.assertions")

from sqlalchemy.testing.plugin.pytestplugin import *  # noqa: E402, F403

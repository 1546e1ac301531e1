"""Stored states of JDBC connections are restored, also those of earlier releases. Without Spark."""

import json
from unittest.mock import Mock

import pytest

from jobserver.driver.sessions.jdbc_session import JdbcSession
from tests.frozen import FOLDER

STATES = json.loads((FOLDER / "jdbc_states.json").read_text())
ZONE = "spark.sql.session.timeZone"


class Session:
    """A Java session, its configuration and its catalog. `created`: the settings and schema of each CREATE statement."""

    def __init__(self):
        self.settings, self.schema, self.created = {ZONE: "UTC"}, ["spark_catalog", "default"], []
        self.set, self.unset = self.settings.__setitem__, self.settings.pop

    def conf(self):
        return self

    def held(self):
        return json.dumps([self.settings, self.schema, {}, {"f": 1} if self.created else {}])

    def sql(self, text):
        if text.startswith("USE "):
            self.schema = text.removeprefix("USE ").replace("`", "").split(".")
        else:
            self.created.append((dict(self.settings), self.schema[-1]))


@pytest.mark.parametrize(
    ("sample", "created"),
    [
        ("b4d756d", ({ZONE: "Europe/Berlin"}, "marts")),
        ("with made_under", ({ZONE: "UTC", "a.b": "1"}, "default")),
    ],
)
def test_a_stored_state_is_restored_in_one_driver_after_another(monkeypatch, sample, created):
    monkeypatch.setattr("jobserver.driver.sessions.jdbc_session.MAJOR", 3)  # which has no variables
    state = STATES[sample]
    for _ in range(2):
        java = Session()
        session = JdbcSession(Mock(), java, java)
        assert session.restore(state) == []
        assert java.created == [created]
        state = session.state
        assert {key: state[key] for key in STATES[sample]} == STATES[sample]

"""A driver remembers a limited number of closed Livy sessions."""

from unittest.mock import Mock

import pytest

from jobserver.driver.orders import JobFailed
from jobserver.driver.sessions import livy


def test_only_the_most_recently_closed_sessions_are_remembered(monkeypatch):
    monkeypatch.setattr(livy, "CLOSED_REMEMBERED", 2)
    monkeypatch.setattr(livy, "Session", Mock())
    sessions = livy.Sessions(Mock(), Mock(), Mock(), Mock(), None, Mock(), (), Mock())
    for key in "abc":
        sessions._close(key)
    for key in "bc":
        with pytest.raises(JobFailed):
            sessions._run(Mock(session=key), Mock())
    assert (list(sessions._closed), sessions._sessions) == (["b", "c"], {})

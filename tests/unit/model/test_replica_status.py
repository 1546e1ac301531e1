"""The definitions of a replica's lag and share."""

from jobserver.model.replica_status import MAX_COMMITS, Lag, RecentCount, ReplicaStatus


def lags(*reports):
    lag, seen = Lag(), []
    for second, (committed, read) in enumerate(reports):
        lag.observe(committed, read, second)
        seen.append(lag.seconds)
    return seen


def test_the_lag_is_the_age_of_the_oldest_unread_commit():
    assert lags(("a", "a"), ("b", "a"), ("c", "a"), ("c", "a"), ("d", "b"), ("d", "d")) == [0, 0, 1, 2, 2, 0]


def test_the_lag_keeps_growing_without_an_active_driver():
    assert lags(("b", None), (None, "a"), (None, "a"), (None, "c")) == [0, 1, 2, 0]


def test_a_long_lag_is_still_measured_from_the_oldest_commit():
    assert lags(*((f"{number:05}", None) for number in range(2 * MAX_COMMITS)))[-1] == 2 * MAX_COMMITS - 1


def test_only_the_queries_of_the_last_minute_count():
    recent = RecentCount()
    for now in (100.2, 100.7, 130.0):
        recent.add(now)
    assert [recent.count(now) for now in (130.0, 159.9, 160.0, 190.0)] == [3, 3, 1, 0]


def test_the_share_is_zero_without_queries():
    assert ReplicaStatus(0.0, 0, 0).shown() == {"lag": 0.0, "queries": 0, "share": 0.0}
    assert ReplicaStatus(1.26, 1, 3).shown() == {"lag": 1.3, "queries": 1, "share": 0.333}

"""The problems of a streaming table."""

import json

from jobserver.model.stream_problems import MAX_NOTICES, Problems


def test_notices_are_bounded_and_ambiguities_do_not_displace_a_loss():
    problems = Problems().with_notice("lost", "a.log was removed")
    for number in range(100):
        problems = problems.with_notice("ambiguous", f"{'x' * 5000} {number}")
    assert (problems.lost, problems.ambiguous, len(problems.notices)) == (1, 100, 1 + MAX_NOTICES)
    assert problems.notices[0] == "lost: a.log was removed"
    assert problems.notices[-1].endswith(" 99")
    assert len(json.dumps(problems.plain())) < 4000


def test_a_notice_that_is_repeated_after_a_failover_counts_once():
    stored = Problems().with_notice("lost", "a.log was removed").with_records("rescued", 2, "b.log")
    restored = Problems.of(json.loads(json.dumps(stored.plain())))
    assert restored.with_notice("lost", "a.log was removed").with_records("rescued", 0, None) == stored

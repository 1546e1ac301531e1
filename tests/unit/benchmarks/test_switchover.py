"""The switchover benchmark compares a move with requests that the move cannot have delayed."""

from benchmarks.switchover import _Load


def test_a_request_that_spans_the_start_of_a_move_is_not_part_of_the_baseline():
    load = _Load(None, "s1", {}, answers=[(9.0, 0.05), (9.5, 0.02), (9.99, 0.4), (10.5, 0.1)])
    assert load.longest(10.0, 11.0) == 0.4
    assert load.longest_before(10.0) == 0.05

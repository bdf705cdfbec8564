"""The bound on unanswered adds, shared among those who send."""

from __future__ import annotations

from anvilmq_broker.ipc.fair_share import MAX_OVERSHOOT, FairShare


def _flood(share: FairShare, source: str, size: int) -> int:
    """Send until refused; how many bytes were admitted."""
    sent = 0
    while share.admits(source, size):
        share.take(source, size)
        sent += size
    return sent


def test_one_alone_has_the_whole_bound() -> None:
    assert _flood(FairShare(100), "a", 10) == 100


def test_one_that_floods_is_refused_and_nobody_else_is() -> None:
    share = FairShare(100)
    _flood(share, "flood", 1)
    assert not share.admits("flood", 1)
    for source in ("b", "c", "d"):
        assert share.admits(source, 20)
        share.take(source, 20)
    # Each has a quarter now; whoever is below it may send more, the flood waits for its answers.
    assert share.admits("b", 5)
    assert not share.admits("b", 6)
    assert not share.admits("flood", 1)
    share.release("flood", 80)
    assert share.admits("flood", 5)


def test_what_is_answered_is_free_again_for_all() -> None:
    share = FairShare(100)
    assert _flood(share, "a", 10) == 100
    share.release("a", 100)
    assert share.total == 0
    assert _flood(share, "b", 10) == 100


def test_a_request_larger_than_the_bound_goes_when_nothing_else_is_unanswered() -> None:
    share = FairShare(100)
    assert share.admits("a", 1_000)
    share.take("a", 1_000)
    assert not share.admits("a", 1)


def test_very_many_together_are_bounded_all_the_same() -> None:
    share = FairShare(100)
    for number in range(1_000):
        if share.admits(f"s{number}", 90):
            share.take(f"s{number}", 90)
    assert share.total <= 100 * MAX_OVERSHOOT

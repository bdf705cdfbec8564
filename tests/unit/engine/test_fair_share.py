"""Fair sharing of the limit on in-flight adds."""

from anvilmq_broker.ipc.fair_share import MAX_OVERSHOOT, FairShare


def _flood(share: FairShare, source: str, size: int) -> int:
    """Send until a request is rejected, and return the number of bytes admitted."""
    sent = 0
    while share.admits(source, size):
        share.take(source, size)
        sent += size
    return sent


def test_single_source_can_use_the_whole_limit() -> None:
    assert _flood(FairShare(100), "a", 10) == 100


def test_only_the_flooding_source_is_rejected() -> None:
    share = FairShare(100)
    _flood(share, "flood", 1)
    assert not share.admits("flood", 1)
    for source in ("b", "c", "d"):
        assert share.admits(source, 20)
        share.take(source, 20)
    # Each source's share is now a quarter of the limit. Only sources below their share may send
    # more.
    assert share.admits("b", 5)
    assert not share.admits("b", 6)
    assert not share.admits("flood", 1)
    share.release("flood", 80)
    assert share.admits("flood", 5)


def test_responses_free_capacity_for_all_sources() -> None:
    share = FairShare(100)
    assert _flood(share, "a", 10) == 100
    share.release("a", 100)
    assert share.total == 0
    assert _flood(share, "b", 10) == 100


def test_oversized_request_is_admitted_when_nothing_is_in_flight() -> None:
    share = FairShare(100)
    assert share.admits("a", 1_000)
    share.take("a", 1_000)
    assert not share.admits("a", 1)


def test_total_is_capped_even_with_many_sources() -> None:
    share = FairShare(100)
    for number in range(1_000):
        if share.admits(f"s{number}", 90):
            share.take(f"s{number}", 90)
    assert share.total <= 100 * MAX_OVERSHOOT

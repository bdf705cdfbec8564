"""Packing and ordering of the frames that are sent to a worker."""

from anvilmq_broker.domain.messages.attempts import Interrupt
from anvilmq_broker.domain.messages.common import JobRef, Node
from anvilmq_broker.gateway.convert.deliveries import (
    append_deliveries,
    count_fitting,
    max_encoded_size,
)
from anvilmq_broker.gateway.limits import KIB, MIB
from anvilmq_broker.gateway.streams.frames import FrameBuffer
from anvilmq_proto.v1 import types_pb2
from anvilmq_proto.v1 import worker_service_pb2 as pb
from tests.support.clock import START_MS
from tests.support.rules import rule
from tests.unit.gateway.samples import delivery


def buffer(max_bytes: int = 4 * MIB) -> FrameBuffer:
    """Return an buffer that has already sent its `opened` message."""
    box = FrameBuffer(max_bytes)
    box.opened(pb.WorkResponse.Opened())
    box.next_frame()
    return box


def all_frames(box: FrameBuffer) -> list[pb.WorkResponse]:
    result = []
    while box:
        result.append(pb.WorkResponse.FromString(box.next_frame()))
    return result


def test_nothing_is_sent_before_opened() -> None:
    box = FrameBuffer(4 * MIB)
    box.pong(1)
    box.deliveries([delivery()])
    assert not box
    box.opened(pb.WorkResponse.Opened(ping_every_ms=5))
    first, second = all_frames(box)
    assert [field.name for field, _ in first.ListFields()] == ["opened"]
    assert [field.name for field, _ in second.ListFields()] == ["deliveries", "pong"]


def test_pending_messages_share_one_frame() -> None:
    box = buffer()
    box.settled(pb.SettleJobsResponse(seq=1))
    box.settled(pb.SettleJobsResponse(seq=2))
    box.deliveries([delivery(1), delivery(2)])
    box.renewed(pb.RenewLeasesResponse(seq=3))
    box.interrupts([Interrupt(1, START_MS, "t", 1)])
    box.drained([2, 1])
    box.go_away(pb.WorkResponse.GoAway(reason="r"))
    box.pong(9)
    (frame,) = all_frames(box)
    assert [item.seq for item in frame.settled] == [1, 2]
    assert (len(frame.deliveries), frame.renewed.seq, len(frame.interrupts)) == (2, 3, 1)
    assert (list(frame.drained.pools), frame.go_away.reason, frame.pong.at_ms) == ([1, 2], "r", 9)


def test_empty_pong_and_drained_messages_are_sent() -> None:
    box = buffer()
    box.pong(0)
    box.drained([])
    (frame,) = all_frames(box)
    assert frame.HasField("pong")
    assert frame.HasField("drained")


def test_each_renew_response_gets_its_own_frame() -> None:
    box = buffer()
    box.renewed(pb.RenewLeasesResponse(seq=1))
    box.renewed(pb.RenewLeasesResponse(seq=2))
    assert [frame.renewed.seq for frame in all_frames(box)] == [1, 2]


@rule("1.4")
def test_a_frame_has_at_most_256_deliveries() -> None:
    box = buffer()
    box.deliveries([delivery(number) for number in range(600)])
    assert [len(frame.deliveries) for frame in all_frames(box)] == [256, 256, 88]


def test_frames_respect_size_limit() -> None:
    box = buffer(2 * MIB)
    box.deliveries([delivery(number, data=b"x" * (MIB // 3)) for number in range(20)])
    result = all_frames(box)
    assert sum(len(frame.deliveries) for frame in result) == 20
    assert all(frame.ByteSize() <= 2 * MIB for frame in result)
    assert len(result) < 6


def test_size_estimate_is_an_upper_bound() -> None:
    heavy = delivery(
        data=b"x" * 999,
        queue="q" * 128,
        name="ä" * 64,
        content_type="t" * 128,
        key="€" * 85,
        headers={f"h{i}": "ü" * 120 for i in range(32)},
        labels={f"{'k' * 61}{i:02}": "€" * 42 for i in range(32)},
        progress_json='"' + "€" * 20_000 + '"',
        node=Node(JobRef(1, START_MS), "€" * 42, [], 2, 1_000, 1_000),
    )
    for one in (
        heavy,
        delivery(),
        delivery(queue="q" * 128, name="n" * 128, content_type="t" * 128, key="k" * 255),
    ):
        box = buffer()
        box.deliveries([one])
        assert len(box.next_frame()) <= max_encoded_size(one)


def test_oversized_delivery_gets_its_own_frame() -> None:
    box = buffer(KIB)
    box.deliveries([delivery(1, data=b"x" * MIB), delivery(2)])
    assert [len(frame.deliveries) for frame in all_frames(box)] == [1, 1]


def test_interrupts_and_drained_do_not_overtake_deliveries() -> None:
    box = buffer()
    box.deliveries([delivery(number) for number in range(300)])
    box.interrupts([Interrupt(299, START_MS, "token-299", 1)])
    box.drained([1])
    first, second = all_frames(box)
    assert (len(first.interrupts), first.HasField("drained")) == (0, False)
    assert (len(second.interrupts), second.HasField("drained")) == (1, True)


def test_large_settle_responses_are_split_across_frames() -> None:
    box = buffer(MIB)
    for seq in range(8):
        errors = [types_pb2.ItemError(index=i, message="x" * 200) for i in range(1_000)]
        box.settled(pb.SettleJobsResponse(seq=seq, states=[0] * 1_000, errors=errors))
    box.pong(1)
    result = all_frames(box)
    assert [item.seq for frame in result for item in frame.settled] == list(range(8))
    assert all(frame.ByteSize() <= MIB for frame in result)
    assert [frame.HasField("pong") for frame in result] == [False] * (len(result) - 1) + [True]


def test_undelivered_removes_buffered_deliveries() -> None:
    box = buffer()
    box.deliveries([delivery(1), delivery(2)])
    assert [lease.token for lease in box.undelivered()] == ["token-1", "token-2"]
    assert not box


def test_drain_request_is_not_replaced_by_reconnect_request() -> None:
    box = buffer()
    box.go_away(pb.WorkResponse.GoAway(drain=True, reason="leave"))
    box.go_away(pb.WorkResponse.GoAway(reason="again"))
    (frame,) = all_frames(box)
    assert frame.go_away.reason == "leave"


def test_count_fitting_respects_size_and_count_limits() -> None:
    assert count_fitting([], MIB, 256) == 0
    assert count_fitting([delivery(data=b"x" * MIB)], 1, 256) == 1
    assert count_fitting([delivery()] * 300, 4 * MIB, 256) == 256


def test_frame_preserves_all_delivery_fields() -> None:
    many = [
        delivery(number, created_ms=START_MS + number % 3, data=b"x" * size, **fields)
        for number, size in (
            (1, 0),
            (2, 127),
            (3, 128),
            (1_024, 16_383),
            (1 << 40, 16_384),
            (7, 3 * MIB),
        )
        for fields in (
            {},
            {
                "content_type": "text/plain",
                "attempt": 300,
                "starts": 301,
                "attempt_timeout_ms": 1 << 40,
                "priority": 9,
            },
            {
                "name": "ä",
                "lease_ms": 1,
                "max_attempts": 1_000,
                "pool": (1 << 32) - 1,
                "token": "t" * 64,
            },
            {
                "headers": {"h": "ü"},
                "labels": {"l": ""},
                "key": "k",
                "stalled": 2,
                "progress_json": "1",
            },
            {"scheduler": "nightly", "tick_at_ms": START_MS},
            {"node": Node(JobRef(4, START_MS), "ä", [JobRef(5, START_MS)], 2, 3, 1)},
            {"node": Node(JobRef(4, START_MS), "k" * 128, child_count=1_000, failed_children=200)},
            {"node": Node(JobRef(6, START_MS)), "priority": 9},
            {"node": Node(JobRef(6, START_MS)), "key": "k"},
        )
    ]
    plain = pb.WorkResponse()
    append_deliveries(plain.deliveries, many)
    box = buffer(64 * MIB)
    box.deliveries(many)
    (frame,) = all_frames(box)
    assert frame == plain

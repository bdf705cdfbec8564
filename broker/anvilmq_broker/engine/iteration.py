"""The commands, effects and responses collected during one iteration of the engine loop."""

from collections.abc import Iterator
from typing import Final, NamedTuple

from anvilmq_broker.domain.commands import Command, Notice
from anvilmq_broker.domain.messages.attempts import Delivery
from anvilmq_broker.engine.calls.waits import WaitingClaim
from anvilmq_broker.ipc import link
from anvilmq_broker.ipc.server import Peer
from anvilmq_broker.store import protocol

MAX_FRAME_BYTES: Final = 4 << 20
"""Maximum total payload size of the deliveries in one frame. A larger delivery is sent in its own
frame.
"""


class Item(NamedTuple):
    """A command to execute. `peer` is None if the engine generated the command itself."""

    peer: Peer | None
    call: int
    command: Command


class PendingNotices:
    """Messages to send to workers after the commit, split by whether they precede or follow the job
    deliveries.
    """

    __slots__ = ("after", "before")

    def __init__(self) -> None:
        self.before: list[tuple[Peer, Notice]] = []
        self.after: list[tuple[Peer, Notice]] = []


class Iteration:
    """The pending work of one loop iteration. None of it is visible until the batch commits.

    Attributes:
        started_ms: The monotonic time at which the iteration began.
        now_ms: The broker time used for every decision in the batch.
        size: The number of jobs, settlements and other messages read so far.
        reaped: The tokens of the leases that the engine is ending in this batch.
        claims: The jobs assigned to waiting ClaimJobs calls.
        claimed_bytes: The size of the payloads for ClaimJobs calls that found jobs immediately.
        wrote: Whether a batch was committed.
        is_optimistic: Whether the batch saves round trips by not waiting for each command's writes.
        is_replay: Whether the batch is being repeated after an error in dispatch.
        only_deletes: Whether the batch is a deletion on a full disk, which may use the reserve.
    """

    __slots__ = (
        "bytes",
        "claimed_bytes",
        "claims",
        "effects",
        "is_optimistic",
        "is_replay",
        "items",
        "notices",
        "now_ms",
        "only_deletes",
        "reaped",
        "responses",
        "size",
        "started_ms",
        "wrote",
    )  # fmt: skip

    def __init__(self, started_ms: float) -> None:
        self.started_ms = started_ms
        self.now_ms = 0
        self.items: list[Item] = []
        self.size = 0
        self.bytes = 0
        self.claimed_bytes = 0
        self.wrote = False
        self.is_optimistic = False
        self.is_replay = False
        self.only_deletes = False
        self.responses: list[tuple[Peer, int, link.Reply]] = []
        self.effects: list[protocol.Effect] = []
        self.reaped: list[str] = []
        self.notices = PendingNotices()
        self.claims: dict[WaitingClaim, list[Delivery]] = {}


def split_deliveries(deliveries: list[Delivery]) -> Iterator[list[Delivery]]:
    """Split deliveries into non-empty groups that each fit in one frame."""
    start = size = 0
    for index, delivery in enumerate(deliveries):
        size += len(delivery.data) + delivery.checkpoint_bytes
        if size > MAX_FRAME_BYTES and index > start:
            yield deliveries[start:index]
            start, size = index, len(delivery.data) + delivery.checkpoint_bytes
    if start < len(deliveries):
        yield deliveries[start:]

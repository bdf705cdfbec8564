"""Messages for broadcasts, which the engine relays without storing them."""

import msgspec


class Broadcast(msgspec.Struct, frozen=True, array_like=True, tag=720):
    """Send a report about `queues`, or a command to the workers of the `allowed` queues. Returns an
    empty page.
    """

    topic: str
    messages: list[bytes]
    queues: list[str]
    scopes: list[str]
    allowed: list[str] | None


class ReadBroadcasts(msgspec.Struct, frozen=True, array_like=True, tag=721):
    """Read the commands for a worker of `queues`, or the reports about the `allowed` queues.
    Returns BroadcastPage.
    """

    topic: str
    after: int
    wait_ms: int
    queues: list[str]
    allowed: list[str] | None


class BroadcastPage(msgspec.Struct, frozen=True, array_like=True, tag=722):
    """The matching broadcasts, and the cursor to continue from."""

    broadcasts: list[Broadcast]
    cursor: int

"""The transport interface of a streaming call, implemented for gRPC and the in-process broker."""

from typing import Protocol


class Broken(Exception):
    """The client has disconnected."""


class Wire(Protocol):
    """The server side of a streaming call. It supports one reader and one writer at a time."""

    async def read(self) -> bytes | None:
        """Return the next message, or None when the client has finished sending."""

    async def write(self, message: bytes) -> None:
        """Send a message, waiting if the client is slow. Raises Broken if the client has
        disconnected, in which case it may or may not have received the message.
        """

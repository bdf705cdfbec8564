"""The part of the transport that the dashboard and the operator use, because they connect without an `Anvil` app."""

from anvilmq._transport import Transport
from anvilmq._transport.selection import create_transport
from anvilmq._transport.settings import Settings

__all__ = ["Settings", "Transport", "create_transport"]

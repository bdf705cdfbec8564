"""Chooses the gRPC library for this process.

grpcio is faster, but it hangs under gevent and in a process that inherited its state through a
fork.
"""

import os
import sys

from anvilmq._transport import Transport, threads
from anvilmq._transport.settings import Settings

_grpcio_pids: set[int] = set()
"""The processes that have loaded grpcio, among this one and its ancestors."""


def create_transport(settings: Settings) -> Transport:
    """Create a transport on the running event loop."""
    needs_fallback = threads.is_gevent_active() or bool(_grpcio_pids - {os.getpid()})
    if settings.transport == "grpclib" or (settings.transport == "auto" and needs_fallback):
        from anvilmq._transport.fallback import FallbackChannel

        return FallbackChannel(settings)
    # The fork hook is not enough, because some servers fork from C without running it.
    _grpcio_pids.add(os.getpid())
    from anvilmq._transport.channel import Channel

    return Channel(settings)


def _before_fork() -> None:
    # Another library may have started grpcio.
    if "grpc" in sys.modules:
        _grpcio_pids.add(os.getpid())


if hasattr(os, "register_at_fork"):
    os.register_at_fork(before=_before_fork)

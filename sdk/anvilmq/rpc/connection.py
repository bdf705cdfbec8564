"""The part of the transport that the CLI, dashboard and operator use, because they connect without
an `Anvil` app.
"""

from anvilmq._transport import Transport, retry, tls, versions
from anvilmq._transport.base import acting_as
from anvilmq._transport.clock import Clock, SystemClock
from anvilmq._transport.restarts import for_running_job
from anvilmq._transport.selection import create_transport
from anvilmq._transport.settings import DEFAULT_URL, Settings, proxy_variable, read_settings

__all__ = [
    "DEFAULT_URL",
    "Clock",
    "Settings",
    "SystemClock",
    "Transport",
    "acting_as",
    "create_transport",
    "for_running_job",
    "proxy_variable",
    "read_settings",
    "retry",
    "tls",
    "versions",
]

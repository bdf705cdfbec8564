"""Calls of the broker beside the tests."""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable
from typing import TypeVar

from anvilmq import _settings
from anvilmq._transport.channel import Channel
from anvilmq.admin import Admin
from tests.support.broker_process import BrokerProcess

T = TypeVar("T")


def ask(broker: BrokerProcess, use: Callable[[Admin], Awaitable[T]]) -> T:
    """One call."""

    async def call() -> T:
        channel = Channel(_settings.Settings(address=broker.url))
        try:
            return await use(Admin(channel))
        finally:
            await channel.close()

    return asyncio.run(call())

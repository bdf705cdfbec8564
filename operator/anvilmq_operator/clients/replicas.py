"""Reads the status of each broker replica. This also works while no replica is ready."""

import asyncio
from collections.abc import Iterable
from typing import Final

import aiohttp
import msgspec

from anvilmq_operator.plan.brokers.database import ReplicaReport
from anvilmq_operator.plan.pods import Live, addresses
from anvilmq_operator.render import names as n

_TIMEOUT: Final = aiohttp.ClientTimeout(total=2)
_MAX_RESPONSE_BYTES: Final = 16_384


async def reports(pods: Iterable[Live]) -> tuple[ReplicaReport, ...]:
    """Return the reports of the pods that respond."""
    async with aiohttp.ClientSession(timeout=_TIMEOUT, auto_decompress=False) as session:
        responses = await asyncio.gather(
            *(_fetch(session, address) for address in addresses(pods, n.HTTP_PORT))
        )
    return tuple(report for report in responses if report is not None)


async def _fetch(session: aiohttp.ClientSession, address: str) -> ReplicaReport | None:
    # Users choose the broker's image, so its response is not trusted to be small or to redirect
    # somewhere safe.
    try:
        async with session.get(f"http://{address}/statusz", allow_redirects=False) as response:
            if response.content_length is None or response.content_length > _MAX_RESPONSE_BYTES:
                return None
            return msgspec.json.decode(await response.read(), type=ReplicaReport)
    except aiohttp.ClientError, TimeoutError, msgspec.DecodeError:
        return None

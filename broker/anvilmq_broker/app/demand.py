"""The /demand endpoint, which KEDA's metrics-api scaler polls to scale workers.

Queries use the control channel. A connection to the engine's socket would count as a gateway, so
leases would keep expiring while no real gateway was available to renew them.
"""

import asyncio
from collections.abc import Awaitable, Callable
from typing import Final
from urllib.parse import parse_qs

from anvilmq_broker.domain.messages.demand import Demand
from anvilmq_broker.domain.queues.names import QUEUE_NAME, QUEUE_NAME_RULE
from anvilmq_common.probes import Response

MAX_QUEUES: Final = 10
_USAGE: Final = f"expected 1 to {MAX_QUEUES} queues and no other parameters, as in /demand?queue=mail&queue=reports\n"


class DemandEndpoint:
    """Queries the engine for one queue at a time, so that polling cannot starve other work."""

    def __init__(self, fetch: Callable[[str], Awaitable[Demand | None]]) -> None:
        self._fetch = fetch
        self._lock = asyncio.Lock()

    async def get(self, query_string: str) -> Response:
        """Return the combined demand of the queues named in the query string."""
        parameters = parse_qs(query_string, keep_blank_values=True)
        queues = {name for value in parameters.pop("queue", ()) for name in value.split(",")}
        if parameters or not 0 < len(queues) <= MAX_QUEUES:
            return 400, _USAGE
        if not all(map(QUEUE_NAME.fullmatch, queues)):
            return 400, f"queue: {QUEUE_NAME_RULE}\n"
        runnable = active = 0
        for queue in queues:
            if (demand := await self._query(queue)) is None:
                # Reporting zero would make the autoscaler stop workers that are still running jobs.
                return 503, "the engine is not available\n"
            runnable += demand.runnable
            active += demand.active
        return 200, {"demand": runnable + active, "runnable": runnable, "active": active}

    async def _query(self, queue: str) -> Demand | None:
        async with self._lock:
            return await self._fetch(queue)

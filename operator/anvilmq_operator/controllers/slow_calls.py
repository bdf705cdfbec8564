"""Makes the calls that read or write backups, which can take minutes.

Each call is a separate item in the operator's work queue, so it does not delay reconciliations.
"""

from collections.abc import Awaitable, Callable
from dataclasses import dataclass
from typing import Any, Final, cast

from anvilmq import errors
from anvilmq.admin import Admin
from anvilmq_operator import model
from anvilmq_operator.clients.rpc import Brokers

SLOW_CALL: Final = "SlowCall"
"""The value of `Key.kind` for such a call. The key's name is the method."""


@dataclass
class _Call:
    purpose: str
    use: Callable[[Admin], Awaitable[Any]]
    result: object = None


class SlowCalls:
    """Keeps at most one call of each method for each namespace."""

    def __init__(self, brokers: Brokers, queue: Callable[[model.Key], None]) -> None:
        self._brokers = brokers
        self._queue = queue
        self._calls: dict[model.Key, _Call] = {}

    def poll[T](
        self, namespace: str, method: str, purpose: str, use: Callable[[Admin], Awaitable[T]]
    ) -> T | errors.AnvilError | None:
        """Start a call, or return its result once. Return None while it is running.

        A call that was started for another `purpose` is replaced.
        """
        key = model.Key(SLOW_CALL, namespace, method)
        call = self._calls.get(key)
        if call is None or call.purpose != purpose:
            self._calls[key] = _Call(purpose, use)
            self._queue(key)
            return None
        if call.result is not None:
            del self._calls[key]
        return cast("T | errors.AnvilError | None", call.result)

    async def run(self, key: model.Key) -> None:
        """Make a queued call, and queue the Broker to collect its result."""
        call = self._calls.get(key)
        if call is None or call.result is not None:
            return
        try:
            call.result = await self._brokers.run(key.namespace, key.name, call.use)
        except errors.AnvilError as error:
            call.result = error
        self._queue(model.broker_key(key.namespace))

    def forget(self, namespace: str) -> None:
        """Drop the calls of a deleted Broker."""
        self._calls = {key: call for key, call in self._calls.items() if key.namespace != namespace}

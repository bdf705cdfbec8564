"""Polling for conditions that `kubectl wait` cannot express."""

import time
from collections.abc import Callable
from typing import Any

from tests.support import waiting
from tools.cluster.commands import CommandError

_MAX_EXTRA_PAUSE_S = 2.0


def wait_until(
    read: Callable[[], object], description: str, timeout: float = waiting.TIMEOUT_S
) -> Any:
    """Poll until `read` returns a true value, and return that value.

    kubectl errors are retried, because the object may not exist yet. A slow read is followed by a
    longer pause, so that polling leaves the processor to the work that it waits for.
    """

    def is_met(value: object) -> object:
        return value and not isinstance(value, CommandError)

    def value_or_error() -> object:
        start = time.monotonic()
        try:
            value = read()
        except CommandError as error:
            value = error
        if not is_met(value):
            time.sleep(min(time.monotonic() - start, _MAX_EXTRA_PAUSE_S))
        return value

    return waiting.wait_until(
        value_or_error, is_met, timeout=timeout, interval=0.5, description=description
    )

"""Polling for conditions that `kubectl wait` cannot express."""

import time
from collections.abc import Callable

from tools.cluster.commands import CommandError


def wait_until(predicate: Callable[[], object], description: str, timeout: float = 120) -> None:
    """Poll until the predicate is true. kubectl errors are retried, because the object may not exist yet."""
    deadline = time.monotonic() + timeout
    while True:
        detail = ""
        try:
            if predicate():
                return
        except CommandError as error:
            detail = f": {error}"
        assert time.monotonic() < deadline, f"timed out after {timeout} s waiting until {description}{detail}"
        time.sleep(0.5)

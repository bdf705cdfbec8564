"""Soft time limits, and rate limits that a worker's processes share."""

from __future__ import annotations

import contextlib
import fcntl
import hashlib
import signal
import struct
import threading
import time
from collections.abc import Iterator
from pathlib import Path
from typing import Final

from celery.exceptions import SoftTimeLimitExceeded

_MAX_SLEEP_S: Final = 1.0
_TIMES: Final = struct.Struct("dd")


@contextlib.contextmanager
def soft_time_limit(seconds: float) -> Iterator[None]:
    """Raise SoftTimeLimitExceeded in the main thread. Tasks may use SIGALRM themselves, and the SDK uses SIGUSR1."""

    def expire(*_: object) -> None:
        if is_running:
            raise SoftTimeLimitExceeded

    is_running = True
    signal.signal(signal.SIGVTALRM, expire)
    timer = threading.Timer(seconds, signal.pthread_kill, (threading.get_ident(), signal.SIGVTALRM))
    timer.start()
    try:
        yield
    finally:
        is_running = False
        timer.cancel()


def wait_for_turn(directory: str, task: str, per_second: float) -> float:
    """Wait briefly until the task can start and return 0, or return the seconds after which to try again.

    Postponed jobs get successive times, so that a backlog returns at the task's rate instead of all at once.
    """
    path = Path(directory, hashlib.sha256(task.encode()).hexdigest())
    path.touch()
    with path.open("r+b", buffering=0) as file:
        fcntl.flock(file, fcntl.LOCK_EX)
        now = time.monotonic()
        next_start, next_return = (max(now, moment) for moment in _TIMES.unpack(file.read() or bytes(_TIMES.size)))
        has_turn = next_start - now <= _MAX_SLEEP_S
        turn = next_start if has_turn else max(next_start, next_return)
        following = turn + 1 / per_second
        file.seek(0)
        file.write(_TIMES.pack(following, next_return) if has_turn else _TIMES.pack(next_start, following))
    if has_turn:
        time.sleep(turn - now)
    return 0 if has_turn else turn - now

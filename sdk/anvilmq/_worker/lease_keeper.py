"""Renews leases from a separate process, for a worker whose tasks can hold the GIL for longer than
a lease.

The worker writes one line to that process, the keeper, for each lease that it must keep, and
another when that lease has ended. The keeper waits for a third of the lease before it first renews,
so short jobs cause no calls. contrib/celery/DESIGN.md describes how the two processes work
together.
"""

import asyncio
import contextlib
import json
import logging
import math
import os
import pickle
import signal
import subprocess
import sys
import threading
import time
from collections.abc import Iterable
from pathlib import Path
from typing import IO, Any, Final, Literal

import msgspec

from anvilmq import errors
from anvilmq._producer.client import Client
from anvilmq._transport.settings import Settings
from anvilmq._worker.leases import RENEW_AT, Lease, LeaseTable
from anvilmq_proto.v1 import worker_service_pb2 as wire

_log = logging.getLogger("anvilmq.worker")

_TICK_S: Final = 0.25
_PAUSE_S: Final = 1.0
"""A longer gap between two ticks means that the worker was frozen, or that a task held the GIL.

This is the shortest lease that the broker allows, so no lease can expire unnoticed during a shorter
gap.
"""
_DOUBT_S: Final = 30.0
"""How long after such a pause the worker doubts the leases of its jobs.

Deliveries wait in the socket's buffer during the pause. They look new when the worker reads them,
although their leases may have expired. Reading and starting them takes time, so the doubt lasts
much longer than the next tick.
"""
_START_S: Final = 60.0
_MAX_RENEWALS: Final = 1_000
_PING: Final = "ping"
_STOP: Final = "stop"
# The first process exits at once, so that a task which waits for all of its children does not wait
# for the keeper.
_BOOTSTRAP: Final = f"""
import json, os, sys
if hasattr(os, "fork") and os.fork():
    os._exit(0)
sys.path[:] = json.loads(sys.argv[1])
from {__name__} import main
main()
"""


class LeaseKeeper:
    """The worker's side. Call `keep` on an event loop, and `ensure_running` and `stop` on another
    thread.
    """

    def __init__(self, settings: Settings) -> None:
        self._settings = msgspec.structs.replace(settings, transport="grpclib")
        self._process: subprocess.Popen[bytes] | None = None
        self._kept: dict[str, tuple[LeaseTable[Any], Lease[Any]]] = {}
        self._informed: subprocess.Popen[bytes] | None = None
        """The process that has been sent every lease in `_kept`, or None after a failed write.

        If it differs from `_process`, the next tick sends all of the leases again. Comparing the
        two needs no lock, although another thread replaces `_process`.
        """
        self._ticked_at = math.inf
        self._paused_at = -math.inf

    def ensure_running(self) -> None:
        """Start the keeper, or replace one that has died, and wait until it is ready."""
        if self._process is not None:
            # The keeper is not a child of this process, so only its pipe shows that it is alive.
            if self._write(_PING):
                return
            _log.warning("lease_keeper_restarted: the process that renews leases has exited")
        command = [sys.executable, "-P", "-c", _BOOTSTRAP, json.dumps(sys.path, default=str)]
        process = subprocess.Popen(
            command,
            bufsize=0,
            stdin=subprocess.PIPE,
            stdout=subprocess.PIPE,
            start_new_session=True,
        )
        assert process.stdin is not None
        with contextlib.suppress(OSError):
            os.write(process.stdin.fileno(), pickle.dumps((os.getpid(), self._settings)))
        # On Windows, `select` cannot wait for a pipe.
        reader = threading.Thread(target=_read_greeting, args=[process.stdout], daemon=True)
        reader.start()
        reader.join(_START_S)
        process.poll()  # Reap the first process.
        os.set_blocking(process.stdin.fileno(), False)
        self._process = process

    def stop(self) -> None:
        if self._process is not None:
            self._write(_STOP)

    @property
    def was_paused(self) -> bool:
        """Whether the worker has recently been frozen, so that a job it has just read may belong to
        another worker.
        """
        now = time.monotonic()
        return now - self._ticked_at > _PAUSE_S or now - self._paused_at < _DOUBT_S

    def keep(self, leases: LeaseTable[Any], lease: Lease[Any]) -> None:
        """Renew a lease until it leaves the table, which it does once the broker has acknowledged
        the job's outcome.
        """
        if self._ticked_at == math.inf:
            self._tick()
        self._kept[lease.token] = leases, lease
        self._tell([lease])

    def _tick(self) -> None:
        now = time.monotonic()
        if now - self._ticked_at > _PAUSE_S:
            self._paused_at = now
        self._ticked_at = now
        for token in [token for token, (leases, _) in self._kept.items() if not leases.find(token)]:
            del self._kept[token]
            self._write(token)
        if self._informed is not self._process:  # The keeper is new, or has missed a line.
            self._informed = self._process
            self._tell(lease for _, lease in self._kept.values())
        asyncio.get_running_loop().call_later(_TICK_S, self._tick)

    def _tell(self, leases: Iterable[Lease[Any]]) -> None:
        for lease in leases:
            self._write(
                f"{lease.token} {lease.job_id} {lease.lease_s} {0 if self.was_paused else lease.renew_at}"
            )

    def _write(self, line: str) -> bool:
        """Send a line without blocking. Return False if the keeper has exited."""
        assert self._process is not None
        assert self._process.stdin is not None
        try:
            # A short write to a pipe is atomic.
            os.write(self._process.stdin.fileno(), f"{line}\n".encode())
        except OSError as error:
            self._informed = None
            return isinstance(error, BlockingIOError)
        return True


def _read_greeting(output: IO[bytes]) -> None:
    with output:
        output.read(1)


class _Kept(msgspec.Struct):
    job_id: str
    lease_s: float
    renew_at: float


def main() -> None:
    """Run the keeper, which renews each lease when it is due, until its worker has gone."""
    # Ignore shutdown signals, because the worker's tasks continue during a graceful shutdown.
    for number in (signal.SIGTERM, signal.SIGINT):
        signal.signal(number, signal.SIG_IGN)
    worker_pid, settings = pickle.load(sys.stdin.buffer)  # noqa: S301 - written by the worker
    client = Client.over_grpc(settings)
    kept: dict[str, _Kept] = {}  # By lease token. The thread updates it from the worker's lines.
    threading.Thread(target=_read, args=[kept], daemon=True).start()
    os.write(1, b".")  # Tell the worker that the keeper has started.
    # Poll the worker's process instead of relying on the end of stdin. A process that a task has
    # forked can keep that pipe open after the worker's death.
    while (state := _state(worker_pid)) != "gone":
        now = time.monotonic()
        all_due = [(token, lease) for token, lease in list(kept.items()) if lease.renew_at <= now]
        due = all_due[:_MAX_RENEWALS]
        # A worker that a signal has stopped is not healthy, so its leases must expire.
        should_renew = bool(due) and state != "stopped"
        has_renewed = should_renew and _renew(client, due, kept)
        if not has_renewed:
            time.sleep(_TICK_S)
    os._exit(0)


def _read(kept: dict[str, _Kept]) -> None:
    for line in sys.stdin.buffer:
        token, *fields = line.decode().split()
        if token == _STOP:
            break
        if fields:
            kept[token] = _Kept(fields[0], float(fields[1]), float(fields[2]))
        else:
            kept.pop(token, None)
    os._exit(0)


def _renew(client: Client, due: list[tuple[str, _Kept]], kept: dict[str, _Kept]) -> bool:
    request, sent_at = wire.RenewLeasesRequest(), time.monotonic()
    for token, lease in due:
        request.leases.add(job_id=lease.job_id, lease_token=token)
    try:
        response = client.call(wire.RenewLeasesResponse, request, timeout_s=2).result()
    except errors.AnvilError:  # The worker's own session reports the outage.
        return False
    for _, lease in due:
        lease.renew_at = sent_at + lease.lease_s * RENEW_AT
    # This includes cancelled jobs. A responsive worker renews their leases itself, and a frozen one
    # must lose them.
    for interrupt in response.interrupts:
        kept.pop(interrupt.lease_token, None)
    return True


def _state(pid: int) -> Literal["running", "stopped", "gone"]:
    """Return the state of a process. Only Linux reports that one is stopped."""
    with contextlib.suppress(OSError):
        code = Path(f"/proc/{pid}/stat").read_bytes().rpartition(b")")[2].split()[0]
        return "stopped" if code == b"T" else "gone" if code == b"Z" else "running"
    try:
        # Windows would interrupt the process. Its pipe closes reliably, because it cannot fork.
        if hasattr(os, "fork"):
            os.kill(pid, 0)
    except OSError as error:
        return "gone" if isinstance(error, ProcessLookupError) else "running"
    return "running"

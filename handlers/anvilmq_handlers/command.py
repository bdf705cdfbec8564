"""Runs a local command for each attempt."""

import asyncio
import contextlib
import os
import signal
from collections.abc import Collection, Sequence
from typing import Final, cast

from anvilmq._worker import embedding
from anvilmq.context import Job
from anvilmq.outcomes import HandlerFailed
from anvilmq_handlers import details, settings
from anvilmq_handlers.output import LineSplitter, LogWriter, ResultBuffer, with_detail

KILL_AFTER_S: Final = 3.0
"""Time between SIGTERM and SIGKILL for an interrupted command."""
_DRAIN_S: Final = 2.0
"""Time for output to arrive after the command exits. A process that it left behind can keep the
pipes open forever.
"""
_STDOUT: Final = 1


class _Output(asyncio.SubprocessProtocol):
    """Collects a process's output. Unlike `asyncio.subprocess.Process`, it reports the exit before
    the pipes close.
    """

    def __init__(self, job: Job) -> None:
        self.stdout = ResultBuffer()
        self.log = LogWriter(job)
        self.exited = asyncio.Event()
        self.closed = asyncio.Event()
        self._stderr = LineSplitter()

    def pipe_data_received(self, fd: int, data: bytes) -> None:
        if fd == _STDOUT:
            self.stdout.feed(data)
        else:
            self.log.write(self._stderr.feed(data))

    def process_exited(self) -> None:
        self.exited.set()

    def connection_lost(self, exc: Exception | None) -> None:
        self.closed.set()

    def flush(self) -> None:
        self.log.write(self._stderr.finish())
        self.log.flush()


class CommandHandler:
    """Passes the payload on standard input. Standard output is the result, and standard error is
    the job's log.

    Args:
        command: The program and its arguments. No shell is involved.
        permanent_exit_codes: Exit codes that fail the job even if it has attempts left.
    """

    def __init__(self, command: Sequence[str], permanent_exit_codes: Collection[int] = ()) -> None:
        self._command = command
        self._permanent_exit_codes = permanent_exit_codes
        self._environment = settings.inherited_environment()

    async def run(self, job: Job, payload: bytes) -> object:
        """Run the command and return its result. Raises HandlerFailed."""
        with embedding.share_restart_grace(job) as variables:
            environment = self._environment | details.variables(job) | variables
            return await self._run(job, payload, environment)

    async def _run(self, job: Job, payload: bytes, environment: dict[str, str]) -> object:
        program, output = self._command[0], _Output(job)
        try:
            # A session of its own keeps Ctrl-C from reaching the command, and lets us signal its
            # children too.
            process, _ = await asyncio.get_running_loop().subprocess_exec(
                lambda: output,
                *self._command,
                env=environment,
                start_new_session=True,
            )
        except OSError as error:
            raise HandlerFailed(f"cannot run {program}: {error.strerror}") from None
        try:
            stdin = cast("asyncio.WriteTransport", process.get_pipe_transport(0))
            stdin.write(payload)
            stdin.close()
            await output.exited.wait()
        finally:
            await _stop(process, output)
        if code := process.get_returncode():
            ending = f"exited with code {code}" if code > 0 else f"was killed by signal {-code}"
            message = with_detail(f"{program} {ending}", output.log.last_line)
            raise HandlerFailed(message, permanent=code in self._permanent_exit_codes)
        return output.stdout.result(job)


async def _stop(process: asyncio.SubprocessTransport, output: _Output) -> None:
    """End the command and every process that it started."""
    try:
        if output.exited.is_set():
            await _wait(output.closed, _DRAIN_S)
        else:
            _signal_group(process, signal.SIGTERM)
            await _wait(output.closed, KILL_AFTER_S)
    finally:
        _signal_group(process, signal.SIGKILL)
        output.flush()
        try:
            await _wait(output.closed, _DRAIN_S)
        finally:
            process.close()
            output.flush()


async def _wait(event: asyncio.Event, timeout_s: float) -> None:
    with contextlib.suppress(TimeoutError):
        async with asyncio.timeout(timeout_s):
            await event.wait()


def _signal_group(process: asyncio.SubprocessTransport, number: int) -> None:
    with contextlib.suppress(ProcessLookupError, PermissionError):
        os.killpg(process.get_pid(), number)

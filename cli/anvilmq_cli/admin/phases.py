"""Shows the progress of an operation that has several phases."""

from __future__ import annotations

from contextlib import ExitStack
from typing import TYPE_CHECKING

from anvilmq_cli.output.progress import Progress

if TYPE_CHECKING:
    from anvilmq.rpc.connection import Clock
    from anvilmq_cli.output.terminal import Terminal


class Phases(ExitStack):
    """A context manager that prints the name of each phase, and shows one progress bar at a
    time.
    """

    def __init__(self, terminal: Terminal, clock: Clock) -> None:
        super().__init__()
        self._terminal = terminal
        self._clock = clock
        self._step = ""
        self._progress: Progress | None = None
        self._done = 0

    def update(self, phase: str, done_bytes: int, total_bytes: int) -> None:
        """Report the current phase. If `total_bytes` is below 1 MiB, only its name is printed."""
        self.count(phase, done_bytes >> 20, total_bytes >> 20, unit="MiB")

    def count(self, phase: str, done: int, total: int, *, unit: str) -> None:
        """Report a phase that is measured in any unit."""
        if phase != self._step:
            self.close()
            self._step, self._progress, self._done = phase, None, 0
            if phase:
                self._terminal.note(f"{phase}...")
            if total:
                self._progress = self.enter_context(
                    Progress(self._terminal, self._clock, phase, unit=unit, total=total)
                )
        if self._progress is not None:
            self._progress.add(done - self._done)
            self._done = done

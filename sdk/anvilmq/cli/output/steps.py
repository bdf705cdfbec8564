"""Shows the progress of an operation that has several steps."""

from __future__ import annotations

from contextlib import ExitStack
from typing import TYPE_CHECKING

from anvilmq.cli.output.progress import Progress

if TYPE_CHECKING:
    from anvilmq._clock import Clock
    from anvilmq.cli.output.terminal import Terminal


class Steps(ExitStack):
    """A context manager that shows one progress bar at a time."""

    def __init__(self, terminal: Terminal, clock: Clock) -> None:
        super().__init__()
        self._terminal = terminal
        self._clock = clock
        self._step = ""
        self._progress: Progress | None = None
        self._done_mib = 0

    def update(self, step: str, done_bytes: int, total_bytes: int) -> None:
        """Report the current step. If `total_bytes` is 0, only its name is printed."""
        if step != self._step:
            self.close()
            self._step, self._progress, self._done_mib = step, None, 0
            if total_bytes:
                progress = Progress(self._terminal, self._clock, step, unit="MiB", total=total_bytes >> 20)
                self._progress = self.enter_context(progress)
            elif step:
                self._terminal.note(f"{step}...")
        if self._progress is not None:
            self._progress.add((done_bytes >> 20) - self._done_mib)
            self._done_mib = done_bytes >> 20

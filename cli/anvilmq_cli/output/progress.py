"""Reports progress on stderr as a bar on a terminal, or as a line every five seconds otherwise."""

from __future__ import annotations

from typing import TYPE_CHECKING, Final, Self

from anvilmq_common import time_text

if TYPE_CHECKING:
    import rich.progress

    from anvilmq.rpc.connection import Clock
    from anvilmq_cli.output.terminal import Terminal

REPORT_INTERVAL_S: Final = 5.0


class Progress:
    """A context manager that reports progress towards `total`, which is None if unknown."""

    def __init__(
        self, terminal: Terminal, clock: Clock, label: str, *, unit: str, total: int | None
    ) -> None:
        self._terminal = terminal
        self._clock = clock
        self._label = label
        self._unit = unit
        self._total = total
        self._done = 0
        self._started_at = clock.monotonic()
        self._reported_at = self._started_at
        self._bar: rich.progress.Progress | None = None

    def __enter__(self) -> Self:
        if self._terminal.err_is_tty and not self._terminal.quiet:
            self._bar = self._open_bar()
        return self

    def __exit__(self, *_: object) -> None:
        if self._bar is not None:
            self._bar.stop()
            self._bar = None

    def add(self, count: int) -> None:
        """Record that `count` more items are done."""
        self._done += count
        if self._bar is not None:
            self._bar.update(self._bar.task_ids[0], completed=self._done)
        elif self._clock.monotonic() - self._reported_at >= REPORT_INTERVAL_S:
            self._reported_at = self._clock.monotonic()
            self._terminal.note(self.line())

    def line(self) -> str:
        """Return a status line such as "load: 1200 of 5000 lines (24%), 400/s, 9s left"."""
        took_s = self._clock.monotonic() - self._started_at
        rate = self._done / took_s if took_s > 0 else 0.0
        parts = [self._count(), f"{rate:.0f}/s"]
        if self._total is not None and rate > 0:
            parts.append(
                f"{time_text.short(round(max(self._total - self._done, 0) / rate * 1_000))} left"
            )
        return f"{self._label}: {', '.join(parts)}"

    def _count(self) -> str:
        if self._total is None:
            return f"{self._done} {self._unit}"
        share = 100 * self._done // self._total if self._total else 100
        return f"{self._done} of {self._total} {self._unit} ({share}%)"

    def _open_bar(self) -> rich.progress.Progress:
        from rich.console import Console
        from rich.progress import (
            BarColumn,
            MofNCompleteColumn,
            ProgressColumn,
            Task,
            TextColumn,
            TimeRemainingColumn,
        )
        from rich.progress import Progress as Bar
        from rich.text import Text

        class Rate(ProgressColumn):
            def render(self, task: Task) -> Text:
                return Text(f"{task.speed or 0:.0f}/s")

        bar = Bar(
            TextColumn("{task.description}"),
            BarColumn(),
            MofNCompleteColumn(),
            Rate(),
            TimeRemainingColumn(),
            console=Console(file=self._terminal.stderr),
            transient=True,
        )
        bar.add_task(self._label, total=self._total)
        bar.start()
        return bar

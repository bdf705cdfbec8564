"""Adds jobs from a file in sequential batches, which preserves their order.

Each line's idempotency key is derived from the file's hash and the line number, so a second run
adds no duplicates.
"""

from __future__ import annotations

import asyncio
import json
import random
import re
import secrets
from collections.abc import Iterator
from functools import partial
from pathlib import Path
from typing import IO, TYPE_CHECKING, Final, NamedTuple

import msgspec

from anvilmq import errors
from anvilmq.rpc.connection import retry
from anvilmq_cli import exits
from anvilmq_cli.calls.retrying import RETRY_BUDGET_S, Retrier
from anvilmq_cli.input import job_specs
from anvilmq_cli.jobs.json_lines import MAX_LINE_BYTES, Line, Source
from anvilmq_cli.output.progress import Progress
from anvilmq_manifests.field_paths import camel_case
from anvilmq_proto.v1 import job_service_pb2 as jobs
from anvilmq_proto.v1.types_pb2 import JobSpec

if TYPE_CHECKING:
    from anvilmq.admin import Admin
    from anvilmq_cli.context import Cli

BATCH_JOBS: Final = 1_000
BATCH_BYTES: Final = 8 << 20
"""Half of the broker's request limit. A longer line is sent in a batch of its own."""
_MAX_PRINTED_ERRORS: Final = 10
_TRANSIENT: Final = frozenset({8, 14})  # RESOURCE_EXHAUSTED, UNAVAILABLE


class Item(NamedTuple):
    """A line and the job that it describes."""

    line: Line
    spec: JobSpec


class Totals(msgspec.Struct):
    """The number of lines with each outcome."""

    added: int = 0
    existing: int = 0
    rejected: int = 0

    def text(self) -> str:
        """Format the nonzero counts."""
        parts = [
            f"{self.added} added",
            f"{self.existing} already existed",
            f"{self.rejected} rejected",
        ]
        return ", ".join(part for part in parts if not part.startswith("0 ")) or "nothing added"


class RejectedLines:
    """A JSON Lines file of rejected input, created on the first rejection."""

    def __init__(self, path: Path, cli: Cli) -> None:
        self.path = path
        self._cli = cli
        self._file: IO[str] | None = None
        self._count = 0

    def write(self, line: Line, error: errors.CallError | job_specs.LineError) -> None:
        """Record a line and its error. The first few errors are also printed."""
        if self._file is None:
            try:
                self._file = self.path.open("w", encoding="utf-8")
            except OSError as cause:
                raise exits.CommandExit(
                    exits.FAILED,
                    f"error: cannot write {self.path}: {cause.strerror}; choose another file with --rejected",
                ) from cause
        details = _error_details(error)
        record = {
            "line": line.number,
            **details,
            "input": line.text.decode(errors="backslashreplace"),
        }
        self._file.write(f"{json.dumps(record, ensure_ascii=False)}\n")
        self._count += 1
        if self._count <= _MAX_PRINTED_ERRORS:
            self._cli.terminal.error(_describe(line, details))
        elif self._count == _MAX_PRINTED_ERRORS + 1:
            self._cli.terminal.error(f"more lines were rejected; see {self.path} for the full list")

    def close(self) -> None:
        """Close the file if it was opened."""
        if self._file is not None:
            self._file.close()

    def remove_stale(self) -> None:
        """Delete the file from an earlier run if this run rejected nothing."""
        if self._file is None:
            self.path.unlink(missing_ok=True)


class Loader:
    """Sends the lines of an input file to the broker."""

    def __init__(
        self, cli: Cli, admin: Admin, queue: str, name: str | None, rejected: RejectedLines
    ) -> None:
        self._cli = cli
        self._admin = admin
        self._queue = queue
        self._name = name
        self._rejected = rejected
        self._retrier = Retrier(cli.clock, cli.terminal.note)
        # With a producer ID, the broker replays its original response to a retried batch, so the
        # totals stay correct.
        self._producer_id = secrets.token_hex(8)
        self._seq = 0
        self.totals = Totals()

    async def send_all(self, source: Source) -> None:
        """Add the valid lines and record the rejected ones. If interrupted, say how to resume."""
        terminal = self._cli.terminal
        progress = Progress(terminal, self._cli.clock, "load", unit="lines", total=source.count)
        try:
            with progress:
                for batch, invalid in self._batches(source):
                    for line, problem in invalid:
                        self._reject(line, problem)
                    await self._send(batch)
                    progress.add(len(batch) + len(invalid))
        except errors.AnvilError, asyncio.CancelledError:
            terminal.error(
                f"stopped: {self.totals.text()} out of {source.count} lines. "
                "Run the same command to resume without duplicates."
            )
            raise

    async def send_atomically(self, source: Source) -> None:
        """Add all lines in one transaction. Raises AtomicLoadError if any line is rejected."""
        items = [self._item(line, source) for line in source.lines()]
        if not items:
            return
        request = self._request([item.spec for item in items], jobs.ATOMICITY_ALL_OR_NOTHING)
        try:
            response = await self._retrier.call(partial(self._admin.add_job_bulk, request))
        except errors.CallError as error:
            if error.index is None:
                raise
            raise AtomicLoadError(items[error.index].line, error) from error
        self._count(items, response)

    def _item(self, line: Line, source: Source) -> Item:
        try:
            return Item(line, self._spec(line, source))
        except job_specs.LineError as problem:
            raise AtomicLoadError(line, problem) from problem

    def _batches(
        self, source: Source
    ) -> Iterator[tuple[list[Item], list[tuple[Line, job_specs.LineError]]]]:
        """Yield each batch of parsed jobs together with the lines that failed to parse."""
        batch: list[Item] = []
        invalid: list[tuple[Line, job_specs.LineError]] = []
        size = 0
        for line in source.lines():
            if len(batch) + len(invalid) == BATCH_JOBS or size + len(line.text) > BATCH_BYTES:
                yield batch, invalid
                batch, invalid, size = [], [], 0
            try:
                batch.append(Item(line, self._spec(line, source)))
            except job_specs.LineError as problem:
                invalid.append((line, problem))
            size += len(line.text)
        yield batch, invalid

    def _spec(self, line: Line, source: Source) -> JobSpec:
        if len(line.text) > MAX_LINE_BYTES:
            raise job_specs.LineError(f"is longer than {MAX_LINE_BYTES >> 20} MiB")
        spec = job_specs.from_line(line.text, self._queue, self._name)
        if not spec.idempotency_key:
            spec.idempotency_key = f"load:{source.digest[:32]}:{line.number}"
        return spec

    async def _send(self, batch: list[Item]) -> None:
        """Send a batch, retrying until every job is added or permanently rejected."""
        stuck_since = self._cli.clock.monotonic()
        while batch:
            request = self._request([item.spec for item in batch], jobs.ATOMICITY_PER_ITEM)
            response = await self._retrier.call(partial(self._admin.add_job_bulk, request))
            to_retry, last_error = self._count(batch, response)
            if len(to_retry) < len(batch):
                stuck_since = self._cli.clock.monotonic()
            if last_error is not None:
                stuck_s = self._cli.clock.monotonic() - stuck_since
                if stuck_s > RETRY_BUDGET_S:
                    raise last_error
                await self._cli.clock.sleep(retry.delay_s(stuck_s, random.random(), last_error))
            batch = to_retry

    def _request(self, specs: list[JobSpec], atomic: jobs.Atomicity) -> jobs.AddJobBulkRequest:
        self._seq += 1
        return jobs.AddJobBulkRequest(
            jobs=specs, atomic=atomic, producer_id=self._producer_id, seq=self._seq
        )

    def _count(
        self, batch: list[Item], response: jobs.AddJobBulkResponse
    ) -> tuple[list[Item], errors.CallError | None]:
        """Update the totals from a response. Return the items to retry and the last transient
        error.
        """
        to_retry: list[Item] = []
        last_error: errors.CallError | None = None
        for item_error in response.errors:
            item, error = batch[item_error.index], errors.from_item_error(item_error)
            if error.code in _TRANSIENT:
                to_retry.append(item)
                last_error = error
            else:
                self._reject(item.line, error)
        existing = sum(earlier.existing for earlier in response.earlier)
        self.totals.existing += existing
        self.totals.added += len(batch) - len(response.errors) - existing
        if self._cli.printer.format.value == "name":
            for job_id in filter(None, response.job_ids):
                self._cli.terminal.out(job_id)
        return to_retry, last_error

    def _reject(self, line: Line, error: errors.CallError | job_specs.LineError) -> None:
        self.totals.rejected += 1
        self._rejected.write(line, error)


class AtomicLoadError(Exception):
    """An invalid line aborted an atomic load."""

    def __init__(self, line: Line, error: errors.CallError | job_specs.LineError) -> None:
        details = _error_details(error)
        super().__init__(f"{_describe(line, details)}; nothing was added")
        self.error = error


def _error_details(error: errors.CallError | job_specs.LineError) -> dict[str, str]:
    if isinstance(error, job_specs.LineError):
        return {"reason": "INVALID_LINE", "field": error.field, "message": str(error)}
    return {"reason": error.reason, "field": next(iter(error.fields), ""), "message": error.message}


def _describe(line: Line, details: dict[str, str]) -> str:
    """Format an error, spelling the field in snake_case or camelCase to match the line."""
    field = re.sub(r"^jobs\[\d+\]\.", "", details["field"])
    message = details["message"].removeprefix(f"{details['field']}: ").removeprefix(f"{field}: ")
    field = re.sub(
        r"\w+",
        lambda name: name[0] if f'"{name[0]}"'.encode() in line.text else camel_case(name[0]),
        field,
    )
    return f"line {line.number}: {field}{': ' if field else ''}{message} ({details['reason']})"

"""Formats worker logs as plain text on a terminal and as JSON otherwise."""

from __future__ import annotations

import logging
from datetime import UTC, datetime
from typing import TYPE_CHECKING, Final

import msgspec

from anvilmq._worker.logs import JobFields
from anvilmq.cli.output.terminal import escape_controls

if TYPE_CHECKING:
    from typing import TextIO

_FIELDS: Final = ("queue", "job_id", "job_name", "attempt", "worker_id", "err_type", "reason")


def write_to(stream: TextIO) -> None:
    """Configure the root logger to write INFO and above to a stream, tagged with the current job."""
    handler = logging.StreamHandler(stream)
    handler.setFormatter(PlainLines() if stream.isatty() else JsonLines())
    handler.addFilter(JobFields())
    logging.basicConfig(level=logging.INFO, handlers=[handler])


class JsonLines(logging.Formatter):
    """Formats each record as one JSON object that includes the current job's fields."""

    def format(self, record: logging.LogRecord) -> str:
        line: dict[str, object] = {
            "ts": datetime.fromtimestamp(record.created, UTC).isoformat(timespec="milliseconds"),
            "level": record.levelname.lower(),
            "logger": record.name,
            "event": record.getMessage(),
        }
        line |= {name: getattr(record, name) for name in _FIELDS if hasattr(record, name)}
        if record.exc_info:
            line["stack"] = self.formatException(record.exc_info)
        elif record.exc_text:
            line["stack"] = record.exc_text
        # File names can contain lone surrogates, which UTF-8 cannot encode.
        line |= {name: text.encode(errors="replace").decode() for name, text in line.items() if isinstance(text, str)}
        return msgspec.json.encode(line, enc_hook=str).decode()


class PlainLines(logging.Formatter):
    """Formats each record as its time, level, message and job ID."""

    def __init__(self) -> None:
        super().__init__("%(asctime)s %(levelname)-7s %(message)s%(job)s", "%H:%M:%S")

    def format(self, record: logging.LogRecord) -> str:
        job_id = getattr(record, "job_id", "")
        record.job = f" [{job_id}]" if job_id and job_id not in record.getMessage() else ""
        return escape_controls(super().format(record))

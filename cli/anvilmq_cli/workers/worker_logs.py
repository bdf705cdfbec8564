"""Formats worker logs as plain text on a terminal and as JSON otherwise."""

from __future__ import annotations

import contextlib
import json
import logging
from collections.abc import Iterator
from datetime import UTC, datetime
from typing import TYPE_CHECKING, Final, Literal

import msgspec

from anvilmq._worker.logs import JobFields
from anvilmq.job_logs import JobLogHandler
from anvilmq_cli.output.terminal import escape_controls

if TYPE_CHECKING:
    from typing import TextIO

LogFormat = Literal["auto", "text", "json"]
LogLevel = Literal["debug", "info", "warning", "error"]

_STANDARD_FIELDS: Final = frozenset({*vars(logging.makeLogRecord({})), "message", "asctime", "job"})


@contextlib.contextmanager
def configured(
    stream: TextIO, level: LogLevel | None, log_format: LogFormat | None
) -> Iterator[None]:
    """Configure logging around the app's import. Flags override the app's configuration, which
    overrides the default.
    """
    handler = logging.StreamHandler(stream)
    is_text = stream.isatty() if log_format in (None, "auto") else log_format == "text"
    handler.setFormatter(PlainLines() if is_text else JsonLines())
    root = logging.getLogger()
    root.setLevel((level or "info").upper())
    # Injected instrumentation adds a handler that only exports. It must not silence the console.
    exporters = [one for one in root.handlers if not isinstance(one, logging.StreamHandler)]
    # The root logger has no handler during the import, because `logging.basicConfig` would then do
    # nothing.
    last_resort, logging.lastResort = logging.lastResort, handler
    try:
        yield
    finally:
        logging.lastResort = last_resort
    for existing in list(root.handlers):
        if type(existing) is logging.StreamHandler and (log_format or _has_basic_format(existing)):
            root.removeHandler(existing)
    of_app = [existing for existing in root.handlers if existing not in exporters]
    if log_format or all(isinstance(existing, JobLogHandler) for existing in of_app):
        root.addHandler(handler)
    if level:
        root.setLevel(level.upper())
    for existing in root.handlers:
        existing.addFilter(JobFields())


def _has_basic_format(handler: logging.Handler) -> bool:
    """Return whether the app chose no format. A call such as `logging.info` installs this handler
    implicitly.
    """
    return getattr(handler.formatter, "_fmt", None) == logging.BASIC_FORMAT


class JsonLines(logging.Formatter):
    """Formats each record as one JSON object that includes its `extra` fields and the current job's
    fields.
    """

    def format(self, record: logging.LogRecord) -> str:
        line: dict[str, object] = {
            "ts": datetime.fromtimestamp(record.created, UTC).isoformat(timespec="milliseconds"),
            "level": record.levelname.lower(),
            "logger": record.name,
            "event": record.getMessage(),
        }
        for name, value in vars(record).items():
            if name not in _STANDARD_FIELDS and not name.startswith("_"):
                line.setdefault(name, value)
        if record.exc_info:
            line["stack"] = self.formatException(record.exc_info)
        elif record.exc_text:
            line["stack"] = record.exc_text
        # File names can contain lone surrogates, which UTF-8 cannot encode.
        line |= {
            name: text.encode(errors="replace").decode()
            for name, text in line.items()
            if isinstance(text, str)
        }
        try:
            return _escape_json(msgspec.json.encode(line, enc_hook=str).decode())
        except (
            TypeError,
            ValueError,
            RecursionError,
        ):  # An extra field has a key or a string that JSON cannot hold.
            return json.dumps({name: str(value) for name, value in line.items()})


def _escape_json(line: str) -> str:
    """Escape the controls that JSON allows, such as U+009B, because logs are read on terminals."""
    if line.isprintable():
        return line
    return "".join(char if char.isprintable() else json.dumps(char)[1:-1] for char in line)


class PlainLines(logging.Formatter):
    """Formats each record as its time, level, message and job ID."""

    def __init__(self) -> None:
        super().__init__("%(asctime)s %(levelname)-7s %(message)s%(job)s", "%H:%M:%S")

    def format(self, record: logging.LogRecord) -> str:
        job_id = getattr(record, "job_id", "")
        record.job = f" [{job_id}]" if job_id and job_id not in record.getMessage() else ""
        return escape_controls(super().format(record))

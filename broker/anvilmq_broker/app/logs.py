"""Configures structured logging to stderr for all broker processes."""

import logging
import sys

import structlog

from anvilmq_broker.app.settings import Settings, log_as_json


def configure(settings: Settings, process: str) -> None:
    """Set up logging at startup. `process` is added to every entry, such as "gateway-0"."""
    level = getattr(logging, settings.log_level.upper())
    as_json = log_as_json(settings)
    renderer = (
        structlog.processors.JSONRenderer()
        if as_json
        else structlog.dev.ConsoleRenderer(colors=sys.stderr.isatty())
    )
    structlog.configure(
        processors=[
            structlog.contextvars.merge_contextvars,
            structlog.processors.add_log_level,
            structlog.processors.TimeStamper(fmt="iso", utc=True, key="ts"),
            structlog.processors.format_exc_info,
            renderer,
        ],
        wrapper_class=structlog.make_filtering_bound_logger(level),
        # Write each line with a single call. Unbuffered print() uses two, so output from different
        # processes could interleave.
        logger_factory=structlog.WriteLoggerFactory(sys.stderr),
        cache_logger_on_first_use=True,
    )
    # All tasks inherit this context, so binding it once is enough.
    structlog.contextvars.bind_contextvars(process=process)
    # Injected instrumentation adds a handler, which would otherwise turn this call into a no-op.
    logging.basicConfig(level=max(level, logging.WARNING), stream=sys.stderr, force=True)

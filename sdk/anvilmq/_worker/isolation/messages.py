"""The messages that a worker and its child processes exchange over a private socket pair."""

from typing import Any, NamedTuple

from anvilmq._jobs.attempts import Cause
from anvilmq._transport.settings import Settings


class AppLocation(NamedTuple):
    """Describes how to import the app. `preparation` is the argument for
    `multiprocessing.spawn.prepare`.
    """

    module: str
    attribute: str
    preparation: dict[str, Any]


class Setup(NamedTuple):
    """The first message to a child. `middleware` lists the class names that the child's app must
    have.
    """

    app: AppLocation
    settings: Settings
    middleware: list[str]
    log_level: int
    log_handlers: frozenset[str] = frozenset()


class StartJob(NamedTuple):
    delivery: bytes
    deadline_ms: int
    handler_module: str


class Interrupt(NamedTuple):
    cause: Cause
    text: str


class RestartGrace(NamedTuple):
    """Passes on the times of an attempt that an outage changes. The processes share both clocks."""

    until: float
    outage_until: float
    gives_up_at: float
    deadline_ms: int


class Stop(NamedTuple):
    """Asks an idle child to run its shutdown hooks and exit."""


class Ready(NamedTuple):
    """Reports that a child has started, or the traceback of the error that prevented it."""

    error: str = ""


class Progress(NamedTuple):
    token: str
    progress_json: str


class Blocked(NamedTuple):
    token: str
    reason: str
    message: str


class JobLog(NamedTuple):
    token: str
    level: str
    line: str


class Calling(NamedTuple):
    """Reports whether a handler that has a timeout is waiting for the broker."""

    token: str
    is_pending: bool


class KillAfter(NamedTuple):
    token: str
    seconds: float


class LogRecord(NamedTuple):
    """A flattened record, and the keys of the handlers that have already received it in the
    child.
    """

    fields: dict[str, object]
    handled: frozenset[str] = frozenset()


class Stopped(NamedTuple):
    """Reports that a handler has ended after an interrupt that decides its outcome, and where it
    was at the time.
    """

    stack: str


class Finished(NamedTuple):
    settlement: bytes
    is_final: bool
    resident_bytes: int | None
    """None if the child must be replaced."""

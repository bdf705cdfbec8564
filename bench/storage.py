"""Helpers for benchmarks that call the broker's storage layer directly, without gRPC."""

import secrets
from collections.abc import Iterator, Sequence
from contextlib import contextmanager
from pathlib import Path
from typing import Any

from anvilmq_broker.domain.messages.adding import PolicyPatch
from anvilmq_broker.domain.messages.attempts import Settlement
from anvilmq_broker.domain.state import SettleOutcome
from anvilmq_broker.store import protocol
from anvilmq_broker.store.db.libsql.database import FileDatabase
from anvilmq_broker.store.store import SqlStore
from bench.messages import MAX_ATTEMPTS, trace_headers

QUEUE = "bench"


class RandomSource:
    """Generates real lease tokens, so that their cost is included."""

    def token(self) -> str:
        return secrets.token_urlsafe(16)

    def spread(self) -> float:
        return 0.5


@contextmanager
def fresh_store(directory: Path) -> Iterator[SqlStore]:
    store = SqlStore(FileDatabase(directory / "data", durability="full"), rng=RandomSource())
    store.start()
    try:
        yield store
    finally:
        store.stop()


def standard_options() -> dict[str, Any]:
    """Return the NewJob fields of the standard job."""
    return {"policy": PolicyPatch(MAX_ATTEMPTS), "headers": trace_headers()}


def completions(started: Sequence[protocol.Started]) -> list[Settlement]:
    return [
        Settlement(
            one.delivery.number, one.delivery.created_ms, one.delivery.token, SettleOutcome.COMPLETE
        )
        for one in started
    ]

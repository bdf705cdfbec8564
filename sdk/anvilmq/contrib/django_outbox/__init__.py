"""A Django app that adds jobs inside database transactions.

Add it to `INSTALLED_APPS`, and run `migrate`.
"""

import dataclasses
from collections.abc import Callable, Collection, Sequence
from typing import Any, Unpack

from django import db
from django.apps import apps as installed_apps
from django.db import transaction
from django.db.models import Max, Min

from anvilmq import outbox
from anvilmq.app import Anvil
from anvilmq.contrib.django import require_job
from anvilmq.durations import Duration
from anvilmq.jobs import JobRef, Spec
from anvilmq.options import SpecOptions
from anvilmq_proto.v1 import types_pb2

__all__ = ["add", "add_relay"]


def add[A](
    job: JobRef[A, Any],
    args: A,
    *,
    using: str = db.DEFAULT_DB_ALIAS,
    **options: Unpack[SpecOptions],
) -> None:
    """Store a job in the current transaction.

    A relay adds it if, and only if, the transaction commits.

    Args:
        job: The job to add.
        args: The payload.
        using: The database alias.
        **options: Options for this job. See `SpecOptions`.

    Raises:
        PayloadInvalid: The payload cannot be encoded.
        TypeError: An option is unknown or has the wrong type.
        ValueError: An option has an invalid value.
    """
    require_job(job)
    _rows(using).create(**outbox.encode(job.spec(args, **options)))


def add_relay(
    app: Anvil, *, using: str = db.DEFAULT_DB_ALIAS, poll_interval: Duration = outbox.POLL_INTERVAL
) -> outbox.Relay:
    """Make each of the app's workers relay the outbox.

    Args:
        app: The app whose broker receives the jobs.
        using: The database alias.
        poll_interval: How often to check an empty outbox.

    Returns:
        The relay, whose `flush` method tests can call.
    """
    if earlier := _find_relay(app, using):
        app.relays.remove(earlier)
    relay = outbox.Relay(app, _Table(using), poll_interval)
    app.relays.append(relay)
    return relay


def _rows(using: str) -> Any:
    # Django imports this package before it can load models.
    return installed_apps.get_model("anvilmq", "OutboxRow").objects.using(using)


def _fetch(rows: Any, limit: int) -> list[outbox.Row]:
    return [
        outbox.Row(row_id, lane, bytes(job) if isinstance(job, memoryview) else job, queue)
        for row_id, lane, job, queue in rows.values_list("id", "lane", "job", "queue")[:limit]
    ]


def _find_relay(app: Anvil, using: str) -> outbox.Relay | None:
    return next((relay for relay in app.relays if relay._table == _Table(using)), None)  # noqa: SLF001


def _add_with_key(spec: Spec[Any], key: str, using: str) -> None:
    """Store a job that has no group, so that `_find_job` can find it by a unique key."""
    _rows(using).create(**outbox.encode(spec) | {"lane": key})


def _find_job(key: str, using: str) -> types_pb2.JobSpec | None:
    rows = _fetch(_rows(using).filter(lane=key), 1)
    return outbox.decode(rows[0]) if rows else None


@dataclasses.dataclass
class _Table:
    using: str

    def fetch_new(
        self, limit: int, *, except_queues: Collection[str] = (), newest: bool = False
    ) -> list[outbox.Row]:
        rows = _rows(self.using).filter(retry_at_ms=0).exclude(queue__in=except_queues)
        return _fetch(rows.order_by("-id" if newest else "id"), limit)

    def fetch_due(self, limit: int, now_ms: int) -> list[outbox.Row]:
        return _fetch(
            _rows(self.using).filter(retry_at_ms__range=(1, now_ms)).order_by("retry_at_ms", "id"),
            limit,
        )

    def find_earlier(self, rows: Sequence[outbox.Row]) -> dict[str, tuple[int, int]]:
        ids = [row.id for row in rows]
        others = (
            _rows(self.using)
            .filter(id__lt=max(ids), lane__in={row.lane for row in rows})
            .exclude(id__in=ids)
        )
        lanes = others.values_list("lane").annotate(Min("id"), Max("retry_at_ms"))
        return {lane: (first_id, retry_at_ms) for lane, first_id, retry_at_ms in lanes}

    def measure(self) -> tuple[int, int, outbox.Row | None]:
        rows = _rows(self.using)
        return (
            rows.count(),
            rows.filter(retry_at_ms__gt=0).count(),
            next(iter(_fetch(rows.order_by("id"), 1)), None),
        )

    def delete(self, ids: Sequence[int]) -> None:
        self._change(ids, lambda rows: rows.delete())

    def postpone(self, ids: Sequence[int], error: str, retry_at_ms: int) -> None:
        self._change(ids, lambda rows: rows.update(error=error, retry_at_ms=retry_at_ms))

    def _change(self, ids: Sequence[int], change: Callable[[Any], object]) -> None:
        # For a list of keys, InnoDB may scan the table and wait for the rows of open transactions.
        batches = (
            [[row_id] for row_id in ids] if db.connections[self.using].vendor == "mysql" else [ids]
        )
        with transaction.atomic(self.using):
            for batch in batches:
                change(_rows(self.using).filter(id__in=batch))

    def disconnect(self) -> None:
        db.connections[self.using].close()

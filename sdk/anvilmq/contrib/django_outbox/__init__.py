"""A Django app that adds jobs inside database transactions. Add it to `INSTALLED_APPS`, and run `migrate`."""

from __future__ import annotations

from collections.abc import Sequence
from typing import Any, TypeVar, Unpack

from django import db
from django.apps import apps as installed_apps

from anvilmq import outbox
from anvilmq.app import Anvil
from anvilmq.durations import Duration
from anvilmq.jobs import JobRef
from anvilmq.options import SpecOptions

__all__ = ["add", "add_relay"]

A = TypeVar("A")


def add(job: JobRef[A, Any], args: A, *, using: str = db.DEFAULT_DB_ALIAS, **options: Unpack[SpecOptions]) -> None:
    """Store a job in the current transaction. A relay adds it if, and only if, the transaction commits.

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
    relay = outbox.Relay(app, _Table(using), poll_interval)
    app.relays.append(relay)
    return relay


def _rows(using: str) -> Any:
    # Django imports this package before it can load models.
    return installed_apps.get_model("anvilmq", "OutboxRow").objects.using(using)


class _Table:
    def __init__(self, using: str) -> None:
        self._using = using

    def fetch(self, limit: int, now_ms: int) -> list[outbox.Row]:
        rows = _rows(self._using)
        ready = rows.exclude(lane__in=rows.filter(retry_at_ms__gt=now_ms).values("lane")).order_by("id")
        return [
            outbox.Row(row_id, lane, bytes(job)) for row_id, lane, job in ready.values_list("id", "lane", "job")[:limit]
        ]

    def delete(self, ids: Sequence[int]) -> None:
        _rows(self._using).filter(id__in=ids).delete()

    def postpone(self, row_id: int, error: str, retry_at_ms: int) -> None:
        _rows(self._using).filter(id=row_id).update(error=error, retry_at_ms=retry_at_ms)

    def disconnect(self) -> None:
        db.connections[self._using].close()

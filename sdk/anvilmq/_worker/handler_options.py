"""Applies a handler's limits to jobs from other clients, and warns about `@app.job` options that do
not apply.
"""

import asyncio
import logging
import math
import shlex
from collections import defaultdict
from collections.abc import Iterable, Sequence
from typing import Any, Final

from google.protobuf.message import Message

from anvilmq import errors, options
from anvilmq._producer.client import Client
from anvilmq.jobs import JobDef, Registry
from anvilmq_proto.v1 import job_service_pb2 as jobs
from anvilmq_proto.v1 import types_pb2 as types
from anvilmq_proto.v1 import worker_service_pb2 as wire

_log = logging.getLogger("anvilmq.worker")

MAX_HANDLERS: Final = 1_000
MAX_ATTEMPTS: Final = 1_000
MAX_TIMEOUT_MS: Final = 100 * 365 * 86_400_000
MAX_COMPARED_SCHEDULERS: Final = 20
"""Limits the requests and warnings for a handler that has a scheduler per customer."""


def declare_limits(
    definitions: Iterable[JobDef[Any, Any]], queues: Sequence[str]
) -> list[wire.HandlerLimits]:
    """Return each handler's `max_attempts` and `attempt_timeout` for the broker to enforce.

    If a handler's values exceed the maximum that the broker accepts, the handler is left out with a
    warning. The broker would otherwise reject the worker's connection.
    """
    declared: list[wire.HandlerLimits] = []
    for job in definitions:
        limits = {
            name: job.options[name]
            for name in options.HANDLER_LIMITS
            if job.options.get(name) is not None
        }
        if not limits or job.queue not in queues:
            continue
        policy = _to_spec(limits).policy
        if len(declared) == MAX_HANDLERS:
            _warn(job, limits, f"A pool can declare limits for at most {MAX_HANDLERS} handlers.")
        elif policy.max_attempts > MAX_ATTEMPTS or policy.attempt_timeout_ms > MAX_TIMEOUT_MS:
            _warn(
                job,
                limits,
                f"Use at most {MAX_ATTEMPTS} attempts and a timeout of at most 100 years.",
            )
        else:
            fields = {field.name: value for field, value in policy.ListFields()}
            declared.append(wire.HandlerLimits(queue=job.queue, name=job.name, **fields))
    return declared


class OptionCheck:
    """Warns about a handler's options that do not apply to jobs from schedulers and other clients.

    It compares each scheduler's first job with all of the options, and other jobs with the lease.

    Attributes:
        is_active: Whether any handler has options.
    """

    def __init__(self, client: Client, registry: Registry) -> None:
        self._unchecked = {(job.queue, job.name): job for job in registry if job.options}
        self._leases_ms = {
            handler: _to_spec({"lease": job.options["lease"]}).policy.lease_ms
            for handler, job in self._unchecked.items()
            if job.options.get("lease") is not None
        }
        self._longest_leases_ms = defaultdict[str, int](int)
        for (queue, _), lease_ms in self._leases_ms.items():
            self._longest_leases_ms[queue] = max(self._longest_leases_ms[queue], lease_ms)
        self.is_active = bool(self._unchecked)
        self._compared = defaultdict[tuple[str, str], set[str]](set)
        self._client = client
        self._tasks: list[asyncio.Task[None]] = []

    def inspect(self, deliveries: Sequence[wire.Delivery]) -> None:
        for delivery in deliveries:
            if delivery.scheduler:
                self._inspect_scheduled(delivery)
            elif self._leases_ms:
                self._inspect_lease(delivery)

    def _inspect_scheduled(self, delivery: wire.Delivery) -> None:
        handler = (delivery.queue, delivery.name)
        definition = self._unchecked.get(handler)
        if definition is None or delivery.scheduler in self._compared[handler]:
            return
        self._compared[handler].add(delivery.scheduler)
        if len(self._compared[handler]) == MAX_COMPARED_SCHEDULERS:
            del self._unchecked[handler]
        self._tasks.append(asyncio.create_task(self._compare(definition, delivery)))

    def _inspect_lease(self, delivery: wire.Delivery) -> None:
        """Warn once per handler about a job that would not survive as long an outage."""
        handler = (delivery.queue, delivery.name)
        lease_ms = self._leases_ms.get(handler, 0)
        if delivery.lease_ms >= lease_ms:
            return
        del self._leases_ms[handler]
        # The queue has one lease for all of its handlers, so no advice may undo another.
        lease_s = math.ceil(self._longest_leases_ms[delivery.queue] / 1_000)
        _warn(
            delivery,
            ["lease"],
            f"Job {delivery.job_id} was added with a lease of {delivery.lease_ms / 1_000:g}s. "
            f"If that job set no lease itself, and the queue's is under {lease_s}s, run "
            f"`anvilmq queue set {shlex.quote(delivery.queue)} --lease {lease_s}s`, "
            f"or set spec.jobDefaults.leaseSeconds to {lease_s} if a Queue resource manages the queue.",
        )

    def stop(self) -> None:
        for task in self._tasks:
            task.cancel()

    async def _compare(self, definition: JobDef[Any, Any], delivery: wire.Delivery) -> None:
        """Warn about the handler's options that a job from a scheduler does not have."""
        actual = types.JobSpec(
            priority=delivery.priority, headers=delivery.headers, labels=delivery.labels
        )
        remedy = f"Set these options in the job template of scheduler {delivery.scheduler!r}"
        try:
            request = jobs.GetJobRequest(job_id=delivery.job_id)
            job = (await self._client.call(jobs.GetJobResponse, request)).job
        except errors.AnvilError:
            # The token may lack the read scope, or the job may be gone. Compare only the options
            # sent with the job.
            remedy += ", unless it already has them"
            for name in ("max_attempts", "attempt_timeout_ms", "lease_ms"):
                setattr(actual.policy, name, getattr(delivery, name))
        else:
            actual.policy.CopyFrom(job.policy)
            if job.expires_at_ms:
                # The job stores an expiry time, which cannot be compared with the handler's
                # duration. Copy the handler's value into `actual`, so that any expiry counts as a
                # match.
                expires_after = definition.options.get("expires_after")
                actual.MergeFrom(_to_spec({"expires_after": expires_after}))
        missing = _missing_options(definition, actual)
        if missing:
            _warn(definition, missing, f"{remedy}.")


def _missing_options(definition: JobDef[Any, Any], actual: types.JobSpec) -> list[str]:
    """Return the names of the handler's options whose values a scheduled job's spec lacks."""
    missing = []
    for name, value in definition.options.items():
        # The idempotency mode is irrelevant to a job without a key.
        if name == "idempotency_mode" or value is None:
            continue
        if not _contains(actual, _to_spec({name: value})):
            missing.append(name)
    return missing


def _to_spec(values: dict[str, Any]) -> types.JobSpec:
    spec = types.JobSpec()
    options.apply(spec, values)
    return spec


def _contains(whole: Message, part: Message) -> bool:
    merged = type(whole)()
    merged.CopyFrom(whole)
    merged.MergeFrom(part)
    return merged == whole


def _warn(job: JobDef[Any, Any] | wire.Delivery, names: Iterable[str], remedy: str) -> None:
    _log.warning(
        "handler_options_not_applied: %s/%s: %s. %s", job.queue, job.name, ", ".join(names), remedy
    )

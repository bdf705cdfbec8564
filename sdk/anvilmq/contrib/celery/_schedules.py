"""Turns `beat_schedule` entries into schedulers, and calls an entry's task at each tick.

Beat and the workers can have different schedules. Often only beat loads the schedule, and old and
new workers overlap during a deployment. These rules allow for that:

- Beat stores each entry's call (its task, arguments and options) in the scheduler, so that any
  worker can run it. Only beat deletes schedulers.
- A worker stores the entry's name without the call, so an entry stops running once it is removed
  from the workers' code.
- A worker that has the entry in its own settings uses that version instead of the stored call.
- A worker also stores its ID, so that another worker can take over the scheduler when it has gone.
- Two apps can have the same name. Each changes a scheduler only if it has its queue or its task.
"""

import contextlib
import copy
import functools
import hashlib
import logging
import re
import sys
from collections.abc import Collection
from contextvars import ContextVar
from datetime import datetime
from types import SimpleNamespace
from typing import Any, Final, cast
from zoneinfo import ZoneInfo

from celery import beat, schedules
from celery.app.task import Task
from kombu.exceptions import OperationalError
from kombu.utils import json

from anvilmq import errors
from anvilmq.app import Anvil
from anvilmq.context import Job
from anvilmq.contrib.celery import _beat_classes, _connection, _messages
from anvilmq.contrib.celery._timing import timing, untranslated, weekday_check
from anvilmq.outcomes import Fail, Release
from anvilmq.schedules import ScheduleOptions, build_spec
from anvilmq_proto.v1 import scheduler_service_pb2 as wire

_log = logging.getLogger("anvilmq.celery")

ENTRY: Final = "beat_schedule"
"""The payload key that names the entry."""
CALL: Final = "call"
"""The payload key for the entry's task, arguments and options, as kombu's JSON."""
_IN_WORKERS: Final = "in_workers"
"""The payload key which shows that a worker has had the entry. Its value is that worker's ID, or
true if it is unknown.
"""
_UNKNOWN: Final = "the app no longer schedules"
_OFFERS: Final = 30
"""How often a job is offered, a second apart, to find a worker that has its entry."""
_DUE_AT: ContextVar[datetime | None] = ContextVar("anvilmq_celery_due_at", default=None)
"""The time at which beat would have made the call that is in progress."""


class _Scheduler(beat.Scheduler):  # type: ignore[misc]
    """Keeps the error that `apply_entry` would only log."""

    error: Exception | None = None

    def apply_async(self, *args: Any, **options: Any) -> Any:
        try:
            result = super().apply_async(*args, **options)
        except beat.SchedulingError as error:
            self.error = error
            raise
        # Older versions of Celery log `result.id`, but a task's own `apply_async` can return
        # anything.
        return SimpleNamespace(id=getattr(result, "id", None))


def reason_to_keep_beat(celery: Any) -> str:
    """Say why `celery beat` must run the whole schedule, or return an empty string if schedulers
    replace it.
    """
    if not celery.conf.broker_transport_options.get("schedulers", True):
        return "broker_transport_options disables schedulers"
    if not _connection.is_anvilmq(celery.conf.broker_write_url):
        return "broker_write_url names another broker"
    if not _beat_classes.is_replaceable(celery) or "django_celery_beat" in sys.modules:
        return "the app has its own beat scheduler"
    try:
        entries = _scheduler(celery).schedule
    except (
        TypeError,
        ValueError,
    ) as error:  # The entry may be meant for a class that only beat's --scheduler names.
        return f"Celery's own scheduler cannot read an entry ({error})"
    unsupported = [name for name, entry in entries.items() if timing(entry.schedule) is None]
    return f"no scheduler can express the entry {unsupported[0]!r}" if unsupported else ""


_cached_reason: Final = functools.cache(reason_to_keep_beat)
"""It reads every entry, which is too slow to repeat for each tick."""


def declare(
    anvil: Anvil,
    celery: Any,
    queues: Collection[str] | None = None,
    worker: str = "",
    only: Collection[str] = (),
) -> list[str]:
    """Store a scheduler for each of a worker's entries that is routed to its queues, or `only` for
    the named ones.
    """
    names = []
    for name, entry in _entries(celery).items():
        if only and name not in only:
            continue
        route = _route(celery, entry)
        if queues is not None and route.get("queue", celery.conf.task_default_queue) not in queues:
            continue
        if _is_taken(anvil, celery, name, entry):
            continue
        _store(anvil, celery, name, entry, {_IN_WORKERS: worker or True})
        names.append(name)
    return names


def stored_by_workers(anvil: Anvil, celery: Any) -> dict[str, tuple[str, object]]:
    """Return the queue of each scheduler that a worker stored last, and that worker's ID."""
    request, stored = wire.ListSchedulersRequest(name_prefix=_prefix(celery), page_size=1_000), {}
    while True:
        page = anvil.client.call(wire.ListSchedulersResponse, request).result()
        for scheduler in page.schedulers:
            # Another program has stored this payload.
            with contextlib.suppress(ValueError, LookupError, TypeError):
                job = scheduler.spec.job
                if not scheduler.HasField("owner"):
                    stored[scheduler.name] = job.queue, json.loads(job.data)[_IN_WORKERS]
        if not page.next_page_token:
            return stored
        request.page_token = page.next_page_token


def hand_over(anvil: Anvil, celery: Any, *, may_delete: bool) -> tuple[list[str], list[str]]:
    """Store beat's entries as schedulers, and retire the app's other schedulers.

    `may_delete` allows other schedulers to be deleted. It is false when beat is embedded in a
    worker, because that worker may have an outdated schedule.

    Returns:
        The names of the entries that were stored, and of those that beat must keep running itself.
    """
    entries = _entries(celery)
    stored = []
    kept_in_beat = []
    for name, entry in entries.items():
        encoded_call = _encode_call(celery, entry)  # None if the call cannot be stored as JSON.
        if _is_taken(anvil, celery, name, entry):
            kept_in_beat.append(entry.name)
        elif encoded_call:
            payload: dict[str, Any] = {CALL: encoded_call}
            if not may_delete:
                # This beat is embedded in a worker and stops with it. Mark the scheduler as stored
                # by a worker, which allows other workers to overwrite it with their own version.
                payload[_IN_WORKERS] = True
            _store(anvil, celery, name, entry, payload)
            stored.append(entry.name)
        elif runs_in_workers(anvil, celery, entry.name):
            # The workers have this entry in their own settings, so its name is enough.
            _store(anvil, celery, name, entry, {_IN_WORKERS: True})
            stored.append(entry.name)
        else:
            kept_in_beat.append(entry.name)
    try:
        _retire_others(anvil, celery, entries, kept_in_beat, may_delete=may_delete)
    except errors.PermissionDenied as error:
        _log.warning("schedulers_not_pruned: %s. Use `anvilmq schedule rm` for unused ones", error)
    return stored, kept_in_beat


def _retire_others(
    anvil: Anvil, celery: Any, entries: dict[str, Any], kept_in_beat: list[str], *, may_delete: bool
) -> None:
    """Retire the app's schedulers whose entries beat no longer has, or must run itself.

    An obsolete scheduler is deleted. Any other only loses its stored call, so that just the workers
    that still have the entry can run it.

    `entries` has beat's entries by scheduler name. `kept_in_beat` names those that beat runs.
    """
    for scheduler in anvil.schedules_sync(prefix=_prefix(celery)):
        if scheduler.owner is not None:
            continue  # A Kubernetes resource manages it.
        if not _is_own(celery, scheduler.queue, scheduler.job_name):
            _log.warning(
                "scheduler_kept: %s, because this app has neither its queue nor its task. If no "
                "other app uses it, run: anvilmq schedule rm %s",
                scheduler.name,
                scheduler.name,
            )
            continue
        if scheduler.name not in entries:
            # Do not delete it if beat's schedule is empty, because the schedule may be defined only
            # in the workers' settings.
            is_obsolete = may_delete and bool(celery.conf.beat_schedule)
            _retire(anvil, scheduler.name, is_obsolete)
        elif entries[scheduler.name].name in kept_in_beat:
            _retire(anvil, scheduler.name, is_obsolete=False)


def _is_own(celery: Any, queue: str, task: str) -> bool:
    """Return whether a scheduler with this queue and task belongs to the app, not to a namesake."""
    # Every app has Celery's built-in tasks.
    is_built_in = task.startswith("celery.")
    if task in celery.tasks and not is_built_in:
        return True
    if queue == celery.conf.task_default_queue or queue in celery.amqp.queues:
        return True
    return any(
        _route(celery, entry).get("queue") == queue or (entry.task == task and not is_built_in)
        for entry in _entries(celery).values()
    )


def _is_taken(anvil: Anvil, celery: Any, name: str, entry: Any) -> bool:
    """Return whether another app's scheduler has this name. If so, log the remedy."""
    request = wire.GetSchedulerRequest(name=name)
    try:
        job = anvil.client.call(wire.GetSchedulerResponse, request).result().scheduler.spec.job
    except errors.NotFound, errors.PermissionDenied:
        return False  # The broker itself refuses to overwrite a scheduler of a forbidden queue.
    if _is_own(celery, job.queue, job.name):
        return False
    _log.error(
        "scheduler_name_taken: only a running `celery beat` sends %r, because its scheduler runs "
        "%s in the queue %s for another app. Rename this app, or if that one is gone, run: "
        "anvilmq schedule rm %s",
        entry.name,
        job.name,
        job.queue,
        name,
    )
    return True


def runs_in_workers(anvil: Anvil, celery: Any, name: str) -> bool:
    """Return whether an entry has a scheduler whose jobs the workers can run from their own
    settings.
    """
    request = wire.GetSchedulerRequest(
        name=_prefix(celery) + _name(name, 70), include_recent_runs=True
    )
    try:
        response = anvil.client.call(wire.GetSchedulerResponse, request).result()
    except errors.NotFound:
        return False
    job = response.scheduler.spec.job
    if not _is_own(celery, job.queue, job.name):
        return False
    payload = json.loads(job.data or "{}")
    last = next((run for run in response.recent_runs if run.finished_at_ms), None)
    if last and last.created_at_ms >= response.scheduler.updated_at_ms and CALL not in payload:
        return _UNKNOWN not in last.finish_message
    return _IN_WORKERS in payload


def _retire(anvil: Anvil, name: str, is_obsolete: bool) -> None:
    """Delete a scheduler, or else remove its call, so that only a worker that still has the entry
    runs it.
    """
    if is_obsolete:
        try:
            request = wire.DeleteSchedulerRequest(name=name, allow_missing=True)
            anvil.client.call(wire.DeleteSchedulerResponse, request).result()
        except errors.PermissionDenied as error:
            _log.warning("schedulers_not_pruned: %s. Run: anvilmq schedule rm %s", error, name)
        else:
            _log.warning("scheduler_deleted: %s, because the app no longer schedules it here", name)
            return
    with contextlib.suppress(errors.NotFound):
        spec = (
            anvil.client.call(wire.GetSchedulerResponse, wire.GetSchedulerRequest(name=name))
            .result()
            .scheduler.spec
        )
        if CALL in (payload := json.loads(spec.job.data or "{}")):
            spec.job.data = json.dumps({ENTRY: payload[ENTRY]}).encode()
            update = wire.UpsertSchedulerRequest(scheduler=wire.Scheduler(name=name, spec=spec))
            anvil.client.call(wire.UpsertSchedulerResponse, update).result()


def _prefix(celery: Any) -> str:
    return f"celery.{_name(celery.main or 'app', 40)}:"


def _entries(celery: Any) -> dict[str, Any]:
    """Return the entries that schedulers replace, by the name of their scheduler."""
    entries = {} if reason_to_keep_beat(celery) else _scheduler(celery).schedule
    return {_prefix(celery) + _name(name, 70): entry for name, entry in entries.items()}


def _route(celery: Any, entry: Any) -> dict[str, Any]:
    """Return the queue and the priority, as far as this process's settings choose them."""
    task = celery.tasks.get(entry.task)
    options = {
        key: getattr(task, key)
        for key in ("queue", "priority")
        if getattr(task, key, None) is not None
    }
    route = celery.amqp.router.route(
        options | entry.options, entry.task, entry.args, entry.kwargs, task
    )
    chosen = {
        "queue": route["queue"].name if "queue" in route else None,
        "priority": route.get("priority"),
    }
    return {key: value for key, value in chosen.items() if value is not None}


def _store(anvil: Anvil, celery: Any, name: str, entry: Any, payload: dict[str, Any]) -> None:
    route = _route(celery, entry)
    queue = route.get("queue", celery.conf.task_default_queue)
    priority = _messages.priority(celery, queue, route.get("priority"))
    spec = anvil.ref(queue, entry.task, **_messages.POLICY).spec(
        {ENTRY: entry.name, **payload}, priority=priority
    )
    options = cast("ScheduleOptions", {**(timing(entry.schedule) or {})})
    options["description"] = repr(entry.schedule)[:1_000]
    # This skips the checks of `Anvil.schedule`, because a task's arguments can contain any text.
    scheduler = wire.Scheduler(name=name, spec=build_spec(spec, options))
    request = wire.UpsertSchedulerRequest(scheduler=scheduler)
    for warning in anvil.client.call(wire.UpsertSchedulerResponse, request).result().warnings:
        _log.warning("schedule_warning: %s", warning)
    for option in untranslated(celery, entry):
        _log.warning(
            "schedule_option_ignored: %s of %r. Set the transport option `schedulers` to False to run it in beat.",
            option,
            entry.name,
        )


def _encode_call(celery: Any, entry: Any) -> str | None:
    """Return what a worker needs to make the entry's call, or None if JSON cannot hold it, as with
    `BeatLazyFunc`.
    """
    arguments = {"args": list(entry.args or ()), "kwargs": entry.kwargs}
    stored = {
        "task": entry.task,
        "options": entry.options | _route(celery, entry),
        "only_on": weekday_check(entry.schedule),
    }
    serializer = entry.options.get("serializer") or getattr(
        celery.tasks.get(entry.task), "serializer", None
    )
    # The message would convert the arguments in the same way only if it is JSON too.
    exact = stored if (serializer or celery.conf.task_serializer) == "json" else stored | arguments
    with contextlib.suppress(TypeError, ValueError):
        if json.loads(json.dumps(exact)) == exact:
            # The broker fills in $(run.time).
            return str(json.dumps(stored | arguments)).replace("$", r"\u0024")
    return None


def call(celery: Any, job: Job, name: str, stored_call: str | None = None) -> None:
    """Call an entry's task, so that routers, signals and an overridden `apply_async` apply as they
    do in beat.
    """
    scheduler, reason = _Scheduler(celery, lazy=True), _cached_reason(celery)
    if name in celery.conf.beat_schedule and not reason:
        scheduler.update_from_dict({name: celery.conf.beat_schedule[name]})
    scheduler.install_default_entries(scheduler.schedule)
    if name in scheduler.schedule and not reason:
        entry = scheduler.schedule[name]
        only_on = weekday_check(entry.schedule)
    elif stored_call and _connection.is_anvilmq(celery.conf.broker_write_url):
        fields = json.loads(stored_call)
        only_on = fields.pop("only_on")
        entry = scheduler.Entry(name=name, app=celery, schedule=schedules.schedule(1), **fields)
    elif not reason and job.starts < _OFFERS:
        raise Release(f"this worker does not have the entry {name!r}", delay="1s")
    else:
        raise Fail(
            f"{_UNKNOWN} {name!r} here{reason and f', because {reason}'}. Run `celery beat` to store the current "
            f"schedule, or run: anvilmq schedule rm {job.scheduler}"
        )
    if (
        only_on
        and (job.tick_at or job.created_at).astimezone(ZoneInfo(only_on[0])).isoweekday() % 7
        not in only_on[1]
    ):
        return
    entry.options = {key: copy.copy(value) for key, value in entry.options.items()}
    _count_from_due_time(celery.amqp)
    with _DUE_AT.set(job.created_at.astimezone(celery.timezone)):
        scheduler.apply_entry(entry)  # Sentry's cron monitoring wraps this method.
    if error := scheduler.error:
        if isinstance(error.__context__, OperationalError):
            raise error  # The job is retried after the outage.
        raise Fail(str(error)) from error.__context__


@functools.cache
def _count_from_due_time(amqp: Any) -> None:
    """Make Celery count `countdown` and `expires` from the tick, whether an entry, a task or its
    own code sets them.
    """
    create = amqp.create_task_message

    def create_task_message(*args: Any, **options: Any) -> Any:
        if due_at := _DUE_AT.get():
            options.setdefault("now", due_at)
        return create(*args, **options)

    amqp.create_task_message = create_task_message


async def must_wait_for_later_ticks(anvil: Anvil, celery: Any, job: Job, payload: Any) -> bool:
    """Return whether a scheduled task must go to the back of the queue instead of running now.

    The job of each tick calls the task's `apply_async`, and normally runs the task at once. Some
    tasks, such as those of celery-once, override `apply_async` to drop a call while an earlier one
    is still queued. If later ticks have already fired, such a task is queued behind their jobs.
    Their calls are then dropped as duplicates, as they would be with `celery beat`.
    """
    task_classes = type(celery.tasks.get(job.name)).__mro__
    is_tick = job.scheduler and isinstance(payload, dict) and ENTRY in payload
    if not is_tick:
        return False
    is_overridden = any("apply_async" in vars(base) for base in task_classes if base is not Task)
    if not is_overridden:
        return False
    request = wire.GetSchedulerRequest(name=job.scheduler)
    try:
        response = await anvil.client.call(wire.GetSchedulerResponse, request)
    except errors.AnvilError:
        return False
    return response.scheduler.last_tick_at_ms > job.created_at.timestamp() * 1_000


def _scheduler(celery: Any) -> Any:
    """Load the app's entries, together with Celery's own entry that deletes expired results."""
    scheduler = _Scheduler(celery)
    scheduler.install_default_entries(scheduler.schedule)
    return scheduler


def _name(text: str, limit: int) -> str:
    """Make text valid in a scheduler's name. The hash keeps texts apart that would otherwise become
    equal.
    """
    name = re.sub(r"[^A-Za-z0-9_.-]+", "-", text)
    is_intact = name == text and len(name) <= limit
    return (
        name
        if is_intact
        else f"{name[: limit - 7]}-{hashlib.sha256(text.encode()).hexdigest()[:6]}"
    )

"""A backend for Django's tasks framework.

The framework is `django.tasks` since Django 6.0, and `django-tasks` before that.
"""

import builtins
import copy
import importlib
import logging
import re
import uuid
from collections.abc import Callable, Mapping, Sequence
from datetime import UTC, datetime, timedelta
from typing import Any, Final, TypedDict, cast

from django.apps import apps
from django.core.exceptions import ImproperlyConfigured
from django.db import DEFAULT_DB_ALIAS
from django.utils import timezone
from django.utils.module_loading import import_string

from anvilmq import _codec, errors, outcomes
from anvilmq._jobs import error_reports
from anvilmq._worker.dispatcher import UNKNOWN_DELAY_MS
from anvilmq._worker.settlements import NoHandler
from anvilmq.app import Anvil
from anvilmq.context import Job
from anvilmq.contrib import django_outbox
from anvilmq.contrib.django import TASKS_PACKAGE
from anvilmq.job_info import JobInfo
from anvilmq.jobs import ANY_NAME, JobDef
from anvilmq.outbox import current_ms

__all__ = ["AnvilBackend"]

_log = logging.getLogger("anvilmq.django")

_base, _backends, _exceptions, _signals = (
    importlib.import_module(f"{TASKS_PACKAGE}.{name}")
    for name in ("base", "backends.base", "exceptions", "signals")
)
_normalize_json: Callable[[object], Any] = import_string(
    "django.utils.json.normalize_json"
    if TASKS_PACKAGE == "django.tasks"
    else "django_tasks.utils.normalize_json"
)
_MAX_PRIORITY: Final = 100
_STATUSES: Final = {
    "active": "RUNNING",
    "completed": "SUCCESSFUL",
    "failed": "FAILED",
    "cancelled": "FAILED",
}
_ATTEMPT_ERRORS: Final = {
    "timed_out": ("TimeoutError", "the attempt took longer than its attempt_timeout"),
    "stalled": ("anvilmq.errors.LeaseLost", "the worker stopped responding"),
}
_OUTBOX_ID: Final = re.compile(r"task-(\d{13})-[0-9a-f]{32}")
"""The ID of a task in an outbox, which has no job yet. It becomes the job's custom ID."""
_FROM_CROCKFORD: Final = str.maketrans("JKMNPQRSTVWXYZ", "IJKLMNOPQRSTUV")


class _Arguments(TypedDict):
    args: list[Any]
    kwargs: dict[str, Any]


class AnvilBackend(_backends.BaseTaskBackend):  # type: ignore[misc, name-defined]
    """Runs each task as a job that is named after the task's import path.

    The backend's `OPTIONS` must contain `app`, the import path of an `Anvil` object. Set `outbox`
    to True, or to a database alias, to enqueue tasks in the current transaction. Any other entries
    are passed to `Anvil.job` for every task. `max_attempts` defaults to 1, because Django's tasks
    do not expect retries.
    """

    supports_defer = True
    supports_async_task = True
    supports_get_result = True
    supports_priority = True

    def __init__(self, alias: str, params: Mapping[str, Any]) -> None:
        super().__init__(alias, params)
        self._job_options = {"max_attempts": 1, **self.options}
        if not (path := self._job_options.pop("app", None)):
            raise ImproperlyConfigured(
                f'TASKS["{alias}"]["OPTIONS"]["app"] must be set, such as to "mysite.anvil.app"'
            )
        self._app: Anvil = import_string(path)
        outbox = self._job_options.pop("outbox", False)
        self._database: str | None = DEFAULT_DB_ALIAS if outbox is True else outbox or None
        self._on_final_failure = self._job_options.get("on_final_failure")
        self._job_options["on_final_failure"] = self._announce_failure
        if self._database:
            if not apps.is_installed(django_outbox.__name__):
                raise ImproperlyConfigured(
                    f'TASKS["{alias}"]["OPTIONS"]["outbox"] needs "{django_outbox.__name__}" in INSTALLED_APPS'
                )
            if django_outbox._find_relay(self._app, self._database) is None:  # noqa: SLF001
                django_outbox.add_relay(self._app, using=self._database)
        # Django creates a backend for each thread.
        if not any(
            getattr(getattr(resolve, "__self__", None), "alias", None) == alias
            for resolve in self._app.registry.resolvers
        ):
            self._app.registry.resolvers.append(self._resolve)
        for queue in sorted(self.queues or ["default"]):
            self._register(queue, ANY_NAME)

    def validate_task(self, task: Any) -> None:
        """Check a task and register its handler.

        Django calls this whenever a task is defined or modified.
        """
        super().validate_task(task)
        for queue in sorted({task.queue_name, *self.queues}):
            self._register(queue, task.module_path, task)

    def enqueue(self, task: Any, args: Sequence[Any], kwargs: Mapping[str, Any]) -> Any:
        """Add a task's job, and return its `TaskResult`."""
        self.validate_task(task)
        definition = self._register(task.queue_name, task.module_path, task)
        arguments = _Arguments(args=_normalize_json(args), kwargs=_normalize_json(kwargs))
        run_at = task.run_after and (
            task.run_after if timezone.is_aware(task.run_after) else task.run_after.astimezone()
        )
        # Django runs higher numbers first, and AnvilMQ lower ones.
        priority = _MAX_PRIORITY - int(task.priority)
        if self._database:
            task_id = f"task-{current_ms(self._app):013}-{uuid.uuid4().hex}"
            spec = definition.spec(arguments, custom_id=task_id, priority=priority, run_at=run_at)
            django_outbox._add_with_key(spec, task_id, self._database)  # noqa: SLF001
        else:
            task_id = definition.add_sync(arguments, priority=priority, run_at=run_at).id
        result = self._result(task, task_id, "READY", arguments)
        _signals.task_enqueued.send(type(self), task_result=result)
        return result

    def get_result(self, result_id: str) -> Any:
        """Return the `TaskResult` for an ID.

        Raise `TaskResultDoesNotExist` if the job is unknown or is not a task.
        """
        # A relay adds the job before it deletes the row, so looking in this order cannot miss both.
        if (
            self._database
            and _OUTBOX_ID.fullmatch(result_id)
            and (job := django_outbox._find_job(result_id, self._database))  # noqa: SLF001
        ):
            payload = _codec.decode(job.data, job.content_type, _Arguments, self._app.codec)
            return self._result(self._stored_task(result_id, job), result_id, "READY", payload)
        info = self._find_job(result_id)
        attempts = [attempt for attempt in info.attempts if attempt.outcome != "released"]
        result = self._result(
            self._stored_task(result_id, info),
            result_id,
            _STATUSES.get(info.state, "READY"),
            info.payload,
            started_at=attempts[0].started_at if attempts else None,
            last_attempted_at=attempts[-1].started_at if attempts else None,
            finished_at=info.finished_at,
            errors=_errors_of(info),
            worker_ids=[attempt.worker_id for attempt in attempts]
            + [info.worker_id] * (info.state == "completed"),
        )
        if info.state == "completed":
            _update(
                result,
                started_at=result.started_at or info.started_at,
                last_attempted_at=info.started_at,
            )
            _update(result, _return_value=info.result)
        return result

    def _find_job(self, result_id: str) -> JobInfo[Any, Any]:
        job_id = result_id
        try:
            if _OUTBOX_ID.fullmatch(result_id):
                queues = sorted(self.queues) or [queue.name for queue in self._app.queues_sync()]
                jobs = (
                    job
                    for queue in queues
                    for job in self._app.queue(queue).jobs_sync(custom_id=result_id)
                )
                job_id = next(jobs).id
            return self._app.ref("tasks", "task").handle(job_id).info_sync()
        except (errors.JobNotFound, errors.InvalidArgument, StopIteration) as error:
            raise _exceptions.TaskResultDoesNotExist(result_id) from error

    def _stored_task(self, result_id: str, job: Any) -> Any:
        if (task := self._load(job.queue, job.name)) is None:
            raise _exceptions.TaskResultDoesNotExist(result_id)
        return task.using(
            queue_name=job.queue,
            priority=max(_MAX_PRIORITY - job.priority, -_MAX_PRIORITY),
            backend=self.alias,
        )

    def _register(self, queue: str, name: str, task: Any = None) -> JobDef[_Arguments, Any]:
        def handler(job: Job, arguments: Any) -> Any:
            return self._run(job, arguments)

        if (definition := self._app.registry.get(queue, name)) is not None:
            return definition
        if task is not None:
            # A child process imports this module to find the handler.
            handler.__module__ = task.func.__module__
            vars(handler)["task"] = task
        return cast(
            "JobDef[Any, Any]", self._app.job(queue=queue, name=name, **self._job_options)(handler)
        )

    def _resolve(self, queue: str, name: str) -> JobDef[Any, Any] | None:
        """Return a job definition for a task that is not imported yet, or None to decline.

        The definition is a renamed copy of the catch-all one, which is registered as `ANY_NAME`.
        Its handler imports the task when the job runs.
        """
        if self.queues and queue not in self.queues:
            return None
        if name != ANY_NAME and not _is_in_installed_app(name):
            return None
        definition = copy.copy(self._register(min(self.queues or ["default"]), ANY_NAME))
        definition.queue, definition.name = queue, name
        return definition

    def _load(self, queue: str, name: str) -> Any:
        """Return the task with an import path, or None. A job's name can import only modules of
        installed apps.
        """
        task = getattr(getattr(self._app.registry.get(queue, name), "fn", None), "task", None)
        if task is None and _is_in_installed_app(name):
            module, _, attribute = name.rpartition(".")
            try:
                task = getattr(importlib.import_module(module), attribute, None)
            except ModuleNotFoundError as error:
                if not f"{module}.".startswith(f"{error.name}."):
                    raise
        return task if isinstance(task, _base.Task) else None

    def _run(self, job: Job, arguments: _Arguments) -> Any:
        """Run one attempt of a task, and send Django's signals."""
        if (task := self._load(job.queue, job.name)) is None:
            _log.warning("job_not_known: no task at %s, returning the job to the queue", job.name)
            raise NoHandler("the worker has no handler for this job", delay=f"{UNKNOWN_DELAY_MS}ms")
        result = self._running(task, job, arguments)
        _signals.task_started.send(type(self), task_result=result)
        context = [_base.TaskContext(task_result=result)] if task.takes_context else []
        value = _normalize_json(task.call(*context, *result.args, **result.kwargs))
        if job._attempt.can_succeed:  # noqa: SLF001
            self._finish(result, "SUCCESSFUL", _return_value=value)
        return value

    def _announce_failure(
        self, job: Job, arguments: _Arguments | None, error: BaseException
    ) -> object:
        if arguments is not None and (task := self._load(job.queue, job.name)) is not None:
            described = error_reports.describe(error)
            try:
                raise error
            except BaseException:  # noqa: BLE001 - Django's own receiver logs the exception that is being handled
                failure = _task_error(described.type, described.stack)
                self._finish(self._running(task, job, arguments), "FAILED", errors=[failure])
        return self._on_final_failure and self._on_final_failure(job, arguments, error)

    def _running(self, task: Any, job: Job, arguments: _Arguments) -> Any:
        elapsed_s = self._app.client.clock.monotonic() - job._attempt.started_at  # noqa: SLF001
        started_at = datetime.now(UTC) - timedelta(seconds=max(0.0, elapsed_s))
        task_id = job.custom_id if _OUTBOX_ID.fullmatch(job.custom_id or "") else job.id
        times = {"started_at": started_at, "last_attempted_at": started_at}
        # Django derives the attempt number from this list. A handler does not know the earlier
        # workers.
        return self._result(
            task, task_id or "", "RUNNING", arguments, **times, worker_ids=[""] * job.attempt
        )

    def _finish(self, result: Any, status: str, **fields: Any) -> None:
        _update(result, status=_base.TaskResultStatus(status), finished_at=timezone.now(), **fields)
        _signals.task_finished.send(type(self), task_result=result)

    def _result(
        self, task: Any, job_id: str, status: str, arguments: _Arguments, **fields: Any
    ) -> Any:
        defaults: dict[str, Any] = {
            "started_at": None,
            "last_attempted_at": None,
            "finished_at": None,
        }
        defaults |= {
            "errors": [],
            "worker_ids": [],
            "backend": self.alias,
            "enqueued_at": _time_of(job_id),
            **arguments,
        }
        return _base.TaskResult(
            task=task, id=job_id, status=_base.TaskResultStatus(status), **defaults | fields
        )


def _update(result: Any, **fields: Any) -> None:
    for name, value in fields.items():
        object.__setattr__(result, name, value)


def _is_in_installed_app(path: str) -> bool:
    is_path = all(part.isidentifier() and not part.startswith("__") for part in path.split("."))
    return is_path and any(path.startswith(f"{config.name}.") for config in apps.get_app_configs())


def _time_of(task_id: str) -> datetime:
    """Return the time at which a task was enqueued, which both kinds of ID contain."""
    match = _OUTBOX_ID.fullmatch(task_id)
    return datetime.fromtimestamp(
        (int(match[1]) if match else int(task_id[:10].translate(_FROM_CROCKFORD), 32)) / 1_000, UTC
    )


def _errors_of(info: JobInfo[Any, Any]) -> list[Any]:
    failures = []
    for attempt in info.attempts:
        if attempt.outcome in _ATTEMPT_ERRORS:
            failures.append(_task_error(*_ATTEMPT_ERRORS[attempt.outcome]))
        elif attempt.outcome == "failed" and attempt.error:
            failures.append(
                _task_error(attempt.error.type, attempt.error.stack or attempt.error.message)
            )
    if info.state == "cancelled" or (info.state == "failed" and not failures):
        failures.append(
            _task_error(
                f"anvilmq.errors.Job{info.state.title()}", f"the job ended as {info.finish_reason}"
            )
        )
    return failures


def _task_error(type_name: str, traceback: str) -> Any:
    """Describe an error with a class path that Django can import."""
    paths = [
        f"{module.__name__}.{type_name}"
        for module in (builtins, outcomes)
        if hasattr(module, type_name)
    ]
    # Django cannot import a class that is defined inside a function or another class.
    is_importable = re.fullmatch(r"([a-z_]\w*\.)+\w+", type_name)
    path = paths[0] if paths else type_name if is_importable else "builtins.Exception"
    return _base.TaskError(exception_class_path=path, traceback=traceback)

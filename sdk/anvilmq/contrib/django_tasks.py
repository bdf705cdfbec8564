"""A backend for Django's tasks framework, which is `django.tasks` since Django 6.0 and `django-tasks` before that."""

from __future__ import annotations

import importlib
from collections.abc import Callable, Mapping, Sequence
from datetime import UTC, datetime
from typing import Any, Final, TypedDict

import django
from django.core.exceptions import ImproperlyConfigured
from django.utils import timezone
from django.utils.module_loading import import_string

from anvilmq import errors
from anvilmq._worker import settlements
from anvilmq.app import Anvil
from anvilmq.context import Job
from anvilmq.job_info import JobInfo
from anvilmq.jobs import JobDef

__all__ = ["AnvilBackend"]

_PACKAGE: Final = "django.tasks" if django.VERSION >= (6, 0) else "django_tasks"
_base, _backends, _exceptions, _signals = (
    importlib.import_module(f"{_PACKAGE}.{name}") for name in ("base", "backends.base", "exceptions", "signals")
)
_normalize_json: Callable[[object], Any] = import_string(
    "django.utils.json.normalize_json" if _PACKAGE == "django.tasks" else "django_tasks.utils.normalize_json"
)
_MAX_PRIORITY: Final = 100
_STATUSES: Final = {"active": "RUNNING", "completed": "SUCCESSFUL", "failed": "FAILED", "cancelled": "FAILED"}


class _Arguments(TypedDict):
    args: list[Any]
    kwargs: dict[str, Any]


class AnvilBackend(_backends.BaseTaskBackend):  # type: ignore[misc, name-defined]
    """Runs each task as a job that is named after the task's import path.

    The backend's `OPTIONS` must contain `app`, the import path of an `Anvil` object. Any other entries are passed to
    `Anvil.job` for every task. `max_attempts` defaults to 1, because Django's tasks do not expect retries.
    """

    supports_defer = True
    supports_async_task = True
    supports_get_result = True
    supports_priority = True

    def __init__(self, alias: str, params: Mapping[str, Any]) -> None:
        super().__init__(alias, params)
        self._job_options = {"max_attempts": 1, **self.options}
        if not (path := self._job_options.pop("app", None)):
            raise ImproperlyConfigured(f'TASKS["{alias}"]["OPTIONS"]["app"] must be set, such as to "mysite.anvil.app"')
        self._app: Anvil = import_string(path)

    def validate_task(self, task: Any) -> None:
        """Check a task and register its handler. Django calls this whenever a task is defined or modified."""
        super().validate_task(task)
        self._definition(task)

    def enqueue(self, task: Any, args: Sequence[Any], kwargs: Mapping[str, Any]) -> Any:
        """Add a task's job, and return its `TaskResult`."""
        self.validate_task(task)
        arguments = _Arguments(args=_normalize_json(args), kwargs=_normalize_json(kwargs))
        run_at = task.run_after and (
            task.run_after if timezone.is_aware(task.run_after) else task.run_after.astimezone()
        )
        # Django runs higher numbers first, and AnvilMQ lower ones.
        handle = self._definition(task).add_sync(arguments, priority=_MAX_PRIORITY - int(task.priority), run_at=run_at)
        result = self._result(task, handle.id, "READY", arguments, enqueued_at=datetime.now(UTC))
        _signals.task_enqueued.send(type(self), task_result=result)
        return result

    def get_result(self, result_id: str) -> Any:
        """Return the `TaskResult` for a job ID. Raise `TaskResultDoesNotExist` if the job is unknown or is not a task."""
        try:
            info: JobInfo[Any, Any] = self._app.ref("tasks", "task").handle(result_id).info_sync()
        except (errors.JobNotFound, errors.InvalidArgument) as error:
            raise _exceptions.TaskResultDoesNotExist(result_id) from error
        # Only registered tasks are looked up, so that a job's name can never cause an import.
        task = getattr(getattr(self._app.registry.find(info.queue, info.name), "fn", None), "task", None)
        if task is None:
            raise _exceptions.TaskResultDoesNotExist(result_id)
        failures = [attempt.error for attempt in info.attempts if attempt.error]
        result = self._result(
            task.using(queue_name=info.queue, priority=max(_MAX_PRIORITY - info.priority, -_MAX_PRIORITY)),
            info.id,
            _STATUSES.get(info.state, "READY"),
            info.payload,
            enqueued_at=info.created_at,
            started_at=info.attempts[0].started_at if info.attempts else info.started_at,
            last_attempted_at=info.started_at,
            finished_at=info.finished_at,
            errors=[_task_error(error.type, error.stack or error.message) for error in failures],
            worker_ids=[attempt.worker_id for attempt in info.attempts]
            + [info.worker_id] * (info.state == "completed"),
        )
        object.__setattr__(result, "_return_value", info.result)
        return result

    def _definition(self, task: Any) -> JobDef[_Arguments, Any]:
        """Return a task's job definition, after registering it on each of the backend's queues if it is new."""
        registry, name = self._app.registry, task.module_path
        for queue in sorted({task.queue_name, *self.queues}):
            if registry.find(queue, name) is None:
                self._app.job(queue=queue, name=name, **self._job_options)(self._handler(task))
        definition = registry.find(task.queue_name, name)
        assert definition is not None
        return definition

    def _handler(self, task: Any) -> Callable[[Job, Any], Any]:
        def handler(job: Job, arguments: Any) -> Any:
            return self._run(task, job, arguments)

        # A child process imports this module to find the handler.
        handler.__module__ = task.func.__module__
        vars(handler)["task"] = task
        return handler

    def _run(self, task: Any, job: Job, arguments: _Arguments) -> Any:
        """Run one attempt of a task, and send Django's signals."""
        now = datetime.now(UTC)
        times = {"enqueued_at": job.created_at, "started_at": now, "last_attempted_at": now}
        # Django derives the attempt number from this list. A handler does not know the earlier workers.
        result = self._result(task, job.id, "RUNNING", arguments, **times, worker_ids=[""] * job.attempt)
        _signals.task_started.send(type(self), task_result=result)
        context = [_base.TaskContext(task_result=result)] if task.takes_context else []
        try:
            value = _normalize_json(task.call(*context, *result.args, **result.kwargs))
        except Exception as error:
            if settlements.from_exception(job._attempt, error).is_final:  # noqa: SLF001
                described = settlements.describe(error)
                self._finish(result, "FAILED", errors=[_task_error(described.type, described.stack)])
            raise
        self._finish(result, "SUCCESSFUL", _return_value=value)
        return value

    def _finish(self, result: Any, status: str, **fields: Any) -> None:
        changes = {"status": _base.TaskResultStatus(status), "finished_at": timezone.now(), **fields}
        for name, value in changes.items():
            object.__setattr__(result, name, value)
        _signals.task_finished.send(type(self), task_result=result)

    def _result(self, task: Any, job_id: str, status: str, arguments: _Arguments, **fields: Any) -> Any:
        defaults: dict[str, Any] = {"started_at": None, "last_attempted_at": None, "finished_at": None}
        defaults |= {"errors": [], "worker_ids": [], "backend": self.alias, **arguments}
        return _base.TaskResult(task=task, id=job_id, status=_base.TaskResultStatus(status), **defaults | fields)


def _task_error(type_name: str, traceback: str) -> Any:
    path = type_name if "." in type_name else f"builtins.{type_name}"
    return _base.TaskError(exception_class_path=path, traceback=traceback)

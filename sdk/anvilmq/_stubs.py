"""The inside of `Job.stub`: an attempt without a worker, which keeps what a handler says of it."""

from __future__ import annotations

import asyncio
import json
from collections.abc import Callable, Coroutine, Generator, Mapping
from types import SimpleNamespace
from typing import Any, cast

from anvilmq import _codec
from anvilmq._attempts import Attempt, Cause
from anvilmq._worker.pools import Slots
from anvilmq.context import Job
from anvilmq_proto.v1 import flow_service_pb2 as flow
from anvilmq_proto.v1 import types_pb2 as types
from anvilmq_proto.v1 import worker_service_pb2 as work


class Reports:
    """What a handler said about a stub: `progress`, the values; `lines`, the log."""

    def __init__(self) -> None:
        self.progress: list[Any] = []
        self.lines: list[str] = []

    def report_progress(self, attempt: Attempt, progress_json: str) -> None:
        """See _attempts.Reports."""
        self.progress.append(json.loads(progress_json))

    def append_log(self, attempt: Attempt, level: str, line: str) -> None:
        """See _attempts.Reports."""
        self.lines.append(line)


def reports(job: Job) -> Reports:
    """What a handler said about a job made by `Job.stub`."""
    found = job._attempt.reports  # noqa: SLF001 - of the same package
    if not isinstance(found, Reports):
        raise TypeError(f"{job!r} is no stub")
    return found


class _StubApp:
    """What a stub has in place of an app and its connection: it answers what a handler asks about children.

    children: by key what each returned, or the exception that it failed with.
    """

    codec = None

    def __init__(self, children: Mapping[str, Any]) -> None:
        self._children = children
        self.client = self.io = self

    def run(self, work: Callable[[], Coroutine[Any, Any, Any]]) -> Any:
        """See Io."""
        return _Now(work)

    async def call(self, _method: object, request: Any, *, timeout_s: float) -> Any:
        """See Client."""
        if isinstance(request, flow.AddFlowMergeRequest):
            return flow.AddFlowMergeResponse(
                children=[flow.AddedNode(key=it.key, job_id=f"stub-{it.key}") for it in request.children]
            )
        return flow.GetChildrenValuesResponse(children=[_child(key, it) for key, it in self._children.items()])


class _Now:
    """See Reply: here, when it is awaited."""

    def __init__(self, work: Callable[[], Coroutine[Any, Any, Any]]) -> None:
        self._work = work

    def __await__(self) -> Generator[Any, Any, Any]:
        return self._work().__await__()

    def result(self) -> Any:
        """See Reply."""
        return asyncio.run(self._work())


def _child(key: str, ended: object) -> flow.ChildValue:
    child = flow.ChildValue(key=key, job_id=f"stub-{key}", queue="stub", name="stub")
    if isinstance(ended, Exception):
        child.state, child.finish_reason = types.JOB_STATE_FAILED, types.FINISH_REASON_NON_RETRYABLE
        child.error.CopyFrom(types.JobError(type=type(ended).__name__, message=str(ended)))
    else:
        child.state = types.JOB_STATE_COMPLETED
        child.value, child.value_content_type = _codec.encode(ended)
    return child


def stub_attempt(
    *,
    id: str = "stub",
    cause: Cause | str | None = None,
    last_progress: Any = None,
    children: Mapping[str, Any] | None = None,
    **fields: Any,
) -> Attempt:
    """The inside of `Job.stub`. cause: the job is to stop. fields: those of the wire's Delivery."""
    attempt_number = fields.get("attempt", 1)
    usual = {
        "queue": "stub",
        "name": "stub",
        "attempt": 1,
        "max_attempts": max(3, attempt_number),
        "starts": attempt_number,
    }
    delivery = work.Delivery(**cast("Any", usual | fields), job_id=id, lease_token="stub")
    if last_progress is not None:
        delivery.progress_json = json.dumps(last_progress)
    return Attempt(
        delivery=delivery,
        definition=cast("Any", SimpleNamespace(name=delivery.name, is_async=True, app=_StubApp(children or {}))),
        slots=Slots(1, [delivery.queue], 1),
        reports=Reports(),
        job_id=id,
        token="stub",
        received_at=0.0,
        started_at=0.0,
        cause=None if cause is None else Cause(cause),
    )

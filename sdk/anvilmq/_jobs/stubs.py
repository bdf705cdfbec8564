"""Support for `Job.stub`, which lets tests call a handler without a worker or broker."""

import asyncio
import json
from collections.abc import Callable, Coroutine, Generator, Iterable, Iterator, Mapping
from concurrent import futures
from datetime import date, datetime
from types import SimpleNamespace
from typing import Any, cast

from anvilmq import _codec
from anvilmq._codec import option_values
from anvilmq._codec.checked import CheckedEncoder
from anvilmq._durable.replay import Replay
from anvilmq._jobs.attempts import Attempt, Cause
from anvilmq._transport.clock import SystemClock
from anvilmq._transport.iothread import Reply
from anvilmq_proto.v1 import flow_service_pb2 as flow
from anvilmq_proto.v1 import types_pb2 as types
from anvilmq_proto.v1 import worker_service_pb2 as work


class Reports:
    """The progress updates, log lines and step results that a handler reported to a stub job.

    Attributes:
        progress: The values passed to `Job.progress`, in order.
        blocked: The reason and message from `Job.set_blocked`, or None if the job is not blocked.
        lines: The lines passed to `Job.log`, in order.
        steps: The results that `Job.step` saved, by name.
    """

    def __init__(self) -> None:
        self.progress: list[Any] = []
        self.blocked: tuple[str, str] | None = None
        self.lines: list[str] = []
        self.steps: dict[str, Any] = {}

    def report_progress(self, attempt: Attempt, progress_json: str) -> None:
        self.progress.append(json.loads(progress_json))

    def report_blocked(self, attempt: Attempt, reason: str, message: str) -> None:
        self.blocked = (reason, message) if reason else None

    def append_log(self, attempt: Attempt, level: str, line: str) -> None:
        self.lines.append(line)

    def save_step(self, attempt: Attempt, step: work.StepResult) -> Reply[int]:
        self.steps[step.name] = _codec.decode(step.value, step.content_type, object)
        saved: futures.Future[int] = futures.Future()
        saved.set_result(0)
        return Reply(saved)


class _StubReplay(Replay):
    """Ends every wait immediately, because nothing could resume a stub job."""

    is_stub = True

    def __init__(
        self, attempt: Attempt, inbox: Iterable[types.Checkpoint], children: Mapping[str, Any]
    ) -> None:
        super().__init__(
            attempt, inbox, lambda text: attempt.reports.append_log(attempt, "warning", text)
        )
        self._children = children

    def find(self, kind: types.CheckpointKind, name: str) -> types.Checkpoint | None:
        if kind == types.CHECKPOINT_KIND_CALL and name not in self._children:
            raise LookupError(
                f"the stub has no outcome for call {name!r}. Use Job.stub(children={{{name!r}: ...}})."
            )
        if kind in (
            types.CHECKPOINT_KIND_STEP,
            types.CHECKPOINT_KIND_STEP_FAILURE,
            types.CHECKPOINT_KIND_PATCH,
        ):
            return None
        ends = kind in (types.CHECKPOINT_KIND_SLEEP, types.CHECKPOINT_KIND_CALL)
        status = types.CHECKPOINT_STATUS_DONE if ends else types.CHECKPOINT_STATUS_TIMED_OUT
        return types.Checkpoint(kind=kind, name=name, status=status)

    def _enter(self, *, is_ending: bool = False) -> bool:
        return False


def _inbox(
    signals: Mapping[str, Any], messages: Mapping[str, Iterable[Any]]
) -> Iterator[types.Checkpoint]:
    sent = [(types.CHECKPOINT_KIND_SIGNAL, name, "", value) for name, value in signals.items()]
    for name, values in messages.items():
        sent += [
            (types.CHECKPOINT_KIND_MESSAGE, f"{name} {index}", name, value)
            for index, value in enumerate(values)
        ]
    for kind, name, signal, value in sent:
        checkpoint = types.Checkpoint(
            kind=kind, name=name, signal=signal, status=types.CHECKPOINT_STATUS_PENDING
        )
        checkpoint.value, checkpoint.content_type = _codec.encode(value)
        yield checkpoint


class _StubApp:
    """A fake app, client and I/O loop that lets a handler read and add child jobs without a
    broker.
    """

    codec = None
    middleware = ()
    clock = SystemClock()

    def __init__(self, children: Mapping[str, Any]) -> None:
        self._children = children
        self.client = self.io = self

    def run(self, work: Callable[[], Coroutine[Any, Any, Any]]) -> Any:
        return _InlineReply(work)

    async def call(self, _response_type: object, request: Any, *, timeout_s: float) -> Any:
        if isinstance(request, flow.AddFlowMergeRequest):
            return flow.AddFlowMergeResponse(
                children=[
                    flow.AddedNode(key=child.key, job_id=f"stub-{child.key}")
                    for child in request.children
                ]
            )
        return flow.GetChildrenValuesResponse(
            children=[_child(key, child) for key, child in self._children.items()]
        )

    async def send(self, response_type: object, request: Any, timeout_s: float) -> Any:
        return await self.call(response_type, request, timeout_s=timeout_s)


class _InlineReply:
    """A `Reply` that runs its coroutine in the calling thread."""

    def __init__(self, work: Callable[[], Coroutine[Any, Any, Any]]) -> None:
        self._work = work

    def __await__(self) -> Generator[Any, Any, Any]:
        return self._work().__await__()

    def result(self) -> Any:
        return asyncio.run(self._work())


def _child(key: str, outcome: object) -> flow.ChildValue:
    child = flow.ChildValue(key=key, job_id=f"stub-{key}", queue="stub", name="stub")
    if isinstance(outcome, Exception):
        child.state, child.finish_reason = types.JOB_STATE_FAILED, types.FINISH_REASON_NON_RETRYABLE
        child.error.CopyFrom(types.JobError(type=type(outcome).__name__, message=str(outcome)))
    else:
        child.state = types.JOB_STATE_COMPLETED
        child.value, child.value_content_type = _codec.encode(outcome)
    return child


def _to_delivery_fields(attributes: dict[str, Any]) -> dict[str, Any]:
    """Convert the times and dates of a `Job` to the fields of a `Delivery`."""
    fields = dict(attributes)
    for tick in ("tick", "previous_tick"):
        if isinstance(tick_at := fields.get(f"{tick}_at"), datetime):
            fields.setdefault(f"{tick}_date", tick_at.date())
        if isinstance(day := fields.get(f"{tick}_date"), date):
            fields[f"{tick}_date"] = day.strftime("%Y-%m-%d")
    for name in ("tick_at", "previous_tick_at", "created_at"):
        if (value := fields.pop(name, None)) is not None:
            with option_values.naming(name):
                fields[f"{name}_ms"] = option_values.instant_ms(value)
    return fields


def stub_attempt(
    *,
    id: str = "stub",
    cause: Cause | str | None = None,
    last_progress: Any = None,
    children: Mapping[str, Any] | None = None,
    signals: Mapping[str, Any] | None = None,
    messages: Mapping[str, Iterable[Any]] | None = None,
    **fields: Any,
) -> Attempt:
    attempt_number = fields.get("attempt", 1)
    defaults = {
        "queue": "stub",
        "name": "stub",
        "attempt": 1,
        "max_attempts": max(3, attempt_number),
        "starts": attempt_number,
    }
    delivery = work.Delivery(
        **_to_delivery_fields(defaults | fields), job_id=id, lease_token="stub"
    )
    if last_progress is not None:
        delivery.progress_json = json.dumps(last_progress)
    encoder = CheckedEncoder("payload", delivery.name, lambda: Any, strict=False)
    attempt = Attempt(
        delivery=delivery,
        definition=cast(
            "Any",
            SimpleNamespace(
                name=delivery.name,
                is_async=True,
                strict=False,
                app=_StubApp(children or {}),
                payload_encoder=encoder,
            ),
        ),
        slots=cast("Any", None),
        reports=Reports(),
        job_id=id,
        token="stub",
        received_at=0.0,
        started_at=0.0,
        cause=None if cause is None else Cause(cause),
    )
    attempt.replay = _StubReplay(attempt, _inbox(signals or {}, messages or {}), children or {})
    return attempt

"""The child jobs that a durable handler calls."""

import asyncio
from functools import partial
from typing import Any, Final, cast

from anvilmq import errors
from anvilmq._codec.option_values import storable_text
from anvilmq._durable import arguments
from anvilmq._durable.run import PERMANENT_ERRORS, DurableRun
from anvilmq._jobs import flow_calls
from anvilmq._jobs.flow_calls import CalledFlow
from anvilmq._jobs.specs import Spec, enqueuing, require_children
from anvilmq._producer.client import Client
from anvilmq._transport.routines import Routine
from anvilmq_proto.v1 import flow_service_pb2 as flows
from anvilmq_proto.v1 import types_pb2 as types
from anvilmq_proto.v1 import worker_service_pb2 as wire

_MAX_BATCH_BYTES: Final = 2 << 20
_MAX_SAVED_MESSAGE_BYTES: Final = 512


def call[T](run: DurableRun, name: str, spec: Spec[T] | CalledFlow) -> Routine[T]:
    if isinstance(spec, Spec) or not isinstance(spec, CalledFlow):
        run.checked(require_children, {name: spec})
    run.forbid_in_step(name)
    replay, kind, after_turn = run.replay, types.CHECKPOINT_KIND_CALL, run.reserve("call", name)
    if isinstance(spec, Spec):
        target = (spec.ref.queue, spec.ref.name, spec.job.data)
        run.check_arguments(kind, name, arguments.hash_of_step(call, target, {}))
    stored = replay.find(kind, name)
    if stored is None:
        yield from _add(run, name, spec)
    elif stored.status != types.CHECKPOINT_STATUS_PENDING:
        if stored.turn:
            child = yield from _replay_outcome(run, stored)
        else:
            child = yield from _first_outcome(run, stored, after_turn)
        if child.state == types.JOB_STATE_COMPLETED:
            subject = f"the result of call {name!r}"
            result_type = spec.ref.result_type if isinstance(spec, Spec) else Any
            is_first = not (stored.turn or run.attempt.definition.strict)
            result = run.decode_result(
                subject, child.value, child.value_content_type, result_type, is_first=is_first
            )
            return cast("T", (yield from result))
        run.leave_history()  # The child is running again after a manual retry.
    return (yield from run.park(wire.Wait(kind=kind, name=name)))


def _first_outcome(
    run: DurableRun, stored: types.Checkpoint, after_turn: int
) -> Routine[flows.ChildValue]:
    """Save the order in which the handler sees the child end, and the child's failure."""
    replay = run.replay
    # A call that finished before its caller was cancelled still returns, so that the handler can
    # undo it.
    despite_cancel = replay.cancelling and not replay.cancel_turn
    if despite_cancel and replay.compensation:
        state = (yield from _find_child(run, stored)).state
        was_stopped = (
            run.attempt.definition.strict
            and stored.ended_at_ms >= replay.compensation.created_at_ms
        )
        despite_cancel = state == types.JOB_STATE_COMPLETED or not (
            was_stopped or state == types.JOB_STATE_CANCELLED
        )
    yield from run.start(stored.ended_at_ms, despite_cancel=despite_cancel)
    with replay.new_turn() as turn:
        child = yield from _find_child(run, stored)
        outcome = wire.StepResult(
            kind=stored.kind, name=stored.name, turn=turn, after_turn=after_turn
        )
        has_failed = child.state != types.JOB_STATE_COMPLETED
        if has_failed and not child.finish_reason:
            return child  # It has been retried since this run began.
        if has_failed:
            outcome.status = types.CHECKPOINT_STATUS_FAILED
            outcome.error.type = child.error.type
            outcome.error.message = storable_text(child.error.message, _MAX_SAVED_MESSAGE_BYTES)
            summary = flows.ChildValue(
                job_id=child.job_id, state=child.state, finish_reason=child.finish_reason
            )
            outcome.value = summary.SerializeToString()
        if run.saves_outcomes:
            with replay.running():
                yield from run.save(outcome)
        yield from replay.receive_turn(turn)
    if has_failed:
        raise _failed(run, turn, child)
    return child


def _replay_outcome(run: DurableRun, stored: types.Checkpoint) -> Routine[flows.ChildValue]:
    if stored.status != types.CHECKPOINT_STATUS_FAILED:
        child = yield from _find_child(run, stored)
    else:
        # The child may have been retried or deleted since. If not, it has the full error.
        child = flows.ChildValue.FromString(stored.value)
        child.key = stored.name
        current = (yield from _children(run)).get(stored.name)
        is_same = current is not None and current.error.message.startswith(
            stored.error.message.rstrip(".…")
        )
        child.error.CopyFrom(current.error if current and is_same else stored.error)
    has_failed = child.state != types.JOB_STATE_COMPLETED
    if has_failed and not child.finish_reason:
        return child  # It has been retried since this run began, and keeps its turn.
    yield from run.replay.receive_turn(stored.turn)
    if has_failed:
        raise _failed(run, stored.turn, child)
    return child


def _failed(run: DurableRun, turn: int, child: flows.ChildValue) -> Exception:
    error = flow_calls.child_error(child)
    if run.saves_outcomes:
        run.replay.failures.add(child.key, turn, error)
    return error


def _find_child(run: DurableRun, stored: types.Checkpoint) -> Routine[flows.ChildValue]:
    if stored.content_type:  # The broker has delivered the result with the job.
        return flows.ChildValue(
            state=types.JOB_STATE_COMPLETED,
            value=stored.value,
            value_content_type=stored.content_type,
        )
    name = stored.name
    if (child := (yield from _children(run)).get(name)) is None:
        # The earlier outcomes come first, so that a deleted loser does not decide a race.
        yield from run.replay.receive_turn(stored.turn)
        remedy = "Run `anvilmq job retry --restart` to start this job afresh."
        raise run.permanent(
            errors.JobNotFound(f"the job that call {name!r} added was deleted. {remedy}")
        )
    return child


def _children(run: DurableRun) -> Routine[dict[str, flows.ChildValue]]:
    requests = _requests(run)
    if requests.children is None:
        with run.replay.running(is_work=False):
            try:
                yield run.attempt.run_call(requests.fetch_children)
            except errors.AnvilError as error:
                run.replay.abort(error, permanent=False)
    return requests.children or {}


def _add(run: DurableRun, name: str, spec: Spec[Any] | CalledFlow) -> Routine[None]:
    yield from run.start()
    attempt, requests = run.attempt, _requests(run)
    lease = types.Lease(job_id=attempt.job_id, lease_token=attempt.token)
    middleware = attempt.definition.app.middleware
    specs = [spec] if isinstance(spec, Spec) else list(spec._specs.values())  # noqa: SLF001
    try:
        with (
            run.replay.running(),
            enqueuing(middleware, "add_children", specs) as (enqueue, prepared),
        ):
            request = flow_calls.call_under(
                lease, {name: prepared[0]} if isinstance(spec, Spec) else {}
            )
            request.cancel_with_caller = attempt.definition.strict
            if not isinstance(spec, Spec):
                spec._put(request.children.add(key=name), prepared)  # noqa: SLF001
            add = partial(requests.add, request)
            enqueue.job_ids = [(yield attempt.run_call(add))]
    except PERMANENT_ERRORS as error:
        raise run.permanent(error) from None
    except errors.AnvilError as error:
        run.replay.abort(error, permanent=False)


def _requests(run: DurableRun) -> _Requests:
    with run.lock:
        run.calls = run.calls or _Requests(run.attempt.definition.app.client, run.attempt.job_id)
    return cast("_Requests", run.calls)


class _Requests:
    """Lets the concurrent calls of one run share their requests. The coroutines run on the I/O
    loop.
    """

    def __init__(self, client: Client, job_id: str) -> None:
        self.client = client
        self.children: dict[str, flows.ChildValue] | None = None
        self._job_id = job_id
        self._lock = asyncio.Lock()
        self._unsent: dict[str, flows.AddFlowMergeRequest] = {}
        self._added: dict[str, str] = {}
        self._one_at_a_time = False

    async def fetch_children(self) -> None:
        async with self._lock:
            if self.children is None:
                self.children = {
                    child.key: child
                    for child in await flow_calls.get_children(self.client, self._job_id)
                }

    async def add(self, request: flows.AddFlowMergeRequest) -> str:
        """Add one call, together with those that are waiting for their turn. Return the ID of its
        job.
        """
        key = request.children[0].key
        self._unsent[key] = request
        try:
            await asyncio.sleep(0)
            async with self._lock:
                if key not in self._added and not self._one_at_a_time:
                    try:
                        await self._send(self._batch(request))
                    except errors.Unavailable, errors.DeadlineExceeded:
                        raise
                    except errors.CallError:
                        self._one_at_a_time = True  # Each call must get its own error.
                if key not in self._added:
                    await self._send(request)
        finally:
            self._unsent.pop(key, None)
        return self._added[key]

    def _batch(self, first: flows.AddFlowMergeRequest) -> flows.AddFlowMergeRequest:
        batch, size = flows.AddFlowMergeRequest(), first.ByteSize()
        batch.CopyFrom(first)
        for key, request in self._unsent.items():
            if request is not first and key not in self._added:
                if (size := size + request.ByteSize()) > _MAX_BATCH_BYTES:
                    break
                batch.children.extend(request.children)
        return batch

    async def _send(self, request: flows.AddFlowMergeRequest) -> None:
        response = await flow_calls.merge(self.client, request)
        self._added |= {child.key: child.job_id for child in response.children}

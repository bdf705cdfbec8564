"""Approves or rejects a step that waits for a signal (rule 9.7)."""

from datetime import UTC, datetime

from anvilmq_broker.domain import rejections
from anvilmq_broker.domain.errors import Rejection
from anvilmq_broker.domain.jobs.job import Job
from anvilmq_broker.domain.messages.approvals import DecideApproval, Decided, Decision
from anvilmq_broker.domain.messages.checkpoints import SendSignal
from anvilmq_broker.domain.messages.jobs import CancelJob
from anvilmq_broker.domain.queues import queue_scope
from anvilmq_broker.store import sql
from anvilmq_broker.store.handlers.graphs import signal_routing
from anvilmq_broker.store.handlers.stopping import cancellations
from anvilmq_broker.store.protocol import Applied
from anvilmq_broker.store.rows import approval_rows
from anvilmq_broker.store.transaction import Transaction


def decide(tx: Transaction, command: DecideApproval) -> Applied:
    """Record the decision by sending the step its signal or cancelling it. The first one wins."""
    target = tx.load(command.ref)
    if target is None or target.flow is None:
        return Applied(
            rejections.flow_not_found(command.ref)
            if target
            else rejections.job_not_found(command.ref),
            [],
        )
    *parents, name = command.step.split(".")
    for key in parents:
        children = tx.load_many(
            [row[2] for row in sql.children_by_key(tx.db, [(target.number, key)])]
        )
        if not children:
            message = f"step: {command.step!r} does not exist, or the loop or template that contains it has not started"
            return Applied(Rejection("INVALID_FIELD", message, "step"), [])
        (target,) = children
    name = name or next((own for own, _ in sql.graph_step_info(tx.db, target.number)), "")
    step = signal_routing.find_step(tx, target, name)
    if isinstance(step, Rejection):
        return Applied(
            Rejection(step.reason, step.message.replace("name:", "step:", 1), "step"), []
        )
    if (rejection := queue_scope.check([step], command.allowed)) is not None:
        return Applied(rejection, [])
    earlier = approval_rows.decisions(tx.db, [step.number]).get(step.number)
    if (problem := _conflict(step, earlier, command)) is not None:
        return Applied(rejections.approval_conflict(step, name, problem), [])
    if command.approved:
        signal = SendSignal(step.ref, name, command.value, token_name=command.token_name)
        applied = signal_routing.approve(tx, step, signal)
    else:
        applied = cancellations.cancel_job(
            tx, CancelJob(step.ref, command.reason, token_name=command.token_name)
        )
    if isinstance(applied.outcome, Rejection):
        return applied
    decision = earlier or Decision(command.approved, command.token_name, tx.now_ms)
    return Applied(Decided(decision, earlier is not None), applied.effects)


def _conflict(step: Job, earlier: Decision | None, command: DecideApproval) -> str | None:
    if earlier is not None and earlier.approved != command.approved:
        by = f" by {earlier.token_name!r}" if earlier.token_name else ""
        at = f"{datetime.fromtimestamp(earlier.at_ms // 1_000, UTC):%Y-%m-%dT%H:%M:%SZ}"
        return f"was already {'approved' if earlier.approved else 'rejected'}{by} at {at}"
    if earlier is None and step.terminal:
        return f"is no longer waiting, because it has ended as {step.state.name.lower()}"
    if earlier is None and command.if_started_at_ms not in (0, step.started_at_ms):
        return "has been retried since you read it, so its data may have changed; review it again"
    return None

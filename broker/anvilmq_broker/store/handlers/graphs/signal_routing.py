"""Routes each signal to its job or, in a graph, to the step that waits for it (rule 9.7)."""

from typing import Final

from msgspec.structs import replace

from anvilmq_broker.domain import rejections
from anvilmq_broker.domain.errors import Rejection
from anvilmq_broker.domain.flows import step_rules
from anvilmq_broker.domain.jobs.job import Job
from anvilmq_broker.domain.messages.approvals import Decision
from anvilmq_broker.domain.messages.checkpoints import SendSignal, SentSignal
from anvilmq_broker.domain.messages.graphs import StepKind
from anvilmq_broker.domain.queues import queue_scope
from anvilmq_broker.store import sql
from anvilmq_broker.store.handlers.changes import saving
from anvilmq_broker.store.handlers.durable import signals
from anvilmq_broker.store.handlers.trees import subtrees
from anvilmq_broker.store.protocol import Applied
from anvilmq_broker.store.rows import approval_rows, graph_rows
from anvilmq_broker.store.transaction import Transaction

_FALSE_APPROVAL: Final = Rejection(
    "INVALID_FIELD",
    "value: false would approve the step; reject the step instead",
    "value",
)


def send_signal(tx: Transaction, command: SendSignal) -> Applied:
    """Send a signal to a job or, if the command names a graph, to the step with the signal's
    name.
    """
    job = tx.load(command.ref)
    if job is None:
        return Applied(rejections.job_not_found(command.ref), [])
    if not job.is_control_node:
        return signals.send_to(tx, job, command)
    step = find_step(tx, job, command.name)
    if isinstance(step, Rejection):
        return _send_to_handlers(tx, job, command) or Applied(step, [])
    if command.message_id:
        message = f"message_id: the step {command.name!r} waits for a signal; send a signal instead of a message"
        return Applied(Rejection("INVALID_FIELD", message, "message_id"), [])
    return approve(tx, step, command)


def approve(tx: Transaction, step: Job, command: SendSignal) -> Applied:
    """Send a step its signal, and record who sent it."""
    # A graph that a handler called can belong to another queue than the job that the request names.
    if (rejection := queue_scope.check([step], command.allowed)) is not None:
        return Applied(rejection, [])
    if command.value.strip() == b"false":
        return Applied(_FALSE_APPROVAL, [])
    # The signal is stored in any case, so that a step that starts later finds it, and a repeated
    # request is recognized.
    applied = signals.send_to(tx, step, command)
    if not isinstance(applied.outcome, SentSignal) or step.terminal:
        return applied
    if not applied.outcome.existing:
        approval_rows.put_decision(
            tx.db, step.number, Decision(True, command.token_name, tx.now_ms)
        )
    sent = replace(applied.outcome, approval=not applied.outcome.existing)
    if not step.started_at_ms:
        return Applied(sent, applied.effects)
    # Completing the step here, rather than in a later wave, keeps its timeout from overtaking an
    # accepted signal.
    change = step_rules.complete(
        tx.load_many([step.number])[0], command.value, tx.now_ms, command.content_type
    )
    return Applied(replace(sent, state=change.job.state), applied.effects + saving.save(tx, change))


def _send_to_handlers(tx: Transaction, target: Job, command: SendSignal) -> Applied | None:
    """Send a signal to every durable handler in the graph that waits for it, or a message to the
    first one.
    """
    nodes = [node for node in subtrees.descendants(tx, target) if not node.is_control_node]
    if not (receivers := signals.find_receivers(tx, nodes, command)):
        return None
    if (rejection := queue_scope.check(receivers, command.allowed)) is not None:
        return Applied(rejection, [])

    def send() -> Applied | Rejection:
        results = [signals.send_to(tx, receiver, command) for receiver in receivers]
        rejected = (result.outcome for result in results if isinstance(result.outcome, Rejection))
        return next(
            rejected,
            Applied(
                results[-1].outcome, [effect for result in results for effect in result.effects]
            ),
        )

    result = tx.undo_if_rejected(send)
    return Applied(result, []) if isinstance(result, Rejection) else result


def find_step(tx: Transaction, target: Job, name: str) -> Job | Rejection:
    """Return the signal step with this name. `target` is the flow's root or the step itself."""
    assert target.flow is not None
    rows = sql.graph_step_named(tx.db, target.flow.number, name)
    named = {
        number: owner
        for number, info, owner in rows
        if graph_rows.decode_info(info).kind is StepKind.SIGNAL
    }
    steps = tx.load_many(
        [number for number, owner in named.items() if target.number in (number, owner)]
    )
    if named and not steps:
        steps = [node for node in subtrees.descendants(tx, target) if node.number in named]
        # One signal must never approve several steps, such as one for each item of a loop.
        if len(steps) > 1:
            return rejections.ambiguous_signal(
                name, next((step for step in steps if not step.terminal), steps[0])
            )
    if steps:
        return steps[0]
    infos = graph_rows.infos(tx.db, target.flow.number).values()
    return rejections.no_signal_step(
        target, name, [key for key, info in infos if info.kind is StepKind.SIGNAL]
    )

"""Handlers for SaveSteps and SignalJob. The Work stream reuses the batch parsing."""

import msgspec

from anvilmq_broker.domain import ids
from anvilmq_broker.domain.errors import Rejection
from anvilmq_broker.domain.messages.checkpoints import SavedSteps, SaveSteps, SendSignal, SentSignal
from anvilmq_broker.domain.messages.common import JobRef
from anvilmq_broker.domain.messages.receipts import GetReceipt, ReceiptFound
from anvilmq_broker.gateway import limits, status, validate
from anvilmq_broker.gateway.context import Call, Context
from anvilmq_broker.gateway.convert.checkpoints import parse_step, parse_value
from anvilmq_broker.gateway.convert.common import proto_enum
from anvilmq_broker.gateway.convert.settlements import parse_lease
from anvilmq_broker.gateway.errors import Rejected, invalid, with_index
from anvilmq_broker.gateway.services.jobs import find_ref, note_flow
from anvilmq_proto.v1 import job_service_pb2, worker_service_pb2


class StepBatch(msgspec.Struct):
    """A validated batch of step results.

    Attributes:
        seq: The client's sequence number, which the response echoes.
        request_indexes: The request index of each item in the command.
        rejections: Errors for the invalid items.
    """

    seq: int
    request_indexes: list[int]
    rejections: list[Rejection]

    def response(self, outcome: SavedSteps) -> worker_service_pb2.SaveStepsResponse:
        """Merge the engine's errors with the validation errors, in request order."""
        errors = {rejection.index: rejection for rejection in self.rejections}
        errors |= {
            self.request_indexes[rejection.index]: rejection for rejection in outcome.rejected
        }
        items = [status.item_error(errors[index], index) for index in sorted(errors)]
        backoffs = {
            self.request_indexes[index]: delay_ms for index, delay_ms in outcome.backoffs_ms.items()
        }
        count = len(self.request_indexes) + len(self.rejections) if backoffs else 0
        backoffs_ms = [backoffs.get(index, 0) for index in range(count)]
        return worker_service_pb2.SaveStepsResponse(
            seq=self.seq, errors=items, backoffs_ms=backoffs_ms
        )


def step_batch(
    request: worker_service_pb2.SaveStepsRequest, path: str = ""
) -> tuple[SaveSteps, StepBatch]:
    """Validate each item independently. Raises Rejected only if the whole request is invalid."""
    validate.batch(len(request.steps), f"{path}steps", limits.MAX_SETTLE_BATCH)
    batch = StepBatch(validate.number(request.seq, f"{path}seq", 0, limits.MAX_INTEGER), [], [])
    items = []
    for index, step in enumerate(request.steps):
        try:
            items.append(parse_step(step, parse_lease(step)))
        except Rejected as error:
            batch.rejections.append(with_index(error.rejection, index))
        else:
            batch.request_indexes.append(index)
    return SaveSteps(items), batch


async def save_steps(
    context: Context, _call: Call, request: worker_service_pb2.SaveStepsRequest
) -> worker_service_pb2.SaveStepsResponse:
    """Save the results of up to 1,000 steps."""
    command, batch = step_batch(request)
    return batch.response(
        await context.submit(command, SavedSteps) if command.items else SavedSteps()
    )


async def signal_job(
    context: Context, call: Call, request: job_service_pb2.SignalJobRequest
) -> job_service_pb2.SignalJobResponse:
    """Send a signal or a message to a job."""
    name = validate.name(request.name)
    message_id = validate.name(request.message_id, "message_id") if request.message_id else ""
    if message_id.startswith("#"):
        raise invalid(
            "message_id",
            "must not start with '#', which is reserved for signals that were set aside",
        )
    value, content_type = parse_value(request, limits.MAX_SIGNAL_BYTES)
    if not (value or content_type):
        # Store true for a signal without a value. A handler receives null when its wait times out,
        # and must be able to tell the two apart.
        value = b"true"
    ref = await _find_target(context, call, request)
    command = SendSignal(
        ref, name, value, content_type, message_id, call.allowed, call.caller.token_name
    )
    result = await context.submit(command, SentSignal, call.source)
    if result.approval:
        # Only approvals appear in the audit log, so other signals skip this lookup.
        await note_flow(context, call, ref)
    return job_service_pb2.SignalJobResponse(
        job_id=ids.encode(ref.created_ms, ref.number),
        state=proto_enum(result.state),
        existing=result.existing,
        late=result.late,
        approval=result.approval,
    )


async def _find_target(
    context: Context, call: Call, request: job_service_pb2.SignalJobRequest
) -> JobRef:
    """Return a signal's job, by its ID or its idempotency key, after authorizing its queue."""
    match request.WhichOneof("target"):
        case "job_id":
            # Most signals are not audited, so do not look up the job's flow for the audit log yet.
            return await find_ref(context, call, request.job_id, notes_flow=False)
        case "key":
            queue = validate.queue(request.key.queue, "key.queue")
            name = validate.name(request.key.name, "key.name")
            key = validate.key(request.key.idempotency_key, "key.idempotency_key")
            call.caller.require(call.scopes, queue)
            receipt = (await context.query(GetReceipt(queue, name, key), ReceiptFound)).receipt
            return receipt.ref
    raise invalid("job_id", "is required unless key is set; one of them must identify the job")

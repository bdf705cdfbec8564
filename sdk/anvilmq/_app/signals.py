"""The signal and message methods of `Anvil`."""

from typing import Any, cast

from anvilmq._app.connection import AppConnection
from anvilmq._producer.protocols import App
from anvilmq._transport.routines import blocking
from anvilmq.handles import SentSignal, message_request, send_signal
from anvilmq.jobs import JobRef
from anvilmq_proto.v1.job_service_pb2 import SignalJobRequest


class SignalCalls(AppConnection):
    async def signal(
        self,
        to: str | JobRef[Any, Any],
        name: str,
        value: object = True,
        *,
        idempotency_key: str | None = None,
    ) -> SentSignal:
        """Send a signal to a job or a flow.

        It is stored, so it can be sent before the handler waits for it.

        Args:
            to: A job ID or flow ID, or a job definition together with `idempotency_key`.
            name: The name that the handler passes to `Job.wait_for_signal`.
            value: A value of up to 64 KiB.
            idempotency_key: The key that the job was added with.

        Raises:
            JobNotFound: The job does not exist.
            ReceiptNotFound: No job has this idempotency key.
            JobStateConflict: The job has finished.
            SignalExists: The job has already received this signal with another value.
        """
        request = SignalJobRequest(name=name, **_target(to, idempotency_key))
        return await send_signal(cast("App", self), request, value)

    signal_sync = blocking(signal)

    async def send(
        self,
        to: str | JobRef[Any, Any],
        name: str,
        value: object = True,
        *,
        message_id: str | None = None,
        idempotency_key: str | None = None,
    ) -> SentSignal:
        """Send a message to a job.

        The job can receive many with the same name, and each wait consumes one, in order.

        Args:
            to: A job ID or flow ID, or a job definition together with `idempotency_key`.
            name: The name that the handler passes to `Job.receive`.
            value: A value of up to 64 KiB.
            message_id: An ID of up to 128 bytes, such as a webhook's event ID. Sending it again has
                no effect.
            idempotency_key: The key that the job was added with.

        Raises:
            JobNotFound: The job does not exist.
            ReceiptNotFound: No job has this idempotency key.
            JobStateConflict: The job has finished.
            SignalExists: The job has already received a different message with this ID.
        """
        request = message_request(name, message_id, **_target(to, idempotency_key))
        return await send_signal(cast("App", self), request, value)

    send_sync = blocking(send)


def _target(to: str | JobRef[Any, Any], key: str | None) -> dict[str, Any]:
    if isinstance(to, str) and key is None:
        return {"job_id": to}
    if isinstance(to, JobRef) and key:
        return {
            "key": SignalJobRequest.KeyTarget(queue=to.queue, name=to.name, idempotency_key=key)
        }
    raise TypeError(
        f"to: must be a job ID, or a job definition together with idempotency_key, got {to!r}"
    )

"""The signal methods of `Anvil`."""

from __future__ import annotations

from typing import Any, cast

from anvilmq._app.connection import AppConnection
from anvilmq._producer.protocols import App
from anvilmq._transport.iothread import Reply, forbid_on_loop
from anvilmq.handles import SentSignal, send_signal
from anvilmq.jobs import JobRef
from anvilmq_proto.v1.job_service_pb2 import SignalJobRequest


class SignalCalls(AppConnection):
    async def signal(
        self, to: str | JobRef[Any, Any], name: str, value: object = True, *, idempotency_key: str | None = None
    ) -> SentSignal:
        """Send a signal to a job or a flow. It is stored, so it can be sent before the handler waits for it.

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
        return await self._signal(to, name, value, idempotency_key)

    def signal_sync(
        self, to: str | JobRef[Any, Any], name: str, value: object = True, *, idempotency_key: str | None = None
    ) -> SentSignal:
        """Blocking version of `signal`, for code that is not running in an event loop."""
        forbid_on_loop("signal")
        return self._signal(to, name, value, idempotency_key).result()

    def _signal(self, to: str | JobRef[Any, Any], name: str, value: object, key: str | None) -> Reply[SentSignal]:
        if isinstance(to, str) and key is None:
            request = SignalJobRequest(job_id=to, name=name)
        elif isinstance(to, JobRef) and key:
            target = SignalJobRequest.KeyTarget(queue=to.queue, name=to.name, idempotency_key=key)
            request = SignalJobRequest(key=target, name=name)
        else:
            raise TypeError(f"to: must be a job ID, or a job definition together with idempotency_key, got {to!r}")
        return send_signal(cast("App", self), request, value)

"""Trace enqueue calls and attempts with OpenTelemetry."""

import contextlib
from collections.abc import Iterator, Mapping
from datetime import UTC, datetime, timedelta
from typing import Literal

from opentelemetry import context, propagate, trace
from opentelemetry.propagators.textmap import Getter
from opentelemetry.trace import Link, Span, SpanKind, StatusCode

from anvilmq._durable.replay import is_only
from anvilmq._jobs import retry_rules
from anvilmq._version import __version__
from anvilmq.context import Job
from anvilmq.middleware import Enqueue, Middleware
from anvilmq.outcomes import CancelRequested, Release, Suspended

__all__ = ["OpenTelemetryMiddleware"]

_MAX_BAGGAGE_BYTES = 4 << 10


class OpenTelemetryMiddleware(Middleware):
    """Creates a span for each enqueue call and each attempt.

    It propagates the trace context in job headers.

    Args:
        trace_mode: With "link", each attempt starts a new trace that links to the enqueue span.
            With "parent", attempts are also children of the enqueue span, so they share its trace.
        tracer_provider: The provider to use. Defaults to the global provider.

    Raises:
        ValueError: `trace_mode` is invalid.
    """

    def __init__(
        self,
        *,
        trace_mode: Literal["link", "parent"] = "link",
        tracer_provider: trace.TracerProvider | None = None,
    ) -> None:
        if trace_mode not in {"link", "parent"}:
            raise ValueError(f'trace_mode must be "link" or "parent", got {trace_mode!r}')
        self._trace_mode = trace_mode
        self._provider = tracer_provider
        self._tracer = trace.get_tracer("anvilmq", __version__, tracer_provider)

    @contextlib.contextmanager
    def enqueue(self, call: Enqueue) -> Iterator[None]:
        attributes: dict[str, str | int | None] = {
            "messaging.operation.type": "send",
            "messaging.batch.message_count": len(call.jobs) if len(call.jobs) > 1 else None,
            "anvilmq.job.name": _only({job.name for job in call.jobs}),
        }
        with self._span(
            call.operation, _only({job.queue for job in call.jobs}), SpanKind.PRODUCER, attributes
        ) as span:
            headers: dict[str, str] = {}
            propagate.inject(headers)
            # The broker requires lowercase names, but some propagators, such as AWS X-Ray, use
            # mixed case.
            headers = {name.lower(): value for name, value in headers.items()}
            if len(baggage := headers.pop("baggage", "")) > _MAX_BAGGAGE_BYTES:
                # Baggage from an incoming request must not push the job over the broker's header
                # limit.
                span.add_event("anvilmq.baggage_dropped")
            else:
                # Members that other middleware has just set are newer than any that this job
                # inherited.
                own = call.headers.get("baggage", "")
                call.add_baggage(f"{baggage},{own}")
            call.headers.update(headers)
            try:
                yield
            except Exception as error:
                _record_error(span, error)
                raise
            if len(call.job_ids) == 1:
                span.set_attribute("messaging.message.id", call.job_ids[0])

    @contextlib.contextmanager
    def attempt(self, job: Job) -> Iterator[None]:
        with self._attempt_span(job) as span:
            try:
                yield
            except BaseException as error:
                request = retry_rules.postponement(error)
                if isinstance(request, Release):
                    span.set_attribute("anvilmq.outcome", "released")
                elif request is not None:
                    span.set_attribute("anvilmq.outcome", "waiting_children")
                elif is_only(error, Suspended):
                    span.set_attribute("anvilmq.outcome", "suspended")
                elif is_only(error, CancelRequested):
                    span.set_attribute("anvilmq.outcome", "cancelled")
                else:
                    _record_failure(span, job, error)
                raise
            span.set_attribute("anvilmq.outcome", "completed")

    def attempt_killed(self, job: Job, error: Exception) -> None:
        attempt = job._attempt  # noqa: SLF001
        clock = attempt.definition.app.client.clock
        elapsed = timedelta(seconds=clock.monotonic() - attempt.started_at)
        with self._attempt_span(job, datetime.now(UTC) - elapsed) as span:
            _record_failure(span, job, error)

    def outbox_poll(self) -> contextlib.AbstractContextManager[object]:
        # The default sampler follows the parent, so the relay's queries are not recorded.
        return trace.use_span(trace.NonRecordingSpan(trace.SpanContext(1, 1, is_remote=False)))

    def flush(self) -> None:
        # OpenTelemetry's default provider buffers no spans, and has no `force_flush` method.
        provider = self._provider or trace.get_tracer_provider()
        if force_flush := getattr(provider, "force_flush", None):
            force_flush()

    @contextlib.contextmanager
    def _attempt_span(self, job: Job, started_at: datetime | None = None) -> Iterator[Span]:
        started_at = started_at or datetime.now(UTC)
        received = propagate.extract(job.headers, context.Context(), _LowercaseGetter())
        producer = trace.get_current_span(received).get_span_context()
        if self._trace_mode == "link" or job.scheduler:
            received = trace.set_span_in_context(trace.INVALID_SPAN, received)
        attributes: dict[str, str | int | None] = {
            "messaging.operation.type": "process",
            "messaging.message.id": job.id,
            "anvilmq.job.name": job.name,
            "anvilmq.attempt": job.attempt,
            "anvilmq.group.id": job.group_id,
            "anvilmq.flow.id": job.flow_id,
            "anvilmq.scheduler": job.scheduler,
            "anvilmq.wait_ms": max(0, (started_at - job.created_at) // timedelta(milliseconds=1)),
        }
        links = [Link(producer)] if producer.is_valid else []
        with contextlib.ExitStack() as stack:
            stack.callback(context.detach, context.attach(received))
            start_ns = round(started_at.timestamp() * 1e9)
            yield stack.enter_context(
                self._span("process", job.queue, SpanKind.CONSUMER, attributes, links, start_ns)
            )

    def _span(
        self,
        operation: str,
        queue: str | None,
        kind: SpanKind,
        attributes: Mapping[str, str | int | None],
        links: list[Link] | None = None,
        start_ns: int | None = None,
    ) -> contextlib.AbstractContextManager[Span]:
        attributes = {
            "messaging.system": "anvilmq",
            "messaging.operation.name": operation,
            "messaging.destination.name": queue,
            **attributes,
        }
        return self._tracer.start_as_current_span(
            f"{operation} {queue}" if queue else operation,
            kind=kind,
            attributes={name: value for name, value in attributes.items() if value is not None},
            links=links,
            start_time=start_ns,
            record_exception=False,
            set_status_on_exception=False,
        )


class _LowercaseGetter(Getter[Mapping[str, str]]):
    def get(self, carrier: Mapping[str, str], key: str) -> list[str] | None:
        return [carrier[key.lower()]] if key.lower() in carrier else None

    def keys(self, carrier: Mapping[str, str]) -> list[str]:
        return list(carrier)


def _record_failure(span: Span, job: Job, error: BaseException) -> None:
    span.set_attribute("anvilmq.outcome", "interrupted" if job.cause else "failed")
    _record_error(span, error)


def _only(values: set[str]) -> str | None:
    return values.pop() if len(values) == 1 else None


def _record_error(span: Span, error: BaseException) -> None:
    span.set_attribute("error.type", type(error).__qualname__)
    span.set_status(StatusCode.ERROR)
    # A broken __str__ must not replace the original exception.
    with contextlib.suppress(Exception):
        span.record_exception(error)

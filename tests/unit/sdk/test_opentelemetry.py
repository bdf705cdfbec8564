"""Spans for enqueue calls and attempts."""

import pytest
from opentelemetry import baggage, context, propagate
from opentelemetry.propagators.aws import AwsXRayPropagator
from opentelemetry.sdk.trace import TracerProvider
from opentelemetry.sdk.trace.export import SimpleSpanProcessor
from opentelemetry.sdk.trace.export.in_memory_span_exporter import InMemorySpanExporter
from opentelemetry.trace import SpanKind

from anvilmq import Anvil, IdempotencyKeyReused, Release, Retry, testing
from anvilmq.contrib.opentelemetry import OpenTelemetryMiddleware


def traced_app(**options):
    app, provider, exporter = Anvil(), TracerProvider(), InMemorySpanExporter()
    provider.add_span_processor(SimpleSpanProcessor(exporter))
    app.add_middleware(OpenTelemetryMiddleware(tracer_provider=provider, **options))
    return app, lambda kind: [span for span in exporter.get_finished_spans() if span.kind is kind]


def flaky(job, args):
    if job.starts == 1:
        raise Release
    if job.starts == 2:
        raise Retry(after="0s")


async def flaky_async(job, args):
    flaky(job, args)


@pytest.mark.parametrize("handler", [flaky, flaky_async])
@pytest.mark.parametrize(("mode", "traces"), [("parent", 1), ("link", 4)])
async def test_every_attempt_is_linked_to_its_enqueue(handler, mode, traces):
    app, spans = traced_app(trace_mode=mode)
    job = app.job(queue="mail")(handler)
    async with testing.env(app):
        handle = await job.add(None)
        await handle.result()
    [enqueue], attempts = spans(SpanKind.PRODUCER), spans(SpanKind.CONSUMER)
    assert enqueue.name == "add mail"
    assert [
        (span.name, span.attributes["anvilmq.outcome"], span.status.is_ok) for span in attempts
    ] == [
        ("process mail", "released", True),
        ("process mail", "failed", False),
        ("process mail", "completed", True),
    ]
    assert {span.links[0].context.span_id for span in attempts} == {enqueue.context.span_id}
    assert {span.attributes["messaging.message.id"] for span in (enqueue, *attempts)} == {handle.id}
    assert len({span.context.trace_id for span in (enqueue, *attempts)}) == traces


@pytest.mark.parametrize(("size", "delivered"), [(1, 3), (2_720, 0)])
async def test_baggage_reaches_a_flow_unless_it_is_too_large(size, delivered):
    app, spans = traced_app(trace_mode="parent")

    @app.job(queue="q")
    async def count(job, args) -> int:
        return len(baggage.get_all())

    async with testing.env(app):
        tokens = [context.attach(baggage.set_baggage(key, "x" * size)) for key in "abc"]
        flow = await app.add_flow(count.spec(None, children={"child": count.spec(None)}))
        context.detach(tokens[0])
        assert await flow.result() == delivered
    [enqueue] = spans(SpanKind.PRODUCER)
    assert [span.parent.span_id for span in spans(SpanKind.CONSUMER)] == [
        enqueue.context.span_id
    ] * 2


async def test_rejected_add_is_recorded_and_trace_headers_do_not_affect_idempotency():
    app, spans = traced_app()
    job = app.ref("q", "n")
    async with testing.env(app):
        first = await job.add(1, idempotency_key="k")
        assert (await job.add(1, idempotency_key="k")).id == first.id
        with pytest.raises(IdempotencyKeyReused):
            await job.add(2, idempotency_key="k")
    assert [span.attributes.get("error.type") for span in spans(SpanKind.PRODUCER)] == [
        None,
        None,
        "IdempotencyKeyReused",
    ]


async def test_propagator_with_mixed_case_headers_carries_the_trace(monkeypatch):
    monkeypatch.setattr(propagate, "get_global_textmap", AwsXRayPropagator)
    app, spans = traced_app(trace_mode="parent")
    job = app.job(queue="mail", name="send")(lambda job, args: None)
    async with testing.env(app):
        await (await job.add(None)).result()
    [enqueue], [attempt] = spans(SpanKind.PRODUCER), spans(SpanKind.CONSUMER)
    assert attempt.parent.span_id == enqueue.context.span_id

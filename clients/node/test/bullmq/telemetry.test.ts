import assert from "node:assert/strict";
import { test } from "node:test";
import { type Attributes, SpanKind, trace } from "@opentelemetry/api";
import {
  InMemorySpanExporter,
  NodeTracerProvider,
  SimpleSpanProcessor,
} from "@opentelemetry/sdk-trace-node";
import { BullMQOtel } from "bullmq-otel";
import { bullmq, connection, eventually, fail, isBullmq5, record, setup, succeed } from "./support";

const exporter = new InMemorySpanExporter();
new NodeTracerProvider({ spanProcessors: [new SimpleSpanProcessor(exporter)] }).register();
const telemetry = new BullMQOtel({ tracerName: "test" });
const spansNamed = (name: string) =>
  exporter.getFinishedSpans().filter((span) => span.name === name);

test("a job's span continues its producer's trace, however the job was added", async (t) => {
  const { queue, queueName, work } = setup(t, { telemetry });
  const flows = new bullmq.FlowProducer({ connection, telemetry });
  t.after(() => flows.close());
  const worker = work(async () => trace.getActiveSpan()?.spanContext().traceId, { telemetry });
  const seen = record(worker, "completed", (job, traceId) => [job.name, traceId]);

  const traceId = await trace.getTracer("test").startActiveSpan("request", async (span) => {
    await queue.add("single", {});
    await queue.addBulk([{ name: "bulk", data: {} }]);
    await flows.add({
      name: "root",
      queueName,
      opts: {},
      children: [{ name: "child", queueName, opts: {} }],
    });
    await flows.addBulk([{ name: "bulk flow", queueName, opts: {} }]);
    await queue.add("detached", {}, { telemetry: { omitContext: true } });
    span.end();
    return span.spanContext().traceId;
  });

  await eventually(() => spansNamed(`process ${queueName}`).length + seen.length, 12);
  const traced = (seen as string[][]).filter(([, id]) => id === traceId).map(([name]) => name);
  assert.deepEqual(traced.sort(), ["bulk", "bulk flow", "child", "root", "single"]);
  const [add] = spansNamed(`add ${queueName}.single`);
  const run = spansNamed(`process ${queueName}`).find(
    ({ attributes }) => attributes["bullmq.job.name"] === "single",
  );
  assert.deepEqual(
    [add?.kind, run?.kind, run?.parentSpanContext?.spanId, run?.attributes["bullmq.job.id"]],
    [
      SpanKind.PRODUCER,
      SpanKind.CONSUMER,
      add?.spanContext().spanId,
      add?.attributes["bullmq.job.id"],
    ],
  );
});

test("jobs are counted, and a failure is recorded in its span", async (t) => {
  const totals: Record<string, number> = {};
  const instrument = (name: string) => {
    const add = (value: number, attributes?: Attributes) => {
      const key = [name, attributes?.tenant].join(" ").trim();
      totals[key] = (totals[key] ?? 0) + value;
    };
    return { add, record: add };
  };
  const meter = { createCounter: instrument, createHistogram: instrument, createGauge: instrument };
  const options = { telemetry: { ...telemetry, meter } };
  const { queue, queueName, work } = setup(t, {
    ...options,
    jobsAddedMetricAttributes: (job) => ({ tenant: job.data }),
  });
  await queue.add("good", "a");
  await queue.add("bad", "a", { attempts: 2 });
  const failures = record(
    work((job) => (job.name === "bad" ? fail() : succeed()), options),
    "failed",
  );
  await eventually(() => failures.length + spansNamed(`process ${queueName}`).length, 5);
  await queue.recordJobCountsMetric("completed", "failed");

  const counts = ["completed", "retried", "failed"].map((state) => totals[`bullmq.jobs.${state}`]);
  assert.deepEqual(
    [counts, totals["bullmq.queue.jobs"], "bullmq.job.duration" in totals],
    [[1, 1, 1], 2, true],
  );
  if (isBullmq5) return;
  const errors = spansNamed(`process ${queueName}`).flatMap(({ events }) =>
    events.filter(({ name }) => name === "exception"),
  );
  assert.deepEqual([totals["bullmq.jobs.added a"], errors.length], [2, 2]);
});

// BullMQ's interface for tracing and metrics, which packages such as bullmq-otel implement.
import { isControlError } from "./errors";
import type { Untyped } from "./payloads";
import { check } from "./validation";

export enum SpanKind {
  INTERNAL,
  SERVER,
  CLIENT,
  PRODUCER,
  CONSUMER,
}

export type AttributeValue = string | number | boolean | Untyped[];
export type Attributes = Record<string, AttributeValue | undefined>;
export type Time = [number, number] | number | Date;
export type Exception = string | Untyped;
export type SpanOptions = { kind: SpanKind };
export type MetricOptions = { description?: string; unit?: string };

export interface Span<Context = Untyped> {
  setSpanOnContext(context: Context): Context;
  setAttribute(key: string, value: AttributeValue): void;
  setAttributes(attributes: Attributes): void;
  addEvent(name: string, attributes?: Attributes): void;
  recordException(exception: Exception, time?: Time): void;
  end(): void;
}

export interface Tracer<Context = Untyped> {
  startSpan(name: string, options?: SpanOptions, context?: Context): Span;
}

export interface ContextManager<Context = Untyped> {
  with<Run extends (...args: Untyped[]) => Untyped>(context: Context, run: Run): ReturnType<Run>;
  active(): Context;
  getMetadata(context: Context): string;
  fromMetadata(activeContext: Context, metadata: string): Context;
}

export interface Meter {
  createCounter(
    name: string,
    options?: MetricOptions,
  ): { add(value: number, attributes?: Attributes): void };
  createHistogram(
    name: string,
    options?: MetricOptions,
  ): { record(value: number, attributes?: Attributes): void };
  createGauge?(
    name: string,
    options?: MetricOptions,
  ): { record(value: number, attributes?: Attributes): void };
}

export interface Telemetry<Context = Untyped> {
  tracer: Tracer<Context>;
  contextManager: ContextManager<Context>;
  meter?: Meter;
}

export interface ProducerTelemetry<Options> {
  telemetry?: Telemetry;
  /** Extra attributes for the counter of added jobs. */
  jobsAddedMetricAttributes?:
    | Attributes
    | ((job: { name: string; data: Untyped; opts: Options }) => Attributes);
}

interface TracedOptions {
  headers?: Record<string, string>;
  telemetry?: { metadata?: string; omitContext?: boolean };
}

interface TracedJob {
  id: string;
  name: string;
  queueName: string;
  data: unknown;
  opts: TracedOptions;
  processedOn?: number;
}

interface Operation {
  queue: string;
  name: string;
  destination: string;
  attributes?: Attributes;
}

/** Adds the trace context to a job's options. */
export type Propagate = <Options extends TracedOptions>(options: Options) => Options;

export const checkTelemetry = check(
  "an object with a tracer and a contextManager",
  (value) => "tracer" in Object(value),
);

const QUEUE_NAME = "bullmq.queue.name";
const JOB_NAME = "bullmq.job.name";

export function jobAttributes({ id, name }: TracedJob): Attributes {
  return { [JOB_NAME]: name, "bullmq.job.id": id };
}

/** Runs a call that adds jobs in a producer's span. */
export function traceAdd<T>(
  telemetry: Telemetry | undefined,
  operation: Operation,
  add: (propagate: Propagate, span?: Span) => Promise<T>,
): Promise<T> {
  if (!telemetry) return add((options) => options);
  const { contextManager } = telemetry;
  return inSpan(
    telemetry,
    SpanKind.PRODUCER,
    operation,
    contextManager.active(),
    (span, context) => {
      const metadata = contextManager.getMetadata(context);
      const propagate: Propagate = (options) =>
        options.telemetry?.omitContext || options.telemetry?.metadata
          ? options
          : { ...options, telemetry: { metadata } };
      return add(propagate, span);
    },
  );
}

/**
 * Adds the active trace context to the headers of jobs, where workers in every language look for
 * it.
 */
export function injectContext(
  telemetry: Telemetry | undefined,
  jobs: { headers?: object }[],
): void {
  if (!telemetry) return;
  const { contextManager } = telemetry;
  const carrier = JSON.parse(contextManager.getMetadata(contextManager.active()));
  for (const job of jobs) job.headers = { ...carrier, ...job.headers };
}

/** Runs a processor in a span that continues the trace of the job's producer. */
export function traceRun<T>(
  telemetry: Telemetry,
  job: TracedJob,
  attributes: Attributes,
  run: () => T,
): Promise<T> {
  const { contextManager } = telemetry;
  const { headers } = job.opts;
  // Other clients send the context in headers.
  const metadata = job.opts.telemetry?.metadata || (headers && JSON.stringify(headers));
  const parent = metadata
    ? contextManager.fromMetadata(contextManager.active(), metadata)
    : contextManager.active();
  const operation = {
    queue: job.queueName,
    name: "process",
    destination: job.queueName,
    attributes: { ...attributes, ...jobAttributes(job) },
  };
  return inSpan(telemetry, SpanKind.CONSUMER, operation, parent, async () => run());
}

/**
 * Counts jobs that have been stored. An error in the application's callback must not make the add
 * look failed.
 */
export function countAdded(
  options: ProducerTelemetry<Untyped>,
  jobs: TracedJob[],
  onError: (error: unknown) => void,
): void {
  const { telemetry, jobsAddedMetricAttributes: extra } = options;
  if (!telemetry?.meter) return;
  try {
    const counter = telemetry.meter.createCounter("bullmq.jobs.added", { unit: "1" });
    for (const job of jobs) {
      const attributes = typeof extra === "function" ? extra(job) : extra;
      counter.add(1, { ...attributes, [QUEUE_NAME]: job.queueName, [JOB_NAME]: job.name });
    }
  } catch (error) {
    onError(error);
  }
}

export function countOutcome(meter: Meter, job: TracedJob, state: string): void {
  const attributes = {
    [QUEUE_NAME]: job.queueName,
    [JOB_NAME]: job.name,
    "bullmq.job.state": state,
  };
  meter.createCounter(`bullmq.jobs.${state}`, { unit: "1" }).add(1, attributes);
  if (!job.processedOn) return;
  meter
    .createHistogram("bullmq.job.duration", { unit: "ms" })
    .record(Date.now() - job.processedOn, attributes);
}

export function recordCounts(
  meter: Meter | undefined,
  queue: string,
  counts: Record<string, number>,
): void {
  const gauge = meter?.createGauge?.("bullmq.queue.jobs", { unit: "{jobs}" });
  for (const [state, count] of Object.entries(counts)) {
    gauge?.record(count, { [QUEUE_NAME]: queue, "bullmq.queue.jobs.state": state });
  }
}

async function inSpan<T>(
  { tracer, contextManager }: Telemetry,
  kind: SpanKind,
  { queue, name, destination, attributes }: Operation,
  parent: unknown,
  run: (span: Span, context: unknown) => Promise<T>,
): Promise<T> {
  const span = tracer.startSpan(`${name} ${destination}`.trim(), { kind }, parent);
  try {
    span.setAttributes({ [QUEUE_NAME]: queue, "bullmq.queue.operation": name, ...attributes });
    const context = span.setSpanOnContext(parent);
    return await contextManager.with(context, () => run(span, context));
  } catch (error) {
    if (!isControlError(error)) span.recordException(error);
    throw error;
  } finally {
    span.end();
  }
}

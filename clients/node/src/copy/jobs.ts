// Converts BullMQ's jobs, and adds each of them to the broker at most once.
import { createHash } from "node:crypto";
import type * as bullmq from "bullmq";
import type { QueueName } from "../bullmq/client";
import { type JobsOptions, toSpec } from "../bullmq/job-options";
import type { Untyped } from "../common/payloads";
import { Atomicity, MatchedBy } from "../generated/api";
import { estimateSize, type Spec } from "../producer/job-options";
import { chunks, takeBatch } from "../transport/batches";
import type { Connection } from "../transport/connection";
import type { Report } from "./report";
import type { List, Source } from "./source";

/** One queue's copy. */
export interface Copy {
  source: Source;
  target: QueueName;
  connection: Connection;
  maxPayloadBytes: number;
  dryRun: boolean;
  report: Report;
}

/**
 * How long after a copied job has finished the broker still recognizes it, even if it has been
 * removed.
 */
const RECEIPT_TTL_MS = 30 * 86_400_000;
const JOBS_PER_READ = 250;

/** Copies the queue's jobs, except those in `excludedIds`. */
export async function copyJobs(copy: Copy, excludedIds: Set<string>): Promise<void> {
  const entries = [...(await copy.source.listJobs())].filter(([id]) => !excludedIds.has(id));
  let done = 0;
  for (const chunk of chunks(entries, JOBS_PER_READ)) {
    const specs = await Promise.all(chunk.map(([id, list]) => readJob(copy, id, list)));
    const unsent = specs.flatMap((spec) => (spec ? [{ spec, size: estimateSize(spec) }] : []));
    // Batches are sent one at a time, which preserves the order of the jobs.
    while (unsent.length) {
      const batch = takeBatch(unsent).map(({ spec }) => spec);
      await addJobs(copy, batch);
    }
    done += chunk.length;
    copy.report.showProgress(done, entries.length);
  }
}

/**
 * Returns the options that the layer accepts, and leaves out those that only record BullMQ's own
 * state.
 */
export function toOptions(stored: object | undefined): JobsOptions {
  const { jobId, delay, timestamp, repeat, repeatJobKey, prevMillis, ...others } = (stored ??
    {}) as Untyped;
  const { deduplication, debounce, de, telemetry, ...options } = others;
  return options;
}

/**
 * Returns the message for a job, or undefined if the job is gone or has been reported as skipped.
 */
async function readJob(copy: Copy, id: string, list: List): Promise<Spec | undefined> {
  const { source, report } = copy;
  const skip = (reason: string) => void report.skip("jobs", id, reason);
  let job: bullmq.Job | undefined;
  try {
    job = await source.queue.getJob(id);
  } catch (error) {
    if (error instanceof SyntaxError) return skip("the stored JSON is invalid");
    throw error;
  }
  if (!job) return undefined;
  const [children, { count: logLines }, runAtMs, holder] = await Promise.all([
    job.getDependenciesCount(),
    source.queue.getJobLogs(id, 0, 0),
    list === "delayed" ? source.dueTime(id) : undefined,
    job.deduplicationId && source.queue.getDeduplicationJobId(job.deduplicationId),
  ]);
  if (job.parentKey || list === "waiting-children" || Object.values(children).some(Boolean)) {
    return skip("part of a flow. Let BullMQ finish it");
  }

  let spec: Spec;
  try {
    spec = convert(copy.target, job, list === "failed");
  } catch (error) {
    return skip((error as Error).message);
  }
  if (spec.data.length > copy.maxPayloadBytes)
    return skip(`the payload exceeds ${copy.maxPayloadBytes} bytes`);
  if (holder === id) {
    const { ttl, replace, keepLastIfActive } = job.opts.deduplication ?? {};
    if (ttl || replace || keepLastIfActive || spec.history) report.omit("deduplication", id);
    else spec.deduplication = { id: job.deduplicationId };
  }
  if (logLines) report.omit("logs", id);
  if (job.progress) report.omit("progress", id);
  return { ...spec, runAtMs };
}

function convert(target: QueueName, job: bullmq.Job, hasFailed: boolean): Spec {
  const { attemptsMade: attempts, failedReason: message, stacktrace, repeatJobKey } = job;
  const { jobId, deduplication, telemetry } = job.opts;
  const extras = { jobId, repeatJobKey, deduplication, telemetry };
  const spec = toSpec(target, job.name, job.data, toOptions(job.opts), extras);
  const failure = hasFailed ? { type: "Error", message, stack: stacktrace?.at(-1) } : undefined;
  return {
    ...spec,
    customId: job.id,
    priority: job.priority,
    // The jobs are already in the order in which they run.
    lifo: false,
    // BullMQ reuses an ID after its job has been removed, so the ID alone does not identify a job.
    idempotencyKey: `bullmq:${createHash("sha256").update(`${job.timestamp}:${job.id}`).digest("base64url")}`,
    policy: { ...spec.policy, receiptTtlMs: RECEIPT_TTL_MS },
    history: attempts || failure ? { attempts, failure } : undefined,
  };
}

async function addJobs({ connection, dryRun, report }: Copy, jobs: Spec[]): Promise<void> {
  if (dryRun) {
    report.jobs.copied += jobs.length;
    return;
  }
  const { earlier, errors } = await connection.call("AddJobBulk", {
    jobs,
    atomic: Atomicity.PER_ITEM,
  });
  const skip = (index: number, reason: string) =>
    report.skip("jobs", jobs[index]?.customId as string, reason);
  for (const { index, matchedBy } of earlier) {
    if (matchedBy === MatchedBy.RECEIPT) report.jobs.present++;
    else
      skip(
        index,
        `another job has the same ${matchedBy === MatchedBy.CUSTOM_ID ? "ID" : "deduplication ID"}`,
      );
  }
  for (const { index, reason, message } of errors) {
    // The job has changed in Redis since an earlier run copied it.
    if (reason === "IDEMPOTENCY_KEY_REUSED") report.jobs.present++;
    else skip(index, message);
  }
  report.jobs.copied += jobs.length - earlier.length - errors.length;
}

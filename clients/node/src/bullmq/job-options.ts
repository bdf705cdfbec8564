import { randomUUID } from "node:crypto";
import { anything, boolean, integer, milliseconds, shape } from "../common/validation";
import type { JobFields } from "../jobs/base";
import { type FlowNode, MAX_KEY_BYTES, withParent } from "../producer/flow-nodes";
import * as client from "../producer/job-options";
import { BASE_HINTS, escapeName, QueueName } from "./client";

export interface KeepJobs extends client.KeepJobs {
  /** BullMQ's batch size for removals, which has no effect here. */
  limit?: number;
}

export interface ParentOptions {
  id: string;
  /** The `qualifiedName` of the parent's queue. */
  queue: string;
}

/** BullMQ's job options, and the client's own, such as `groupId` and `timeout`. */
export interface JobsOptions extends Omit<client.JobsOptions, "removeOnComplete" | "removeOnFail"> {
  removeOnComplete?: boolean | number | KeepJobs;
  removeOnFail?: boolean | number | KeepJobs;
  /** Let the parent run without this job if it fails, and do not list it among the parent's dependencies. */
  removeDependencyOnFailure?: boolean;
  /** The time from which `delay` is measured. Defaults to the current time. */
  timestamp?: number;
  /** Maximum number of log lines to keep. */
  keepLogs?: number;
  /** Maximum number of entries in `job.stacktrace`. */
  stackTraceLimit?: number;
  /** Maximum size of the payload in bytes. */
  sizeLimit?: number;
  /** Set by the scheduler that created the job. */
  repeatJobKey?: string;
}

/** The header that stores a job's options as they were given, because workers read them back from `job.opts`. */
const OPTIONS_HEADER = "anvilmq-options";
const FAILURE_OPTIONS = [
  "removeDependencyOnFailure",
  "failParentOnFailure",
  "continueParentOnFailure",
  "ignoreDependencyOnFailure",
] as const;

const checkOptions = shape<JobsOptions>(
  {
    ...client.JOB_FIELDS,
    // These are checked after they have been converted.
    jobId: anything,
    removeOnComplete: anything,
    removeOnFail: anything,
    removeDependencyOnFailure: boolean,
    timestamp: milliseconds,
    keepLogs: integer(0),
    stackTraceLimit: integer(0),
    sizeLimit: integer(0, Number.MAX_SAFE_INTEGER),
    repeatJobKey: anything,
  },
  { hints: { ...BASE_HINTS, repeat: "Use queue.upsertJobScheduler", debounce: "Use deduplication" } },
);

export function toRetention(option: JobsOptions["removeOnComplete"], path: string): client.Retention | undefined {
  if (option === undefined || option === null) return undefined;
  // A count of 0 removes the job like an age of 0, but it keeps the result in the event log.
  const { limit: _, ...keep } = typeof option === "object" ? option : { limit: 0, count: option === true ? 0 : option };
  if (keep.count === false || (typeof keep.count === "number" && keep.count < 0)) keep.count = undefined;
  client.checkRetention(keep, path);
  return keep as client.KeepJobs;
}

/** Builds the message for a job, with BullMQ's defaults. `extras` are stored along with the options. */
export function toSpec(
  queue: QueueName,
  name: string,
  data: unknown,
  options: JobsOptions,
  extras?: object,
  path = "options",
): client.Spec {
  checkOptions(options, path);
  const { headers, labels, ...stored } = options;
  const { jobId, attempts, backoff, timestamp, delay, deduplication, sizeLimit } = options;
  if (jobId) checkJobId(jobId, path);
  const storedJson = JSON.stringify({ ...stored, ...extras });
  const spec = client.toSpec(queue.brokerName, name, data === undefined ? {} : data, {
    ...options,
    jobId: jobId || undefined,
    attempts: attempts ?? 1,
    backoff: backoff ?? (attempts ? 0 : undefined),
    // Without a delay of its own, a debounced job would wait for its `ttl`.
    delay: timestamp && delay ? timestamp + delay - Date.now() : delay || (deduplication?.replace ? 1 : undefined),
    removeOnComplete: toRetention(options.removeOnComplete, `${path}.removeOnComplete`),
    removeOnFail: toRetention(options.removeOnFail, `${path}.removeOnFail`),
    headers: storedJson === "{}" ? headers : { ...headers, [OPTIONS_HEADER]: storedJson },
  });
  if (sizeLimit && spec.data.length > sizeLimit) {
    throw new RangeError(`The size of job ${name} exceeds the limit ${sizeLimit} bytes`);
  }
  spec.adoptsId = true;
  return spec;
}

/** Returns the message for a job, or for a child of an existing job if the options name a parent. */
export function toRequest(
  queue: QueueName,
  name: string,
  data: unknown,
  options: JobsOptions,
  path = "options",
): client.Spec | FlowNode {
  const spec = toSpec(queue, name, data, options, undefined, path);
  const failure = toFailureOptions(options);
  if (!options.parent) return spec;
  if (options.deduplication) throw new TypeError("Deduplication and parent options cannot be used together");
  spec.customId ??= randomUUID();
  const parent = { id: options.parent.id, queue: QueueName.parse(options.parent.queue).brokerName };
  return withParent(spec, { ...failure, parent }, path, { key: toNodeKey(queue, spec.customId) });
}

/** By default, a failed child keeps its parent waiting. */
export function toFailureOptions(options: JobsOptions): client.FailureOptions {
  const enabled = FAILURE_OPTIONS.filter((name) => options[name]);
  if (enabled.length > 1) throw new TypeError(`The following options cannot be used together: ${enabled.join(", ")}`);
  const { failParentOnFailure, continueParentOnFailure, ignoreDependencyOnFailure, removeDependencyOnFailure } =
    options;
  const isIgnored = Boolean(ignoreDependencyOnFailure || removeDependencyOnFailure);
  return { failParentOnFailure, continueParentOnFailure, ignoreDependencyOnFailure: isIgnored };
}

/** A child's key is its key in BullMQ if that fits. */
export function toNodeKey(queue: QueueName, id: string): string {
  const key = `${queue.qualifiedName}:${id}`;
  return Buffer.byteLength(key) <= MAX_KEY_BYTES ? key : escapeName(key);
}

/** Returns the options that a job was added with. Jobs from other clients have only those that the broker reports. */
export function readOptions({ headers, labels, maxAttempts, policy, priority, customId }: JobFields): JobsOptions {
  const { [OPTIONS_HEADER]: json, [client.BACKOFF_HEADER]: _, ...otherHeaders } = headers ?? {};
  const attempts = maxAttempts ?? policy?.maxAttempts ?? 1;
  const options: JobsOptions = parseObject(json) ?? {
    ...(attempts > 1 && { attempts }),
    ...(priority && { priority }),
    ...(customId && { jobId: customId }),
  };
  if (Object.keys(otherHeaders).length) options.headers = otherHeaders as Record<string, string>;
  if (labels && Object.keys(labels).length) options.labels = labels as Record<string, string>;
  return options;
}

function parseObject(json: string | undefined): JobsOptions | undefined {
  try {
    const value = json && JSON.parse(json);
    return value instanceof Object ? value : undefined;
  } catch {
    return undefined;
  }
}

/** Applies BullMQ's rules, so that code that works here also works there. */
function checkJobId(jobId: string, path: string): void {
  client.JOB_FIELDS.jobId(jobId, `${path}.jobId`);
  if (jobId === "0" || jobId.startsWith("0:")) throw new TypeError("JobId cannot be '0' or start with '0:'");
  if (String(Number.parseInt(jobId, 10)) === jobId) throw new TypeError("Custom Id cannot be integers");
  if (![1, 3].includes(jobId.split(":").length)) throw new TypeError("Custom Id cannot contain :");
}

import { randomUUID } from "node:crypto";
import { encodePayload, type Untyped } from "../common/payloads";
import {
  anything,
  boolean,
  ignored,
  integer,
  milliseconds,
  shape,
  text,
} from "../common/validation";
import type { JobFields } from "../jobs/base";
import { jobDigest } from "../producer/call-digests";
import { type FlowNode, MAX_KEY_BYTES, withParent } from "../producer/flow-nodes";
import * as client from "../producer/job-options";
import type * as schedulers from "../producer/schedulers";
import { escapeName, MAX_NAME_LENGTH, QueueName } from "./client";
import { openShape, toCount, toFlag, toNumber } from "./input";

/** The header that lets retention remove a failed child although it blocks its parent. */
const EXPENDABLE_HEADER = "anvilmq-expendable";

export interface RepeatOptions extends Omit<schedulers.RepeatOptions, schedulers.OwnOption> {
  /**
   * Also run once when the scheduler is created or its schedule changes. Intervals do so by
   * default.
   */
  immediately?: boolean;
  /** An older name for `pattern`. */
  cron?: string;
  /** The same as a `tz` of "UTC". */
  utc?: boolean;
  /** These identify a schedule that `queue.add` creates. */
  key?: string;
  jobId?: string;
  /** BullMQ's own state, which has no effect here. */
  count?: number;
  prevMillis?: number;
}

export interface KeepJobs extends client.KeepJobs {
  /** BullMQ's batch size for removals, which has no effect here. */
  limit?: number;
}

export interface ParentOptions {
  id: string;
  /** The `qualifiedName` of the parent's queue. */
  queue: string;
}

/** BullMQ's job options, and the client's own, such as `groupId`. */
export interface JobsOptions extends Omit<client.JobsOptions, "removeOnComplete" | "removeOnFail"> {
  /** Maximum duration of one attempt. */
  attemptTimeout?: number;
  /** An option of Bull, which has no effect here or in BullMQ. See `attemptTimeout`. */
  timeout?: number;
  removeOnComplete?: boolean | number | KeepJobs;
  removeOnFail?: boolean | number | KeepJobs;
  /**
   * Let the parent run without this job if it fails, and do not list it among the parent's
   * dependencies.
   */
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
  /** The time for which a scheduler created the job. */
  prevMillis?: number;
  /** Makes `queue.add` create a schedule, as in BullMQ 5. */
  repeat?: RepeatOptions;
  /** BullMQ 5's other name for `deduplication`. */
  debounce?: client.DeduplicationOptions;
  /** The trace context. With `omitContext`, the job does not continue its producer's trace. */
  telemetry?: { metadata?: string; omitContext?: boolean };
}

/**
 * The header that stores a job's options as they were given, because workers read them back from
 * `job.opts`. It also tells the broker that removing such a child does not fail its parent.
 */
const OPTIONS_HEADER = "anvilmq-options";
/** The header that stores a name that the broker does not accept, as JSON. */
const NAME_HEADER = "anvilmq-name";
/** The broker's name for a job whose name is empty. */
export const UNNAMED = "(unnamed)";
const MAX_ATTEMPTS = 1000;
const MAX_KEPT_JOBS = 100_000;
const FAILURE_OPTIONS = [
  "removeDependencyOnFailure",
  "failParentOnFailure",
  "continueParentOnFailure",
  "ignoreDependencyOnFailure",
] as const;

const checkOptions = openShape<JobsOptions>(
  {
    ...client.JOB_FIELDS,
    // These are checked after they have been converted.
    ...ignored("jobId", "removeOnComplete", "removeOnFail"),
    ...ignored("repeatJobKey", "prevMillis", "repeat", "debounce", "timeout"),
    attemptTimeout: milliseconds,
    removeDependencyOnFailure: boolean,
    timestamp: milliseconds,
    keepLogs: integer(0),
    stackTraceLimit: integer(0),
    sizeLimit: integer(0),
    telemetry: shape({ metadata: anything, omitContext: anything }),
  },
  { group: "Use groupId" },
);

const toSize = (value: unknown) => toCount(value, 0);
const toWholeMs = (value: unknown) => toCount(value, 0, Number.MAX_SAFE_INTEGER);
const CONVERSIONS = new Map<string, (value: Untyped) => unknown>(
  Object.entries({
    attempts: (value: unknown) => toCount(value, 0, MAX_ATTEMPTS),
    delay: toNumber,
    timestamp: toWholeMs,
    attemptTimeout: toWholeMs,
    // In BullMQ, a job with a negative priority runs after those without one, and before all
    // others.
    priority: (value: unknown) => (Number(value) < 0 ? 1 : toNumber(value)),
    keepLogs: toSize,
    stackTraceLimit: toSize,
    sizeLimit: toSize,
    backoff: (value: Untyped) =>
      value instanceof Object
        ? { ...value, type: value.type ?? "fixed", delay: toWholeMs(value.delay) }
        : toWholeMs(value === false ? undefined : value),
    deduplication: (value: Untyped) =>
      value instanceof Object
        ? {
            ...value,
            id: typeof value.id === "number" ? String(value.id) : value.id,
            ttl: toWholeMs(value.ttl),
          }
        : value || undefined,
    ...Object.fromEntries(["lifo", ...FAILURE_OPTIONS].map((name) => [name, toFlag])),
  }),
);

/** Converts options to the types and ranges that the client accepts. */
function normalize(given: JobsOptions): JobsOptions {
  const options: Record<string, unknown> = { ...given };
  if (given.debounce) options.deduplication ??= given.debounce;
  // Only `queue.add` acts on this option, and a job that has it is a scheduler's run.
  if (options.repeat) options.repeat = undefined;
  for (const name in options) {
    const convert = CONVERSIONS.get(name);
    if (convert) options[name] = convert(options[name]);
  }
  return options;
}

export function toRetention(
  option: JobsOptions["removeOnComplete"],
  path: string,
): client.Retention | undefined {
  if (option === undefined || option === null) return undefined;
  // A count of 0 removes the job like an age of 0, but it keeps the result in the event log.
  const given: Untyped =
    typeof option === "object" ? option : { count: option === true ? 0 : option };
  const { limit: _, age, count, ...unknown } = given;
  const isUnlimited = (value: unknown) =>
    value === false || Number(value) < 0 || value === Infinity;
  const keep = {
    ...unknown,
    age: isUnlimited(age) ? undefined : toNumber(age),
    count: isUnlimited(count) ? undefined : toCount(count, 0, MAX_KEPT_JOBS),
  };
  client.checkRetention(keep, path);
  return keep;
}

/**
 * Drops the settings that have no effect in BullMQ, and chooses the nearest mode for the others.
 */
function toDeduplication(option: client.DeduplicationOptions): client.DeduplicationOptions {
  const { id, ttl, replace, keepLastIfActive } = option;
  if (keepLastIfActive || (replace && !ttl)) return { id, keepLastIfActive: true };
  return ttl ? option : { id };
}

/**
 * Builds the message for a job, with BullMQ's defaults. `extras` are stored along with the options.
 */
export function toSpec(
  queue: QueueName,
  givenName: string,
  data: unknown,
  given: JobsOptions,
  extras?: object,
  path = "options",
): client.Spec {
  const options = normalize(given);
  checkOptions(options, path);
  const { headers: ownHeaders, labels, ...stored } = options;
  const { jobId, attempts, backoff, timestamp, delay, sizeLimit, priority } = options;
  const deduplication = options.deduplication && toDeduplication(options.deduplication);
  if (jobId) checkJobId(jobId, path);
  const name = typeof givenName === "number" ? String(givenName) : (givenName ?? "");
  if (name !== "") text(name, "name");
  const isStorable = name && !/\p{Cc}/u.test(name) && Buffer.byteLength(name) <= MAX_NAME_LENGTH;
  const storedJson = JSON.stringify({ ...stored, ...extras });
  let headers = storedJson === "{}" ? ownHeaders : { ...ownHeaders, [OPTIONS_HEADER]: storedJson };
  if (!isStorable) headers = { ...headers, [NAME_HEADER]: JSON.stringify({ name }) };
  const failure = options.parent && toFailureOptions(options);
  // BullMQ removes a failed child like any other job, and its parent then runs without it.
  if (failure && !Object.values(failure).some(Boolean))
    headers = { ...headers, [EXPENDABLE_HEADER]: "true" };
  // Without a delay of its own, a debounced job would wait for its `ttl`.
  const shortestDelay = deduplication?.replace ? 1 : 0;
  const remainingDelay = Math.max(
    shortestDelay,
    timestamp && delay ? timestamp + delay - Date.now() : (delay ?? 0),
  );
  const brokerName = isStorable ? name : escapeName(name) || UNNAMED;
  const converted: client.JobsOptions = {
    ...options,
    timeout: options.attemptTimeout,
    jobId: jobId || undefined,
    attempts: attempts ?? 1,
    backoff: backoff ?? (attempts ? 0 : undefined),
    delay: remainingDelay || undefined,
    // BullMQ keeps prioritized and delayed jobs in order. The broker does the same for a job that
    // can be replaced.
    lifo:
      priority || remainingDelay > 0 || deduplication?.keepLastIfActive ? undefined : options.lifo,
    deduplication,
    removeOnComplete: toRetention(options.removeOnComplete, `${path}.removeOnComplete`),
    removeOnFail: toRetention(options.removeOnFail, `${path}.removeOnFail`),
    headers,
  };
  const payload = data === undefined ? {} : data;
  const spec = client.toSpec(queue.brokerName, brokerName, payload, converted, encodePayload);
  if (sizeLimit && spec.data.length > sizeLimit) {
    throw new RangeError(`The size of job ${name} exceeds the limit ${sizeLimit} bytes`);
  }
  spec.adoptsId = true;
  return spec;
}

/**
 * Returns the message for a job, or for a child of an existing job if the options name a parent.
 */
export function toRequest(
  queue: QueueName,
  name: string,
  data: unknown,
  options: JobsOptions,
  ownOptions: JobsOptions,
  path = "options",
): client.Spec | FlowNode {
  const spec = toSpec(queue, name, data, options, undefined, path);
  if (spec.idempotencyKey) spec.callDigest = jobDigest(spec.data, ownOptions);
  const failure = toFailureOptions(options);
  if (!options.parent) return spec;
  if (spec.deduplication)
    throw new TypeError("Deduplication and parent options cannot be used together");
  spec.customId ??= randomUUID();
  const parent = { id: options.parent.id, queue: QueueName.parse(options.parent.queue).brokerName };
  return withParent(spec, { ...failure, parent }, path, { key: toNodeKey(queue, spec.customId) });
}

/** By default, a failed child keeps its parent waiting. */
export function toFailureOptions(options: JobsOptions): client.FailureOptions {
  const enabled = FAILURE_OPTIONS.filter((name) => options[name]);
  if (enabled.length > 1)
    throw new TypeError(`The following options cannot be used together: ${enabled.join(", ")}`);
  const {
    failParentOnFailure,
    continueParentOnFailure,
    ignoreDependencyOnFailure,
    removeDependencyOnFailure,
  } = options;
  const isIgnored = Boolean(ignoreDependencyOnFailure || removeDependencyOnFailure);
  return { failParentOnFailure, continueParentOnFailure, ignoreDependencyOnFailure: isIgnored };
}

/** A child's key is its key in BullMQ if that fits. */
export function toNodeKey(queue: QueueName, id: string): string {
  const key = `${queue.qualifiedName}:${id}`;
  return Buffer.byteLength(key) <= MAX_KEY_BYTES ? key : escapeName(key);
}

/**
 * Returns the options that a job was added with. Jobs from other clients have only those that the
 * broker reports.
 */
export function readOptions({
  headers,
  labels,
  maxAttempts,
  policy,
  priority,
  customId,
}: JobFields): JobsOptions {
  const {
    [OPTIONS_HEADER]: json,
    [NAME_HEADER]: _name,
    [EXPENDABLE_HEADER]: _expendable,
    [client.BACKOFF_HEADER]: _backoff,
    ...otherHeaders
  } = headers ?? {};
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

/** Returns the name that a job was added with. */
export function readName({ name, headers }: JobFields): string {
  return parseObject(headers?.[NAME_HEADER])?.name ?? name;
}

function parseObject(json: string | undefined): Untyped {
  try {
    const value = json && JSON.parse(json);
    return value instanceof Object ? value : undefined;
  } catch {
    return undefined;
  }
}

/** Applies BullMQ's rules, but allows colons, as it did before 5.58.7. */
function checkJobId(jobId: string, path: string): void {
  client.JOB_FIELDS.jobId(jobId, `${path}.jobId`);
  if (jobId === "0" || jobId.startsWith("0:"))
    throw new TypeError("JobId cannot be '0' or start with '0:'");
  if (String(Number.parseInt(jobId, 10)) === jobId)
    throw new TypeError("Custom Id cannot be integers");
  // The ID of a scheduler's run has three parts, and can be passed back along with the run's other
  // options.
  if (jobId.startsWith("repeat:") && jobId.split(":").length !== 3) {
    throw new TypeError(
      `${path}.jobId: cannot start with "repeat:", which is reserved for schedulers`,
    );
  }
}

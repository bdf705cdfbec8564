import type { Init } from "../common/payloads";
import { encodeWithoutLosses } from "../common/payloads";
import {
  boolean,
  type Check,
  check,
  date,
  delayMs,
  duration,
  integer,
  milliseconds,
  shape,
  text,
  textMap,
} from "../common/validation";
import {
  BackoffKind,
  ChildFailurePolicy,
  DeduplicationMode,
  type JobPolicy,
  type JobSpec,
} from "../generated/api";

export interface BackoffOptions {
  /**
   * Any other name is passed to the worker's `settings.backoffStrategy`, which computes each delay.
   */
  type: "fixed" | "exponential" | (string & {});
  delay?: number;
  /** The largest fraction by which a delay is randomly shortened, from 0 (the default) to 1. */
  jitter?: number;
  /** Upper limit on the delay. Defaults to seven days, which is also the maximum. */
  maxDelay?: number;
}

export interface DeduplicationOptions {
  id: string;
  /** Ignore duplicates for this long, instead of until the job finishes. */
  ttl?: number;
  /** Set `extend`, `replace` and `ttl` together to debounce. */
  extend?: boolean;
  replace?: boolean;
  /** Keep only the newest unstarted job, and run it after the active one. */
  keepLastIfActive?: boolean;
}

/** Limits on the finished jobs to keep. */
export interface KeepJobs {
  /** Remove the job this many seconds after it finishes. */
  age?: number;
  /**
   * Keep only this many of the queue's newest jobs in the same state, among those that have a
   * count.
   */
  count?: number;
}

/**
 * True removes a finished job immediately, and false keeps it indefinitely. A number is the same as
 * `{ count }`.
 */
export type Retention = boolean | number | KeepJobs;

/** The effect of a child's failure on its parent. */
export interface FailureOptions {
  /** Fail the parent if this job fails, which is the default. */
  failParentOnFailure?: boolean;
  /** Start the parent as soon as this job fails, without waiting for its other children. */
  continueParentOnFailure?: boolean;
  /**
   * If true, the parent runs after its other children although this job has failed. If false, a
   * failure blocks the parent until this job is retried successfully or removed.
   */
  ignoreDependencyOnFailure?: boolean;
}

/**
 * Options for one job. Durations are in milliseconds unless stated. Unset options use the queue's
 * settings.
 */
export interface JobsOptions extends FailureOptions {
  /**
   * The job's ID. While the queue has a job with this ID in any state, adding it again has no
   * effect.
   */
  jobId?: string;
  /** An unfinished job that then waits for this one. */
  parent?: { id: string; queue: string };
  /** Maximum number of attempts, including the first. Defaults to 3. */
  attempts?: number;
  /**
   * Delay between attempts. A number is a fixed delay. Defaults to exponential backoff from one
   * second.
   */
  backoff?: number | BackoffOptions;
  /**
   * Time to wait before the job can start. Fractions are rounded up, and a negative value means no
   * delay.
   */
  delay?: number;
  /** Earliest start time. */
  runAt?: Date | number;
  /** Cancel the job if it has not started this long after it was added. */
  expiresAfter?: number;
  /** Lower values run first. Defaults to 0. */
  priority?: number;
  /** Place the job ahead of others with the same priority. */
  lifo?: boolean;
  /** Jobs in the same group run one at a time, in order. */
  groupId?: string;
  /** Position within the group, as a Unix timestamp. Defaults to the arrival time. */
  orderMs?: number;
  /** Repeating a request with the same key returns the original job. */
  idempotencyKey?: string;
  /** Return the job that has `idempotencyKey` even if its data or options differ. */
  matchKeyOnly?: boolean;
  deduplication?: DeduplicationOptions;
  removeOnComplete?: Retention;
  removeOnFail?: Retention;
  /** Maximum duration of one attempt. */
  timeout?: number;
  /** Duration of the lease, which the worker renews automatically. Defaults to 30,000. */
  lockDuration?: number;
  /** Number of times that the lease can expire without failing the job. Defaults to 3. */
  maxStalledCount?: number;
  headers?: Record<string, string>;
  labels?: Record<string, string>;
}

export type Spec = Init<JobSpec> &
  Pick<JobSpec, "queue" | "name" | "data"> & {
    /**
     * If the job is a duplicate, look up the custom ID of the original even though this job has
     * none.
     */
    adoptsId?: boolean;
  };

/** The header that names a job's custom backoff strategy. */
export const BACKOFF_HEADER = "anvilmq-backoff";
export const MAX_BACKOFF_MS = 7 * 86_400_000;
const FOREVER = -1;

const checkAttempts = integer(1, 1000);
const checkCount = integer(0, 100_000);
const checkKeep = shape<KeepJobs>({
  age: check(
    "a non-negative number of seconds",
    (value) => Number.isFinite(value) && (value as number) >= 0,
  ),
  count: checkCount,
});
export const checkRetention: Check = (value, path) => {
  if (typeof value !== "boolean") (typeof value === "number" ? checkCount : checkKeep)(value, path);
};
const checkBackoff = shape<BackoffOptions>(
  {
    type: text,
    delay: check(
      `a number from 0 to ${MAX_BACKOFF_MS}`,
      (value) => typeof value === "number" && value >= 0 && value <= MAX_BACKOFF_MS,
    ),
    maxDelay: duration,
    jitter: check(
      "a number from 0 to 1",
      (value) => typeof value === "number" && value >= 0 && value <= 1,
    ),
  },
  { required: ["type"] },
);

export const JOB_FIELDS: Record<keyof JobsOptions, Check> = {
  jobId: text,
  parent: shape({ id: text, queue: text }, { required: ["id", "queue"] }),
  failParentOnFailure: boolean,
  continueParentOnFailure: boolean,
  ignoreDependencyOnFailure: boolean,
  attempts: (value, path) => value === 0 || checkAttempts(value, path),
  backoff: (value, path) => (typeof value === "number" ? duration : checkBackoff)(value, path),
  delay: delayMs,
  runAt: date,
  expiresAfter: integer(1, Number.MAX_SAFE_INTEGER),
  priority: integer(0, 2 ** 21 - 1),
  lifo: boolean,
  groupId: text,
  orderMs: milliseconds,
  idempotencyKey: text,
  matchKeyOnly: boolean,
  deduplication: shape<DeduplicationOptions>(
    { id: text, ttl: milliseconds, extend: boolean, replace: boolean, keepLastIfActive: boolean },
    { required: ["id"] },
  ),
  removeOnComplete: checkRetention,
  removeOnFail: checkRetention,
  timeout: milliseconds,
  lockDuration: milliseconds,
  maxStalledCount: integer(0),
  headers: textMap,
  labels: textMap,
};
export const JOB_HINTS = {
  repeat: "Use queue.upsertJobScheduler",
  group: "Use groupId",
  maxAttempts: "Use attempts",
  removeDependencyOnFailure: "Use ignoreDependencyOnFailure",
};
export const checkJobOptions = shape<JobsOptions>(JOB_FIELDS, { hints: JOB_HINTS });

export function toTimestamp(value: Date | number | string | undefined): number | undefined {
  return value === undefined || value === null ? undefined : new Date(value).getTime();
}

/** Accepts computed delays, such as `deadline - Date.now()` and `Math.random() * 1000`. */
export function toDelay(delay: number): number {
  return Math.max(0, Math.ceil(delay));
}

/** Builds the message for a job. The options must have been checked. */
export function toSpec(
  queue: string,
  name: string,
  data: unknown,
  options: JobsOptions,
  encode = encodeWithoutLosses,
): Spec {
  text(name, "name");
  const strategy = customStrategy(options.backoff);
  const headers = strategy ? { ...options.headers, [BACKOFF_HEADER]: strategy } : options.headers;
  return {
    queue,
    name,
    customId: options.jobId,
    data: encode(data, "data"),
    headers: headers && { ...headers },
    labels: options.labels && { ...options.labels },
    priority: options.priority,
    delayMs: options.delay && toDelay(options.delay),
    runAtMs: toTimestamp(options.runAt),
    expiresAfterMs: options.expiresAfter,
    lifo: options.lifo,
    groupId: options.groupId,
    orderKey: options.orderMs ?? undefined,
    idempotencyKey: options.idempotencyKey,
    matchKeyOnly: options.matchKeyOnly || undefined,
    deduplication: options.deduplication && toDeduplication(options.deduplication),
    policy: toPolicy(options),
  };
}

export function estimateSize({ data, headers, labels }: Spec): number {
  return (
    256 +
    data.length +
    (headers || labels ? Buffer.byteLength(JSON.stringify([headers, labels])) : 0)
  );
}

function toPolicy(options: JobsOptions): Spec["policy"] {
  const {
    attempts,
    backoff,
    lockDuration,
    timeout,
    maxStalledCount,
    removeOnComplete,
    removeOnFail,
  } = options;
  const firstSet =
    attempts ??
    backoff ??
    lockDuration ??
    timeout ??
    maxStalledCount ??
    removeOnComplete ??
    removeOnFail;
  if (firstSet === undefined || firstSet === null) return undefined;
  return {
    maxAttempts: attempts === 0 ? 1 : attempts,
    backoff:
      typeof backoff === "number"
        ? toBackoff({ type: "fixed", delay: backoff })
        : backoff && toBackoff(backoff),
    leaseMs: lockDuration,
    attemptTimeoutMs: timeout,
    maxStalled: maxStalledCount,
    ...toRetention(removeOnComplete, removeOnFail),
  };
}

export function customStrategy(backoff: JobsOptions["backoff"]): string | undefined {
  const type = typeof backoff === "object" ? backoff?.type : undefined;
  return type === "fixed" || type === "exponential" ? undefined : type;
}

/**
 * Overrides the broker's default jitter and five-minute cap, so that a backoff means the same as in
 * BullMQ.
 */
export function toBackoff({ type, delay, jitter, maxDelay }: BackoffOptions) {
  return {
    kind: type === "exponential" ? BackoffKind.EXPONENTIAL : BackoffKind.FIXED,
    delayMs: toDelay(delay ?? 0),
    jitter: jitter ?? 0,
    maxDelayMs: toDelay(maxDelay ?? MAX_BACKOFF_MS),
  };
}

export function toRetention(
  completed: Retention | undefined,
  failed: Retention | undefined,
): Init<JobPolicy> {
  const [retainCompletedMs, keepCompleted] = toAgeAndCount(completed);
  const [retainFailedMs, keepFailed] = toAgeAndCount(failed);
  return { retainCompletedMs, keepCompleted, retainFailedMs, keepFailed };
}

function toAgeAndCount(retention: Retention | undefined): [ageMs?: number, count?: number] {
  if (retention === undefined || retention === null) return [];
  if (typeof retention === "boolean") return [retention ? 0 : FOREVER];
  if (typeof retention === "number") return [FOREVER, retention];
  return [
    typeof retention.age === "number" ? toDelay(retention.age * 1000) : FOREVER,
    retention.count ?? undefined,
  ];
}

export function toFailurePolicy(
  options: FailureOptions,
  path: string,
): ChildFailurePolicy | undefined {
  const names = [
    "failParentOnFailure",
    "continueParentOnFailure",
    "ignoreDependencyOnFailure",
  ] as const;
  const enabled = names.filter((name) => options[name]);
  if (enabled.length > 1) throw new TypeError(`${path}: set only one of ${enabled.join(" and ")}`);
  if (options.failParentOnFailure) return ChildFailurePolicy.FAIL_PARENT;
  if (options.continueParentOnFailure) return ChildFailurePolicy.CONTINUE_PARENT;
  return options.ignoreDependencyOnFailure === false ? ChildFailurePolicy.BLOCK_PARENT : undefined;
}

function toDeduplication({ id, ttl, extend, replace, keepLastIfActive }: DeduplicationOptions) {
  if (!extend !== !replace || (replace && keepLastIfActive)) {
    throw new TypeError(
      "deduplication: extend and replace must be set together, and without keepLastIfActive",
    );
  }
  let mode = ttl ? DeduplicationMode.THROTTLE : DeduplicationMode.SIMPLE;
  if (replace) mode = DeduplicationMode.DEBOUNCE;
  if (keepLastIfActive) mode = DeduplicationMode.KEEP_LAST_IF_ACTIVE;
  return { id, mode, ttlMs: ttl };
}

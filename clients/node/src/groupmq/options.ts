import type { Untyped } from "../common/payloads";
import {
  anything,
  type Check,
  check,
  date,
  delayMs,
  duration,
  ignored,
  integer,
  shape,
  text,
} from "../common/validation";
import { BACKOFF_HEADER, type JobsOptions } from "../producer/job-options";
import type { BaseOptions } from "../transport/settings";

export interface Logger {
  warn(...args: unknown[]): void;
  info(...args: unknown[]): void;
  error(...args: unknown[]): void;
  debug(...args: unknown[]): void;
}

export interface QueueOptions {
  /** The queue's name. */
  namespace: string;
  /**
   * The broker's address and the client's credentials. Unset options are read from the environment.
   */
  connection?: BaseOptions["connection"];
  /** Nothing is stored in Redis. If this is set, `close` disconnects it, as GroupMQ does. */
  redis?: Untyped;
  /**
   * Duration of the lease, which the worker renews. It is kept between one second and one hour.
   * Defaults to 30,000.
   */
  jobTimeoutMs?: number;
  /** Default for jobs and workers. Defaults to 3. */
  maxAttempts?: number;
  /** Number of completed jobs that this queue's workers keep. Defaults to 0. */
  keepCompleted?: number;
  /** Number of failed jobs that this queue's workers keep. Defaults to 0. */
  keepFailed?: number;
  /**
   * A job without a delay starts this long after its `orderMs`, so that late arrivals can go first.
   */
  orderingDelayMs?: number;
  /** The remaining options have no effect. */
  logger?: Logger | boolean;
  autoBatch?: boolean | { size?: number; maxWaitMs?: number };
  reserveScanLimit?: number;
  schedulerLockTtlMs?: number;
}

/** An interval in milliseconds, or a cron expression in this process's time zone. */
export type RepeatOptions = { every: number } | { pattern: string };

export interface AddOptions<T> {
  /** Jobs without a group have no order, and run in parallel. */
  groupId?: string;
  data: T;
  /** Position within the group. Defaults to the current time. */
  orderMs?: number;
  maxAttempts?: number;
  delay?: number;
  runAt?: Date | number;
  repeat?: RepeatOptions;
  /** While the queue has a job with this ID, adding it again returns that job. */
  jobId?: string;
}

/** The name of the backoff strategy of the jobs that this layer adds. */
export const STRATEGY = "groupmq";
const FIRST_BACKOFF_MS = 500;
const MAX_BACKOFF_MS = 30_000;

export const attempts = integer(0, 999);
const count = integer(0, 100_000);
const id: Check = (value, path) => text(typeof value === "number" ? String(value) : value, path);

export const checkQueueOptions = shape<QueueOptions>(
  {
    namespace: text,
    connection: anything,
    jobTimeoutMs: delayMs,
    maxAttempts: attempts,
    keepCompleted: count,
    keepFailed: count,
    orderingDelayMs: duration,
    ...ignored("redis", "logger", "autoBatch", "reserveScanLimit", "schedulerLockTtlMs"),
  },
  { required: ["namespace"] },
);

export const checkRepeat = shape({ every: integer(100, Number.MAX_SAFE_INTEGER), pattern: text });

export const checkAddOptions = shape<AddOptions<unknown>>({
  groupId: id,
  data: anything,
  orderMs: check("a number", Number.isFinite),
  maxAttempts: attempts,
  delay: delayMs,
  runAt: date,
  repeat: checkRepeat,
  jobId: id,
});

export function defaultBackoff(attempt: number): number {
  return Math.min(FIRST_BACKOFF_MS * 2 ** (attempt - 1), MAX_BACKOFF_MS) * (1 + Math.random() / 4);
}

/**
 * In GroupMQ, a job's `maxAttempts` limits its retries. The worker's `maxAttempts` limits all of
 * its attempts.
 */
export function toRetryOptions(maxAttempts: number): JobsOptions {
  return { attempts: maxAttempts + 1, backoff: { type: STRATEGY, delay: FIRST_BACKOFF_MS } };
}

/** Reverses `toRetryOptions`. A job from another client has no extra attempt. */
export function toMaxAttempts({ attempts = 0, headers }: JobsOptions): number {
  return headers?.[BACKOFF_HEADER] === STRATEGY ? attempts - 1 : attempts;
}

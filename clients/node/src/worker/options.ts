import { hostname } from "node:os";
import type { BackoffStrategy } from "../attempts/attempt";
import { checkTelemetry, type Telemetry } from "../common/telemetry";
import {
  anything,
  boolean,
  type Check,
  callable,
  integer,
  milliseconds,
  shape,
  text,
} from "../common/validation";
import { clientVersion } from "../generated/api";
import { checkRetention, type Retention, toRetention } from "../producer/job-options";
import type { BaseOptions } from "../transport/settings";
import { POOL_ID, type SessionOptions } from "./session";

export interface WorkerOptions extends BaseOptions {
  /** Maximum number of jobs to run at once. Defaults to 1. */
  concurrency?: number;
  /**
   * Upper limit on the extra jobs to buffer. The actual number adapts to the workload. Use 0 to
   * disable prefetching.
   */
  prefetch?: number;
  /** Name to show in worker listings. Defaults to the host name. */
  name?: string;
  /** If false, the worker does not start until `run` is called. */
  autorun?: boolean;
  /**
   * While this worker is connected, the queue starts at most `max` jobs in any period of `duration`
   * milliseconds.
   */
  limiter?: { max: number; duration: number };
  /** Duration of the lease, for jobs that do not set it. */
  lockDuration?: number;
  /**
   * Number of times that the lease can expire without failing the job, for jobs that do not set it.
   */
  maxStalledCount?: number;
  /**
   * Do not retry a job that has started this many times, including starts that did not use an
   * attempt.
   */
  maxStartedAttempts?: number;
  /**
   * Holds a durable job whose processor no longer matches its saved steps, which is the default.
   * Pass false to let held jobs continue, at the risk of repeating a renamed step. A cancellation
   * then stops neither called jobs nor new steps.
   */
  strict?: boolean;
  /** Let leases expire unless the processor calls `job.extendLock`. */
  skipLockRenewal?: boolean;
  /** Retention for jobs that do not set it. */
  removeOnComplete?: Retention;
  removeOnFail?: Retention;
  settings?: { backoffStrategy?: BackoffStrategy };
  /** Runs each job in a span that continues the trace of its producer. */
  telemetry?: Telemetry;
}

export const checkConcurrency = integer(1, 10_000);
export const WORKER_FIELDS: Record<keyof WorkerOptions, Check> = {
  connection: anything,
  prefix: text,
  concurrency: checkConcurrency,
  prefetch: integer(0, 10_000),
  name: text,
  autorun: boolean,
  limiter: shape(
    { max: integer(1), duration: integer(1, 86_400_000) },
    { required: ["max", "duration"] },
  ),
  lockDuration: milliseconds,
  maxStalledCount: integer(0),
  maxStartedAttempts: integer(0),
  strict: boolean,
  skipLockRenewal: boolean,
  removeOnComplete: checkRetention,
  removeOnFail: checkRetention,
  settings: shape({ backoffStrategy: callable }),
  telemetry: checkTelemetry,
};

export function toHolderSettings({
  removeOnComplete,
  removeOnFail,
  settings,
  maxStartedAttempts,
  strict,
}: WorkerOptions) {
  const hasRetention = (removeOnComplete ?? removeOnFail ?? undefined) !== undefined;
  return {
    retention: hasRetention ? toRetention(removeOnComplete, removeOnFail) : undefined,
    backoffStrategy: settings?.backoffStrategy,
    maxStarts: maxStartedAttempts,
    strict,
  };
}

export function toSessionOptions(
  workerId: string,
  queue: string,
  options: WorkerOptions,
  reportFailures: boolean,
): SessionOptions {
  const {
    name,
    concurrency,
    limiter,
    lockDuration: leaseMs,
    maxStalledCount: maxStalled,
  } = options;
  // In Kubernetes, the host name is the pod name.
  const worker = {
    workerId,
    name: name ?? hostname(),
    pod: hostname(),
    sdk: "node",
    sdkVersion: clientVersion,
    supportsPatches: true,
  };
  const rateLimit = limiter && { max: limiter.max, windowMs: limiter.duration };
  const pool = {
    id: POOL_ID,
    queues: [queue],
    concurrency: concurrency ?? 1,
    leaseMs,
    maxStalled,
    rateLimit,
  };
  return {
    opening: { worker, pools: [{ ...pool, reportFailures }] },
    renewsLeases: !options.skipLockRenewal,
  };
}

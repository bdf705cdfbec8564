import { callable, check, ignored, integer, shape, text } from "../common/validation";
import type { ReservedJob } from "./job";
import { attempts, type Logger } from "./options";
import type { Queue } from "./queue";

/** Returns the delay in milliseconds after the given number of failed attempts. */
export type BackoffStrategy = (attempt: number) => number;

export interface WorkerOptions<T> {
  queue: Queue<T>;
  handler: (job: ReservedJob<T>) => Promise<unknown>;
  name?: string;
  concurrency?: number;
  /**
   * Upper limit on the extra jobs to buffer, each of which holds up its group. Defaults to 0.
   * GroupMQ lacks this option.
   */
  prefetch?: number;
  /** Defaults to the queue's `maxAttempts`. */
  maxAttempts?: number;
  /** Defaults to exponential backoff from 0.5 to 30 seconds, plus up to 25%. */
  backoff?: BackoffStrategy;
  /**
   * Number of times that a job's lease can expire without failing it. Defaults to 1, or 2 if the
   * concurrency is over 50.
   */
  maxStalledCount?: number;
  /** Called when the handler throws or the worker has an error. */
  onError?: (error: unknown, job?: ReservedJob<T>) => void;
  /** Receives a warning when the broker is unreachable. */
  logger?: Logger | true;
  /** Seconds between `drained` events. Defaults to 5. */
  blockingTimeoutSec?: number;
  /** The remaining options have no effect. */
  heartbeatMs?: number;
  enableCleanup?: boolean;
  cleanupIntervalMs?: number;
  schedulerIntervalMs?: number;
  stalledInterval?: number;
  stalledGracePeriod?: number;
}

export const checkWorkerOptions = shape<WorkerOptions<unknown>>(
  {
    queue: check("a Queue from this package", (queue) =>
      Object.hasOwn(Object(queue), "rawNamespace"),
    ),
    handler: callable,
    name: text,
    concurrency: integer(0, 10_000),
    prefetch: integer(0, 10_000),
    maxAttempts: attempts,
    backoff: callable,
    maxStalledCount: integer(0, 100),
    onError: callable,
    ...ignored(
      "logger",
      "heartbeatMs",
      "enableCleanup",
      "cleanupIntervalMs",
      "schedulerIntervalMs",
    ),
    ...ignored("blockingTimeoutSec", "stalledInterval", "stalledGracePeriod"),
  },
  { required: ["queue", "handler"] },
);

import { status } from "@grpc/grpc-js";
import {
  type BrokerReason,
  FinishReason,
  type InterruptCause,
  type ItemError,
  type Job,
  JobState,
} from "../generated/api";
import type { Init } from "./payloads";

/** The broker's field names that differ from this client's option names. */
const OPTION_NAMES: Record<string, string> = {
  "policy.max_attempts": "attempts",
  "policy.backoff.delay_ms": "backoff.delay",
  "policy.backoff.max_delay_ms": "backoff.maxDelay",
  "policy.lease_ms": "lockDuration",
  "policy.attempt_timeout_ms": "timeout",
  "policy.max_stalled": "maxStalledCount",
  "policy.retain_completed_ms": "removeOnComplete.age (in milliseconds)",
  "policy.retain_failed_ms": "removeOnFail.age (in milliseconds)",
  "deduplication.ttl_ms": "deduplication.ttl",
  "schedule.cron": "pattern",
  "schedule.every_weeks": "everyWeeks",
  "schedule.exclude_dates": "excludeDates",
  "schedule.business_day": "businessDay",
  "schedule.every_ms": "every",
  "schedule.offset_ms": "offset",
  "schedule.time_zone": "tz",
  "schedule.start_at_ms": "startDate",
  "schedule.end_at_ms": "endDate",
  "rate_limit.window_ms": "duration",
  "policy.keep_completed": "removeOnComplete.count",
  "policy.keep_failed": "removeOnFail.count",
  "open.pools[0].queues[0]": "queue name",
  "open.pools[0].lease_ms": "lockDuration",
  "open.pools[0].max_stalled": "maxStalledCount",
  "open.pools[0].rate_limit.window_ms": "limiter.duration",
  business_day: "businessDay",
  start_at_ms: "startDate",
  dead_letter_queue: "deadLetterQueue",
  dead_letter_job: "deadLetterJob",
  ordering_delay_ms: "orderingDelayMs",
  group_concurrency: "groupConcurrency",
  delay_ms: "delay",
  run_at_ms: "runAt",
  expires_after_ms: "expiresAfter",
  group_id: "groupId",
  order_key: "orderMs",
  idempotency_key: "idempotencyKey",
  custom_id: "jobId",
};
const FIELD_PATTERN = Object.keys(OPTION_NAMES).map(RegExp.escape).join("|");
const FIELD_NAMES = new RegExp(`\\b(?:scheduler.spec.|config.)?(${FIELD_PATTERN})(?!\\w)`, "g");

/** The reasons that the broker, gRPC and this client give. A newer broker can add others. */
export type ErrorReason =
  | BrokerReason
  | keyof typeof status
  | keyof typeof FinishReason
  | keyof typeof InterruptCause
  | "CLOSED"
  | "JOB_CANCELLED"
  | "JOB_FAILED"
  | "STEP_TIMEOUT"
  | "SUSPENDED"
  | "WAIT_TIMEOUT";

/** A request failed, or a running job was interrupted. */
export class AnvilError extends Error {
  override name = "AnvilError";
  /** The gRPC status code. */
  readonly code: status;
  /**
   * A stable identifier, such as "QUEUE_FULL". Errors from gRPC itself use the name of the status
   * code.
   */
  readonly reason: ErrorReason;
  readonly metadata: Record<string, string>;
  /** The delay that the broker requested before a retry, or 0. */
  readonly retryAfterMs: number;
  /** For `Queue.addBulk`, the IDs of the jobs that were stored before the failed batch. */
  addedJobIds?: string[];

  constructor({
    code = status.UNAVAILABLE,
    message = "",
    reason,
    metadata,
    retryAfterMs,
  }: Partial<ItemError>) {
    const isInvalid = code === status.INVALID_ARGUMENT;
    super(
      isInvalid
        ? message.replace(FIELD_NAMES, (path, field) => OPTION_NAMES[field] ?? path)
        : message,
    );
    this.code = code;
    this.reason = (reason || status[code] || "UNKNOWN") as ErrorReason;
    this.metadata = metadata ?? {};
    this.retryAfterMs = retryAfterMs ?? 0;
  }
}

/** Throw this from a processor to fail the job without further attempts. */
export class UnrecoverableError extends Error {
  override name = "UnrecoverableError";
}

/** Throw this from a processor after `job.moveToDelayed`. */
export class DelayedError extends Error {
  override name = "DelayedError";
}

/** Throw this from a processor after `job.moveToWait`. */
export class WaitingError extends Error {
  override name = "WaitingError";
}

/** Throw this from a processor after `job.moveToWaitingChildren` has returned true. */
export class WaitingChildrenError extends Error {
  override name = "WaitingChildrenError";
}

/**
 * Throw this from a processor after `rateLimit`, to return the job to the queue without using an
 * attempt.
 */
export class RateLimitError extends Error {
  override name = "RateLimitError";
}

/** These errors report that the job has been moved, rather than that something failed. */
export function isControlError(thrown: unknown): boolean {
  const types = [DelayedError, RateLimitError, WaitingChildrenError, WaitingError];
  return types.some((type) => thrown instanceof type);
}

const FINISH_MESSAGES: Partial<Record<FinishReason, string>> = {
  [FinishReason.STALLED]: "the job's lease expired more than maxStalledCount times",
  [FinishReason.ATTEMPT_TIMEOUT]: "the job exceeded its timeout",
  [FinishReason.MAX_STARTS]: "the job was started too many times",
  [FinishReason.CHILD_FAILED]: "a child job failed",
  [FinishReason.CANCEL_REQUESTED]: "the job was cancelled",
  [FinishReason.EXPIRED]: "the job expired before it started",
  [FinishReason.REPLACED]: "the job was replaced by a newer scheduled run",
};

/** Describes a failure that has no error message. */
export function describeReason(reason: FinishReason): string {
  return FINISH_MESSAGES[reason] ?? "the attempt failed";
}

/** Returns the error of a job's last failed attempt, or the reason why the broker ended the job. */
export function describeFailure({
  state,
  finishReason,
  finishMessage,
  attempts,
}: Init<Job>): string {
  if (state === JobState.COMPLETED) return "";
  if (
    finishReason &&
    finishReason !== FinishReason.ATTEMPTS_EXHAUSTED &&
    finishReason !== FinishReason.NON_RETRYABLE
  ) {
    return finishMessage || describeReason(finishReason);
  }
  return attempts?.findLast(({ error }) => error)?.error?.message || finishMessage || "";
}

export function hasReason(error: unknown, ...reasons: ErrorReason[]): error is AnvilError {
  return error instanceof AnvilError && reasons.includes(error.reason);
}

/**
 * A rejection handler that recreates an AnvilError, so that its stack has the functions that await
 * the call.
 */
export function rethrowInCaller(error: unknown): never {
  throw error instanceof AnvilError ? Object.assign(new AnvilError(error), error) : error;
}

export function closedError(): AnvilError {
  return new AnvilError({
    code: status.FAILED_PRECONDITION,
    reason: "CLOSED",
    message: "the client is closed",
  });
}

// gRPC reports a connection that is lost in mid-message as INTERNAL or UNKNOWN.
const TRANSIENT_REASONS = new Set([
  "OVERLOADED",
  "DEADLINE_EXCEEDED",
  "CANCELLED",
  "INTERNAL",
  "UNKNOWN",
]);

/** Returns whether repeating the request could succeed. */
export function isTransient(error: unknown): boolean {
  return (
    error instanceof AnvilError &&
    (error.code === status.UNAVAILABLE || TRANSIENT_REASONS.has(error.reason))
  );
}

/** Returns whether the token is missing, is invalid or lacks a scope. */
export function isTokenRefused(error: unknown): boolean {
  return (
    error instanceof AnvilError &&
    [status.UNAUTHENTICATED, status.PERMISSION_DENIED].includes(error.code)
  );
}

/** A rejection handler that converts NOT_FOUND to undefined. */
export function ignoreNotFound(error: unknown): undefined {
  if (!(error instanceof AnvilError && error.code === status.NOT_FOUND)) throw error;
}

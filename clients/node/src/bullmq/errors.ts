// These are the client's errors with BullMQ's default messages, which some applications compare.
import * as client from "../common/errors";
import { FinishReason } from "../generated/api";

export const DELAYED_ERROR = "bullmq:movedToDelayed";
export const RATE_LIMIT_ERROR = "bullmq:rateLimitExceeded";
export const UNRECOVERABLE_ERROR = "bullmq:unrecoverable";
export const WAITING_CHILDREN_ERROR = "bullmq:movedToWaitingChildren";
export const WAITING_ERROR = "bullmq:movedToWait";

/** Returns BullMQ's wording for the failures that the broker decides. */
export function toFailedReason(reason: FinishReason | undefined, message: string): string {
  if (reason === FinishReason.STALLED) return "job stalled more than allowable limit";
  return reason === FinishReason.CHILD_FAILED
    ? message.replace(/^child '(.*?)' \(.*/s, "child $1 failed")
    : message;
}

/**
 * Returns a thrown value as an error. As in BullMQ, an object keeps its message, name and stack,
 * and the value itself becomes the cause. The message never shows an object's other properties,
 * because they can hold credentials.
 */
export function wrapThrown(thrown: unknown): Error {
  if (thrown instanceof Error || Error.isError(thrown)) return thrown;
  try {
    const fields: Record<string, unknown> = Object(thrown);
    const error = new Error(String(fields.message ?? thrown), { cause: thrown });
    for (const property of ["name", "stack"] as const) {
      const value = fields[property];
      if (typeof value === "string") error[property] = value;
    }
    return error;
  } catch {
    // A getter has thrown, or the object cannot be converted to a string.
    return new Error("[object Object]");
  }
}

export class DelayedError extends client.DelayedError {
  constructor(message = DELAYED_ERROR) {
    super(message);
  }
}

export class RateLimitError extends client.RateLimitError {
  constructor(message = RATE_LIMIT_ERROR) {
    super(message);
  }
}

export class UnrecoverableError extends client.UnrecoverableError {
  constructor(message = UNRECOVERABLE_ERROR) {
    super(message);
    this.name = new.target.name;
  }
}

export class WaitingChildrenError extends client.WaitingChildrenError {
  constructor(message = WAITING_CHILDREN_ERROR) {
    super(message);
  }
}

export class WaitingError extends client.WaitingError {
  constructor(message = WAITING_ERROR) {
    super(message);
  }
}

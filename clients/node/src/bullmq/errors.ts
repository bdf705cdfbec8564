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

import { inspect } from "node:util";
import { status } from "@grpc/grpc-js";
import {
  AnvilError,
  DelayedError,
  RateLimitError,
  UnrecoverableError,
  WaitingChildrenError,
  WaitingError,
} from "../common/errors";
import * as internal from "../common/internal";
import type { Init } from "../common/payloads";
import { findLoss, toJson, truncate, type Untyped } from "../common/payloads";
import { performance } from "../common/timers";
import { delayMs } from "../common/validation";
import { warnOnce } from "../common/warnings";
import * as api from "../generated/api";
import { BACKOFF_HEADER, MAX_BACKOFF_MS, toDelay } from "../producer/job-options";
import type { Sized } from "../transport/batches";
import type { Connection } from "../transport/connection";
import { callAs } from "../transport/restarts";
import { JobCaller } from "./job-caller";
import type { Report, StreamedReports } from "./reports";

/** Returns the delay before the next attempt in milliseconds, or -1 to fail the job permanently. */
export type BackoffStrategy<J = Untyped> = (
  attemptsMade: number,
  type: string,
  error: Error,
  job: J,
) => number | Promise<number>;

/** The worker's settings that apply to each of its attempts. */
export interface Holder {
  readonly connection: Connection;
  readonly retention: Init<api.JobPolicy> | undefined;
  readonly backoffStrategy: BackoffStrategy | undefined;
  readonly maxStarts: number | undefined;
  readonly strict?: boolean;
  maxResultBytes(): number;
  checksResults?(): boolean;
  /** Returns the error that stands for a value that a processor threw. */
  toError(thrown: unknown): Error;
  report: StreamedReports["send"];
  /** Stops renewing the attempt's lease. */
  forget(attempt: Attempt): void;
  onError(error: unknown): void;
}

/**
 * How a run ended: with a result, with something thrown, or with a settlement that suspends or
 * holds the job.
 */
export interface Outcome {
  result?: unknown;
  failure?: { thrown: unknown };
  suspension?: Init<api.Settlement>;
}

/** Lets the run of a durable processor take part in the attempt's outcome. */
export interface DurableHooks {
  /**
   * Receives the processor's outcome. The run calls `endRun` when its other branches have ended
   * too.
   */
  onProcessorEnd(outcome: Outcome): void;
  /** Returns the fields that say how a failure relates to the saved failures of steps. */
  amendFailure(thrown: unknown, nonRetryable: boolean): Init<api.Settlement>;
  /** Returns the saved failures that no step or wait followed. */
  unusedFailures(): string[];
}

type Retry = Pick<Init<api.Settlement>, "nonRetryable" | "retryAfterMs">;
export const NO_RETRY: Retry = { nonRetryable: true };

/**
 * The attempts that this process claimed with `getNextJob`, by job ID. Any object for the job can
 * finish one.
 */
export const claimedAttempts = new Map<string, Attempt>();

/** Fraction of a lease's duration after which it is renewed. */
export const RENEW_FRACTION = 1 / 3;
/** Fraction of a new lease that is assumed to remain when the job arrives. */
const REMAINING_FRACTION = 0.9;
const MAX_MESSAGE_LENGTH = 4 << 10;
const MAX_STACK_LENGTH = 32 << 10;
const MAX_CAUSES = 10;
const OVERHEAD_BYTES = 192;

/** One delivery of a job, with its lease and its outcome. Times come from `performance.now`. */
export class Attempt implements Sized {
  readonly jobId: string;
  readonly leaseToken: string;
  /** The token that the user's code sees. */
  token: string;
  renewAt: number;
  expiresAt: number;
  readonly caller: JobCaller;
  /** Time spent waiting for an absent broker, which does not count toward the timeout. */
  waitedMs = 0;
  /** The part of that time since the last renewal. The processor may outlive its lease by this. */
  waitedSinceRenewalMs = 0;
  /** The job that was passed to the processor, once it has started. */
  job: Untyped;
  scheduler: api.Scheduler | null | undefined;
  /** The stored job, which is read only if earlier attempts have failed. */
  history: api.Job | undefined;
  /** The outcome to report. */
  settlement: Init<api.Settlement> | undefined;
  /**
   * Set once the user's code has started to report the outcome itself. It resolves to whether that
   * succeeded.
   */
  moved: Promise<boolean> | undefined;
  size = OVERHEAD_BYTES;
  error: Error | undefined;
  interruption: AnvilError | undefined;
  /** Whether a method that needs the lease has told the processor that the lease is gone. */
  wasRefusedLock = false;
  reporter: { pending: Promise<void> | undefined } | undefined;
  /** Ends the run of a processor. It is set while a worker's processor is running. */
  endRun: ((outcome: Outcome) => void) | undefined;
  durable: DurableHooks | undefined;
  /**
   * Creates `durable` for a job with checkpoints, which apply even if the processor makes no
   * durable call.
   */
  resume: (() => void) | undefined;
  #controller: AbortController | undefined;

  constructor(
    readonly delivery: api.Delivery,
    readonly receivedAt: number,
    private readonly holder: Holder,
  ) {
    this.jobId = delivery.jobId;
    this.leaseToken = delivery.leaseToken;
    this.token = delivery.leaseToken;
    this.caller = new JobCaller(holder.connection);
    this.renewAt = receivedAt + delivery.leaseMs * RENEW_FRACTION;
    this.expiresAt = receivedAt + delivery.leaseMs * REMAINING_FRACTION;
  }

  /** Whether the attempt has no outcome yet, and its lease is not known to be lost. */
  get isHeld(): boolean {
    return (
      !this.settlement && (!this.interruption || this.interruption.reason === "CANCEL_REQUESTED")
    );
  }

  /**
   * Whether the attempt has timed out, but its success would still count. A processor that may have
   * seen the timeout may also have returned early.
   */
  get maySucceedLate(): boolean {
    return (
      this.interruption?.reason === "ATTEMPT_TIMEOUT" && !this.hasSignal && !this.wasRefusedLock
    );
  }

  /** Whether the lease has expired without a renewal. */
  hasExpired(now: number): boolean {
    return (
      now >= Math.max(this.expiresAt + this.waitedSinceRenewalMs, this.caller.restartGraceUntil)
    );
  }

  /** Whether the user's code has ended, or has recorded an outcome itself. */
  get isFinished(): boolean {
    return this.caller.hasReturned || this.settlement !== undefined;
  }

  get connection(): Connection {
    return this.holder.connection;
  }

  /** Makes the job's own calls, which can come from outside its processor's context. */
  asCaller<T>(run: () => T): T {
    // A claimed job gets no grace period, but the processor that claimed it may have one.
    return claimedAttempts.get(this.jobId) === this ? run() : callAs(this.caller, run);
  }

  /** The signal is created on first use, because that costs more than running an empty job. */
  get signal(): AbortSignal {
    this.#controller ??= new AbortController();
    if (this.interruption) this.#controller.abort(this.interruption);
    return this.#controller.signal;
  }

  /** Aborts the signal. The processor still decides the outcome. */
  abort(reason: unknown): void {
    this.#controller ??= new AbortController();
    this.#controller.abort(reason);
  }

  interrupt(reason: string, message: string): void {
    this.interruption ??= new AnvilError({
      code: status.ABORTED,
      reason,
      message: message || reason,
    });
    this.caller.isInterrupted = true;
    this.#controller?.abort(this.interruption);
  }

  /**
   * Calls a processor, and resolves to its result, or to undefined as soon as it has suspended the
   * job.
   */
  run(processor: () => unknown): Promise<unknown> {
    return new Promise((resolve, reject) => {
      this.endRun = ({ result, failure, suspension }) => {
        if (suspension && !this.settlement) this.#record(api.SettleOutcome.SUSPEND, suspension);
        for (const { signals } of suspension?.waits ?? [])
          this.size += OVERHEAD_BYTES * (2 + (signals?.length ?? 0));
        if (failure) reject(failure.thrown);
        else resolve(result);
      };
      this.resume?.();
      Promise.resolve(processor()).then(
        (result) => {
          this.caller.hasReturned = true;
          if (this.durable) this.durable.onProcessorEnd({ result });
          else resolve(result);
        },
        (thrown) => {
          this.caller.hasReturned = true;
          if (this.durable) this.durable.onProcessorEnd({ failure: { thrown } });
          else reject(thrown);
        },
      );
    });
  }

  get isSuspended(): boolean {
    return this.settlement?.outcome === api.SettleOutcome.SUSPEND || this.settlement?.hold === true;
  }

  get isStrict(): boolean {
    return this.holder.strict !== false;
  }

  get hasSignal(): boolean {
    return this.#controller !== undefined;
  }

  report(report: Report): Promise<number | undefined> {
    return this.holder.report(report);
  }

  /**
   * Records a result. An unusable result fails the job permanently, because a retry would repeat
   * its side effects.
   */
  complete(value: unknown): void {
    try {
      this.succeed(value);
    } catch (error) {
      this.fail(error, NO_RETRY);
    }
  }

  /** Records a result, or throws if it is unusable. */
  succeed(value: unknown): void {
    const result = value === undefined ? undefined : this.#encodeResult(value);
    this.size = OVERHEAD_BYTES + (result?.length ?? 0);
    if (this.size > this.holder.maxResultBytes()) {
      throw new RangeError("result: too large. Store it elsewhere and return a reference");
    }
    this.settlement = {
      jobId: this.jobId,
      leaseToken: this.leaseToken,
      outcome: api.SettleOutcome.COMPLETE,
      result,
    };
  }

  /** A result that JSON changes gets only a warning, because the job's work is done. */
  #encodeResult(value: unknown): Buffer {
    const json = toJson(value, "result");
    const loss = this.holder.checksResults?.() && findLoss(value, json);
    if (loss) {
      const subject = `the result of ${this.delivery.name}`;
      warnOnce(subject, `payload_changed: in ${subject}, ${loss}`);
    }
    return Buffer.from(json);
  }

  /** Records what a processor threw. Returns false if there is no outcome to report. */
  async recordThrown(thrown: unknown): Promise<boolean> {
    // If the job was not moved after all, it stalls, as it does in BullMQ.
    if (
      thrown instanceof DelayedError ||
      thrown instanceof WaitingError ||
      thrown instanceof WaitingChildrenError
    ) {
      return false;
    }
    // The name is not enough, because API clients have errors of the same name.
    if (this.holder.toError(thrown) instanceof RateLimitError) this.postpone(0);
    else this.fail(thrown, await this.planRetry(thrown, this.job));
    return true;
  }

  /**
   * Decides whether and when a failed attempt is retried, as far as that is not up to the broker.
   */
  async planRetry(thrown: unknown, job: unknown): Promise<Retry> {
    const { attempt, maxAttempts, starts, headers } = this.delivery;
    if (this.holder.maxStarts && starts >= this.holder.maxStarts) return NO_RETRY;
    if ((job as { [internal.isDiscarded]?: boolean } | undefined)?.[internal.isDiscarded])
      return NO_RETRY;
    return this.planTry(thrown, job, { attempt, maxAttempts, strategy: headers[BACKOFF_HEADER] });
  }

  /**
   * Like `planRetry`, for anything that counts its own tries. `strategy` names a custom backoff.
   */
  async planTry(
    thrown: unknown,
    job: unknown,
    {
      attempt,
      maxAttempts,
      strategy: type,
    }: { attempt: number; maxAttempts: number; strategy: string | undefined },
  ): Promise<Retry> {
    const { backoffStrategy } = this.holder;
    const error = this.holder.toError(thrown);
    // Checking the name also recognizes the class from BullMQ or from another copy of this package.
    if (error instanceof UnrecoverableError || error.name === "UnrecoverableError") return NO_RETRY;
    if (!type || attempt >= maxAttempts) return {};
    try {
      if (!backoffStrategy)
        throw new Error(
          `Unknown backoff strategy ${type}. Set the worker's settings.backoffStrategy.`,
        );
      const delay = (await backoffStrategy(attempt, type, error, job)) || 0;
      delayMs(delay, "the result of backoffStrategy");
      return delay === -1 ? NO_RETRY : { retryAfterMs: Math.min(toDelay(delay), MAX_BACKOFF_MS) };
    } catch (strategyError) {
      this.holder.onError(strategyError);
      return {};
    }
  }

  fail(thrown: unknown, retry: Retry): void {
    this.error = this.holder.toError(thrown);
    const error = describeError(this.error);
    this.size = OVERHEAD_BYTES + Buffer.byteLength(error.type + error.message + error.stack);
    const amended = this.durable?.amendFailure(thrown, retry.nonRetryable ?? false);
    this.size += OVERHEAD_BYTES * (amended?.discardedFailures?.length ?? 0);
    this.#record(api.SettleOutcome.FAIL, { error, ...retry, ...amended });
  }

  /**
   * Returns the job to its queue without using an attempt. A worker has one processor for every job
   * name.
   */
  release(reason: string): void {
    this.#record(api.SettleOutcome.RELEASE, { reason, noHandler: false });
  }

  /** Releases the job at its processor's request, which it can make any number of times. */
  postpone(delayMs: number): void {
    this.#record(api.SettleOutcome.RELEASE, {
      noHandler: false,
      delayMs,
      uncounted: true,
      discardsPath: this.isStrict,
      discardedFailures: this.durable?.unusedFailures(),
    });
  }

  awaitChildren(): void {
    this.#record(api.SettleOutcome.AWAIT_CHILDREN, {});
  }

  /**
   * Reports the outcome that `record` sets in a request of its own. If that fails, the attempt
   * continues.
   */
  settleNow(record: () => void): Promise<api.JobState> {
    const settled = this.#settle(record);
    this.moved = settled.then(
      () => true,
      () => false,
    );
    return settled;
  }

  /** Returns whether the lease is still valid. */
  async renewNow(): Promise<boolean> {
    const { interrupts } = await this.asCaller(() =>
      this.holder.connection.call("RenewLeases", { leases: [this] }),
    );
    if (interrupts.some(({ cause }) => cause !== api.InterruptCause.CANCEL_REQUESTED)) return false;
    this.expiresAt = performance.now() + this.delivery.leaseMs;
    return true;
  }

  async #settle(record: () => void): Promise<api.JobState> {
    await this.reporter?.pending;
    record();
    try {
      const request = { settlements: [this.settlement ?? {}], retention: this.holder.retention };
      const { states, errors } = await this.asCaller(() =>
        this.holder.connection.call("SettleJobs", request),
      );
      if (errors[0]) throw new AnvilError(errors[0]);
      this.holder.forget(this);
      return states[0] as api.JobState;
    } catch (error) {
      this.settlement = undefined;
      this.error = undefined;
      throw error;
    }
  }

  #record(outcome: api.SettleOutcome, details: Init<api.Settlement>): void {
    this.settlement = { jobId: this.jobId, leaseToken: this.leaseToken, outcome, ...details };
  }
}

/** Converts anything that was thrown to the broker's form of an error. */
export function describeError(thrown: unknown): { type: string; message: string; stack: string } {
  const error = toError(thrown);
  return {
    type: truncate(typeOf(error), MAX_MESSAGE_LENGTH),
    message: truncate(toText(error.message), MAX_MESSAGE_LENGTH),
    stack: truncate(stackWithCauses(error), MAX_STACK_LENGTH),
  };
}

export function toError(thrown: unknown): Error {
  return isError(thrown) ? thrown : new Error(toText(thrown));
}

function isError(value: unknown): value is Error {
  return value instanceof Error || Error.isError(value);
}

/**
 * Includes nested errors but no other properties, because those of HTTP errors often contain
 * credentials.
 */
function stackWithCauses(error: Error): string {
  // The loop also visits the errors that it adds, and the set prevents cycles.
  const chain = new Set([error]);
  for (const current of chain) {
    for (const cause of [
      current.cause,
      current instanceof AggregateError ? current.errors : [],
    ].flat()) {
      if (isError(cause) && chain.size <= MAX_CAUSES) chain.add(cause);
    }
  }
  return [...chain].map(({ stack = "" }) => toText(stack)).join("\nCaused by: ");
}

/**
 * Adds the code of the error's cause, because `fetch` reports every network problem as "fetch
 * failed".
 */
function typeOf(error: Error): string {
  const code = (error.cause as { code?: unknown } | null | undefined)?.code;
  return typeof code === "string" ? `${toText(error.name)} [${code}]` : toText(error.name);
}

function toText(value: unknown): string {
  return typeof value === "string" ? value : inspect(value);
}

import { AsyncLocalStorage } from "node:async_hooks";
import { status } from "@grpc/grpc-js";
import { type Attempt, type DurableHooks, describeError, type Outcome } from "../attempts/attempt";
import {
  AnvilError,
  hasReason,
  isControlError,
  isTransient,
  UnrecoverableError,
} from "../common/errors";
import type { Init } from "../common/payloads";
import { performance, setTimeout } from "../common/timers";
import { check } from "../common/validation";
import * as api from "../generated/api";
import { Batcher, type Entry } from "../producer/batcher";
import type { Connection } from "../transport/connection";
import { Replay } from "./replay";
import { Failures } from "./saved-failures";

const { CALL, COMPENSATION, LATE_BRANCH, PATCH } = api.CheckpointKind;
const MAX_NAME_BYTES = 128;
const MAX_BATCH_STEPS = 1000;
const STEP_OVERHEAD_BYTES = 256;
const ERROR_BYTES = 40 << 10;
/** The name under which a processor that ends after its suspension counts as a late branch. */
const END = "(end)";
/**
 * The same for a branch that continues just after the suspension has aborted `job.signal`, probably
 * because of that.
 */
const ABORTED = "(aborted)";
const ABORT_REACTION_MS = 50;
/**
 * Later runs of such a job abort the signal this much later, so that the branch can finish its I/O.
 */
const LATE_ABORT_MS = 60_000;
/** The delay of a held job on a broker that does not choose one itself. */
const HOLD_DELAY_MS = 30_000;
/** The broker's limit, less the three bytes that can replace a character that is cut. */
const MAX_REASON_BYTES = 1021;
const MAX_CALLS_STOP_MS = 300_000;

export const checkCheckpointName = check(
  `printable text of 1 to ${MAX_NAME_BYTES} bytes`,
  (value) =>
    typeof value === "string" &&
    /^[^\p{Cc}\p{Cs}]+$/u.test(value) &&
    Buffer.byteLength(value) <= MAX_NAME_BYTES,
);

interface StartOptions {
  /** When the outcome occurred, or 0 for new work. Lower values continue first. */
  order?: number;
  /** If the branch would consume a message, the turn after which it began to wait. */
  receivesSince?: number | undefined;
  despiteCancel?: boolean;
}

export const currentStep = new AsyncLocalStorage<{ run: Run; name: string }>();
const compensating = new AsyncLocalStorage<Run>();
const savers = new WeakMap<Connection, Batcher<Init<api.StepResult>, number>>();

/**
 * One run of a durable processor, with the rules that its steps, waits and calls have in common.
 */
export class Run implements DurableHooks {
  readonly replay: Replay;
  readonly failures: Failures;
  /** The decision of each patch that the run has reached. */
  readonly decisions = new Map<string, Promise<boolean>>();
  readonly #warnings = new Set<string>();
  readonly #stored: Map<string, api.Checkpoint>;
  readonly #names = new Set<string>();
  readonly #required = new Map<string, number>();
  readonly #cancellation = new AnvilError({
    code: status.ABORTED,
    reason: "CANCEL_REQUESTED",
    message: "the job was cancelled",
  });
  /** Says which work a cancelled job was the first to be refused, if any. */
  #refusal: string | undefined;
  #hasCompensated = false;
  #abortReactionUntil = 0;
  #outcome: Outcome | undefined;
  #isAborted = false;

  constructor(
    readonly connection: Connection,
    readonly attempt: Attempt,
    private readonly log: (text: string) => void,
  ) {
    const { checkpoints } = attempt.delivery;
    this.#stored = new Map(checkpoints.map((stored) => [`${stored.kind} ${stored.name}`, stored]));
    this.failures = new Failures(
      Math.max(0, ...checkpoints.map(({ kind, afterTurn }) => (kind === PATCH ? 0 : afterTurn))),
    );
    this.replay = new Replay(attempt.delivery, attempt.isStrict, {
      suspend: (waits) => this.#end({ suspension: { waits } }),
      finish: () => this.#end(this.#outcome ?? {}),
    });
    this.replay.reach(ABORTED);
    attempt.durable = this;
  }

  /** Writes a warning to the job's log, once in each run. */
  warn(text: string): void {
    if (!this.#warnings.has(text)) this.log(text);
    this.#warnings.add(text);
  }

  /** Reacts to the processor reading a part of a step's error that was not saved. */
  readOmitted(step: string, path: string): void {
    const text =
      `the processor read "${path}" from the error of step "${step}", but that property was not saved. ` +
      "Read it inside the step, and throw an error that has the value.";
    if (this.replay.ended) return;
    if (this.attempt.isStrict) this.hold(text);
    else this.warn(text);
  }

  find(kind: api.CheckpointKind, name: string): api.Checkpoint | undefined {
    return this.#stored.get(`${kind} ${name}`);
  }

  /**
   * Records that this run uses the name, and returns the latest turn that the processor has seen.
   */
  async reserve(name: string): Promise<number> {
    permanently(() => checkCheckpointName(name, "name"));
    if (this.replay.ended) return this.reportLateBranch(name);
    if (this.#names.has(name)) {
      throw new UnrecoverableError(
        `name: "${name}" has already been used in this run. In a loop, add the key of the item.`,
      );
    }
    this.#names.add(name);
    this.reach(name);
    const { seen } = this.replay;
    this.failures.actedOn = Math.max(this.failures.actedOn, seen);
    if (this.replay.history.isStrict) this.#required.set(name, seen);
    return seen;
  }

  /** Like `reserve`, for something that can suspend the job. */
  reserveWait(name: string): Promise<number> {
    this.forbidInStep(name, "suspend the job");
    return this.reserve(name);
  }

  forbidInStep(name: string, action: string): void {
    const step = currentStep.getStore();
    if (step?.run !== this) return;
    throw new UnrecoverableError(
      `"${name}" cannot ${action} inside step "${step.name}". Move it before or after that step.`,
    );
  }

  reach(name: string): void {
    this.replay.reach(name);
    this.replay.history.reached.add(name);
  }

  /** Allows the name to be used again, because its step failed. */
  unreserve(name: string): void {
    this.#names.delete(name);
  }

  /**
   * Notes that the processor sees something that is not saved, so its runs may differ from here on.
   */
  leaveHistory(): void {
    this.replay.history.isStrict = false;
  }

  /** Reads from the broker. A failure ends the run. */
  read<T>(request: () => Promise<T>): Promise<T> {
    return this.replay
      .running(() => this.attempt.asCaller(request), true)
      .catch((error) => this.refused(error));
  }

  /**
   * Waits until the branch may do something new, or throws the job's cancellation if it must not.
   */
  async start(
    name: string,
    { order = 0, receivesSince, despiteCancel }: StartOptions = {},
  ): Promise<void> {
    if (this.#isOutsideCompensation) throw await this.#refuse(name);
    if (this.replay.cancelling && !despiteCancel) await this.park(undefined);
    await this.replay.start(order, receivesSince);
    await this.checkCanContinue();
    const { misfit } = this.replay;
    if (misfit) await this.hold(misfit);
    this.replay.hasAdvanced = true;
  }

  /**
   * Suspends the job. The promise then never settles, because a `catch` block would mistake that
   * for a failure.
   */
  async park(wait: Init<api.Wait> | undefined): Promise<never> {
    await this.checkCanContinue();
    const { replay } = this;
    if (this.#isOutsideCompensation) throw await this.#refuse(wait?.name ?? "");
    if (replay.compensation && !replay.cancelTurn) await this.#stopCalls(replay.compensation);
    await replay.park(wait && this.#annotate(wait));
    if (!replay.compensation?.turn)
      await this.save({ kind: COMPENSATION, name: "compensation", turn: replay.cancelTurn });
    throw this.#cancellation;
  }

  /** Calls a function whose steps may start after the job's cancellation. */
  compensate<Value>(undo: () => Value): Value {
    this.#hasCompensated = true;
    this.#saveRefusal();
    return compensating.run(this, undo);
  }

  async checkCanContinue(): Promise<void> {
    if (this.replay.ended || this.#isAborted) return never();
    const { interruption } = this.attempt;
    if (interruption?.reason === "CANCEL_REQUESTED") throw interruption;
    if (interruption) return this.abort(interruption);
    if ((this.compensationLeftMs ?? 1) <= 0) {
      const message =
        "the job was cancelled, and its compensation did not finish within its time limit";
      return this.abort(new UnrecoverableError(message));
    }
  }

  get compensationLeftMs(): number | undefined {
    const { compensation } = this.replay;
    if (compensation?.status === api.CheckpointStatus.TIMED_OUT) return 0;
    return compensation && compensation.dueAtMs - Date.now();
  }

  /** Adds what later runs need in order to check that they take the same path. */
  #annotate<Work extends Init<api.StepResult> | Init<api.Wait>>(work: Work): Work {
    if (work.kind === PATCH) return work;
    // A step has no arguments to hash, but the field's presence tells the job from older ones.
    const argumentsHash = this.replay.history.isOlder ? undefined : 0;
    return { ...work, requiredAfterTurn: this.#required.get(work.name ?? ""), argumentsHash };
  }

  /** Saves an outcome, and returns the backoff in milliseconds if it is a failed try. */
  async save(record: Init<api.StepResult>): Promise<number> {
    try {
      return await this.replay.running(() => this.#submit(this.#annotate(record)));
    } catch (error) {
      if (!isPermanent(error)) return this.refused(error);
      const permanent = new UnrecoverableError(error.message, { cause: error });
      if (record.kind) return this.abort(permanent);
      this.replay.dropTurn(record.turn ?? 0);
      this.leaveHistory();
      throw permanent;
    }
  }

  /** Saves how a wait ended, and waits for its turn. */
  async record(outcome: Init<api.StepResult>, turn = this.replay.newTurn()): Promise<void> {
    await this.save({ ...outcome, turn });
    await this.replay.receiveTurn(turn);
  }

  /**
   * Ends the run with an error that the processor must not catch, because a later run would not see
   * it.
   */
  abort(thrown: unknown): Promise<never> {
    return this.#stop({ failure: { thrown } });
  }

  /**
   * Ends the run because a request failed. If the cause is temporary, the job is held and uses no
   * attempt.
   */
  refused(error: unknown): Promise<never> {
    if (!isTransient(error) && !hasReason(error, "STORAGE_FULL", "QUEUE_FULL"))
      return this.abort(error);
    return this.hold(
      `a request to the broker failed, and will be repeated: ${(error as Error).message}`,
    );
  }

  /** Ends the run and holds the job, because the code does not fit its history. */
  hold(reason: string): Promise<never> {
    return this.#stop(held(reason));
  }

  onProcessorEnd(outcome: Outcome): void {
    if (this.replay.ended) this.reportLateBranch(END);
    const thrown = outcome.failure?.thrown;
    const isCancelled = (
      thrown instanceof AggregateError ? (thrown.errors ?? []) : [thrown]
    ).includes(this.#cancellation);
    if (!this.#isAborted) this.#outcome = isCancelled ? {} : outcome;
    this.replay.reach(END);
    this.replay.finish(this.#isInterrupted(outcome));
  }

  amendFailure(thrown: unknown, nonRetryable: boolean): Init<api.Settlement> {
    const { attempt, maxAttempts } = this.attempt.delivery;
    const first = this.failures.firstBehind(thrown);
    const isSaved = Number.isFinite(first);
    const discardsPath = this.attempt.isStrict && !isSaved;
    if (!isSaved && !nonRetryable && attempt < maxAttempts) return { discardsPath };
    const triesExhausted =
      isSaved && !nonRetryable && !hasReason(thrown, "JOB_FAILED", "JOB_CANCELLED");
    return {
      discardsPath,
      discardedFailures: this.failures.toDiscard(first),
      ...(isSaved && { nonRetryable: true, triesExhausted }),
    };
  }

  unusedFailures(): string[] {
    return this.failures.toDiscard(Number.POSITIVE_INFINITY);
  }

  reportLateBranch(reached: string): Promise<never> {
    const name = performance.now() < this.#abortReactionUntil ? ABORTED : reached;
    // If the lease has moved on, the run that now holds it reports the same branch.
    if (this.attempt.isSuspended) this.#submit({ kind: LATE_BRANCH, name }).catch(() => {});
    return never();
  }

  get #isOutsideCompensation(): boolean {
    const { compensation, cancelling } = this.replay;
    return (
      this.attempt.isStrict &&
      compensation !== undefined &&
      !cancelling &&
      compensating.getStore() !== this
    );
  }

  /** Notes that a cancelled job must not start this work, and returns the error to throw. */
  async #refuse(name: string): Promise<AnvilError> {
    await this.checkCanContinue();
    if (!this.#refusal) {
      this.#refusal = `the job has been cancelled, so "${name}" did not start`;
      this.warn(`${this.#refusal}. If it compensates, put it inside job.compensate().`);
      this.#saveRefusal();
    }
    return this.#cancellation;
  }

  /**
   * A processor that uses `compensate` has said which of its steps undo work, so its job ends as
   * cancelled. The timeline then shows that error instead of a compensation that is done.
   */
  #saveRefusal(): void {
    if (!this.#refusal || !this.#hasCompensated) return;
    const error = { type: "CANCEL_REQUESTED", message: this.#refusal };
    // A failure ends the run, and the run does not end before the request has.
    void this.save({ kind: COMPENSATION, name: "compensation", error });
  }

  /**
   * Suspends a strict job until its calls have been cancelled. Otherwise, names those that are
   * still running.
   */
  async #stopCalls({ createdAtMs, dueAtMs }: api.Checkpoint): Promise<void> {
    const calls = this.attempt.delivery.checkpoints.filter(({ kind }) => kind === CALL);
    const names = calls
      .filter((call) => call.status === api.CheckpointStatus.PENDING)
      .map(({ name }) => name);
    if (!names.length) return;
    const delayMs = Math.floor(
      createdAtMs + Math.min(MAX_CALLS_STOP_MS, (dueAtMs - createdAtMs) / 2) - Date.now(),
    );
    if (this.attempt.isStrict && delayMs > 0) {
      return this.#stop({
        suspension: {
          waits: names.map((name) => ({ kind: CALL, name })),
          cancelCalls: true,
          delayMs,
        },
      });
    }
    this.warn(
      `the job is compensating while these calls are still running: ${names.slice(0, 10).join(", ")}. ` +
        "Without strict: false, a worker cancels its calls first, and waits a limited time for them.",
    );
  }

  /** A late success still waits for its other branches, and must fit the job's history. */
  #isInterrupted({ failure }: Outcome): boolean {
    const { interruption, maySucceedLate } = this.attempt;
    return interruption !== undefined && (failure !== undefined || !maySucceedLate);
  }

  #stop(outcome: Outcome): Promise<never> {
    if (!this.#isAborted) this.#outcome = outcome;
    this.#isAborted = true;
    this.replay.finish(true);
    return never();
  }

  #end(outcome: Outcome): void {
    const { attempt } = this;
    const misfit =
      this.#isAborted || this.#isInterrupted(outcome) ? undefined : this.#checkHistory(outcome);
    attempt.endRun?.(misfit ? held(misfit) : outcome);
    if (!attempt.hasSignal || !(outcome.suspension || this.#isAborted)) return;
    const message = "the run has ended, and the processor will start again from the top";
    const abort = () => {
      attempt.abort(new AnvilError({ code: status.ABORTED, reason: "SUSPENDED", message }));
      this.#abortReactionUntil = performance.now() + ABORT_REACTION_MS;
    };
    if (this.find(LATE_BRANCH, ABORTED)) setTimeout(abort, LATE_ABORT_MS).unref();
    else abort();
  }

  /**
   * Returns why the run must not end like this, given the part of the job's history that it has not
   * reached.
   */
  #checkHistory({ failure, suspension }: Outcome): string | undefined {
    const { history } = this.replay;
    if (suspension) return this.replay.misfit;
    if (this.#refusal && !this.#hasCompensated && !failure) {
      return (
        `${this.#refusal}. If it undoes the job's work, put it inside job.compensate(). ` +
        `To end this job without it, run \`anvilmq job cancel ${this.attempt.jobId} --force\`.`
      );
    }
    const [skipped] = history.unreached();
    const subject = `"${skipped?.name}", which an earlier run saved`;
    if (failure && !(failure.thrown instanceof UnrecoverableError)) {
      const { attempt, maxAttempts } = this.attempt.delivery;
      const isFinal =
        attempt >= maxAttempts || Number.isFinite(this.failures.firstBehind(failure.thrown));
      if (!isFinal || isControlError(failure.thrown)) return undefined;
      if (skipped && this.attempt.isStrict) {
        const { type, message } = describeError(failure.thrown);
        return `the processor failed before it reached ${subject}. Fix it or roll it back. ${type}: ${message}`;
      }
    } else if (skipped && !failure && !history.missingPatch) {
      this.warn(
        `the processor finished without reaching ${subject}. Use job.patched() to remove or rename a step.`,
      );
    }
    return history.missingPatch;
  }

  #submit(record: Init<api.StepResult>): Promise<number> {
    const { jobId, leaseToken } = this.attempt;
    const size =
      (record.value?.length ?? 0) + STEP_OVERHEAD_BYTES + (record.error ? ERROR_BYTES : 0);
    return this.attempt.asCaller(() =>
      getSaver(this.connection).submit({ ...record, jobId, leaseToken }, size),
    );
  }
}

function held(reason: string): Outcome {
  const release = {
    outcome: api.SettleOutcome.RELEASE,
    uncounted: true,
    noHandler: false,
    delayMs: HOLD_DELAY_MS,
  };
  const shortened = Buffer.from(reason).toString("utf8", 0, MAX_REASON_BYTES);
  return { suspension: { ...release, hold: true, reason: shortened } };
}

/** Returns the batcher in which the steps of all of a worker's jobs share requests. */
function getSaver(connection: Connection): Batcher<Init<api.StepResult>, number> {
  let saver = savers.get(connection);
  if (saver) return saver;
  const save = async (batch: Entry<Init<api.StepResult>, number>[], deadline: number) => {
    const { errors, backoffsMs } = await connection.call(
      "SaveSteps",
      { steps: batch.map(({ item }) => item) },
      deadline,
    );
    for (const error of errors) batch[error.index]?.reject(new AnvilError(error));
    for (const [index, entry] of batch.entries()) entry.resolve(backoffsMs[index] ?? 0);
  };
  saver = new Batcher(MAX_BATCH_STEPS, connection, save, { isFenced: true });
  savers.set(connection, saver);
  return saver;
}

/** Runs a check whose failure another attempt would only repeat. */
export function permanently<T>(run: () => T): T {
  try {
    return run();
  } catch (error) {
    throw new UnrecoverableError((error as Error).message, { cause: error });
  }
}

export function isPermanent(error: unknown): error is AnvilError {
  const isInvalid = error instanceof AnvilError && error.code === status.INVALID_ARGUMENT;
  return isInvalid || hasReason(error, "CHECKPOINT_LIMIT", "FLOW_TOO_DEEP", "FLOW_TOO_LARGE");
}

/** Each caller gets its own promise, so that the suspended processor can be garbage collected. */
function never(): Promise<never> {
  return new Promise(() => {});
}

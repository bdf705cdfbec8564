import { createHash } from "node:crypto";
import { status } from "@grpc/grpc-js";
import { describeError } from "../attempts/attempt";
import { AnvilError, isControlError } from "../common/errors";
import type { Init } from "../common/payloads";
import { sleep } from "../common/timers";
import { callable, shape } from "../common/validation";
import * as api from "../generated/api";
import {
  BACKOFF_HEADER,
  type BackoffOptions,
  customStrategy,
  JOB_FIELDS,
  toBackoff,
} from "../producer/job-options";
import { checkCheckpointName, currentStep, permanently, type Run } from "./run";
import { decodeFailure, encodeFailure } from "./saved-failures";
import { decodeResult, encodeResult, type StepValue } from "./step-values";

/** The name of a step together with its own retry policy. */
export interface StepOptions {
  name: string;
  /** The number of tries, including the first. Defaults to the job's `attempts`. */
  attempts?: number;
  /** Delay between tries. Defaults to the job's `backoff`. */
  backoff?: number | BackoffOptions;
  /**
   * Milliseconds after which a try fails with the reason STEP_TIMEOUT. The function is not stopped.
   */
  timeout?: number;
}

const { STEP, STEP_FAILURE } = api.CheckpointKind;
const { FAILED, PENDING } = api.CheckpointStatus;
/** A longer backoff suspends the job instead of holding its worker slot. */
const MAX_HELD_BACKOFF_MS = 2000;
const MIN_EXTENSION_MS = 100;
const MAX_TIMER_MS = 2 ** 31 - 1;

const checkOptions = shape<StepOptions>(
  {
    name: checkCheckpointName,
    attempts: JOB_FIELDS.attempts,
    backoff: JOB_FIELDS.backoff,
    timeout: JOB_FIELDS.timeout,
  },
  { required: ["name"] },
);

/** Runs the steps of one run, retries them, and saves their results or last failures. */
export class Steps {
  /**
   * How often each step has failed under the same name, which the processor can use again after a
   * failure.
   */
  readonly #rounds = new Map<string, number>();

  constructor(private readonly run: Run) {}

  async result(
    step: string | StepOptions,
    fn: (...args: unknown[]) => unknown,
    args: unknown[],
  ): Promise<unknown> {
    const { run } = this;
    const hasOptions = typeof step === "object" && step !== null;
    if (hasOptions) permanently(() => checkOptions(step, "step"));
    const options = hasOptions ? step : { name: step };
    const { name } = options;
    permanently(() => callable(fn, `the second argument of step "${name}"`));
    // An error in a nested step belongs to the outer one, which retries them both.
    const isNested = currentStep.getStore()?.run === run;
    const afterTurn = await run.reserve(name);
    const failureName = nameOfFailure(name, this.#rounds.get(name) ?? 0);
    run.reach(failureName);
    const failure = run.find(STEP_FAILURE, failureName);
    if (failure?.status === FAILED) {
      await run.replay.receiveTurn(failure.turn);
      const copy = decodeFailure(failure.value, failure.error as api.JobError, (path) =>
        run.readOmitted(name, path),
      );
      throw this.#failed(name, failureName, failure.turn, copy);
    }
    const saved = run.find(STEP, name);
    if (saved) {
      await run.replay.receiveTurn(saved.turn);
      return decodeResult(run, name, saved);
    }
    const backOff = () => run.park({ kind: STEP_FAILURE, name: failureName });
    if (failure?.status === PENDING) return backOff();
    await (isNested ? run.checkCanContinue() : run.start(name));
    for (let tries = (failure?.tries ?? 0) + 1; ; tries++) {
      const startedAt = performance.now();
      const outcome = await run.replay.running(() =>
        this.#try(options, isNested, () => fn(...args)),
      );
      const ownsFailures = !isNested;
      const timing = ownsFailures && {
        afterTurn,
        durationMs: Math.round(performance.now() - startedAt),
      };
      if (outcome.value) {
        const turn = ownsFailures ? run.replay.newTurn() : 0;
        await run.save({ name, ...outcome.value, turn, abandoned: isNested, ...timing });
        await run.replay.receiveTurn(turn);
        return decodeResult(run, name, outcome.value);
      }
      const { thrown } = outcome;
      if (!ownsFailures || isControlError(thrown)) {
        run.unreserve(name);
        if (!isNested) run.leaveHistory();
        throw thrown;
      }
      // An interrupt can surface as any error, for example from a request that it aborted.
      await run.checkCanContinue();
      const retry = await run.replay.running(() => this.#planRetry(options, thrown, tries));
      const record = {
        kind: STEP_FAILURE,
        name: failureName,
        tries,
        error: describeError(thrown),
        ...timing,
      };
      if (!retry) {
        const turn = run.replay.newTurn();
        await run.record({ ...record, status: FAILED, value: encodeFailure(thrown) }, turn);
        throw this.#failed(name, failureName, turn, thrown);
      }
      const delayMs = await run.save({ ...record, status: PENDING, ...retry });
      // The job's timeout must not have to cover all of the tries.
      if (delayMs > (run.attempt.delivery.attemptTimeoutMs ? 0 : MAX_HELD_BACKOFF_MS))
        return backOff();
      await run.replay.running(() => sleep(delayMs));
      await run.checkCanContinue();
    }
  }

  async #try(
    { name, timeout }: StepOptions,
    isNested: boolean,
    call: () => unknown,
  ): Promise<{ value?: StepValue; thrown?: unknown }> {
    const limitMs = Math.min(
      timeout || Number.POSITIVE_INFINITY,
      this.run.compensationLeftMs ?? Number.POSITIVE_INFINITY,
    );
    let timer: NodeJS.Timeout | undefined;
    try {
      const result = await new Promise((resolve, reject) => {
        const message = `step "${name}" did not finish within its timeout`;
        const { attempt } = this.run;
        let grantedUntilMs = attempt.waitedMs;
        const expire = () => {
          // Time spent waiting for a restarting broker does not count.
          const waitedMs = attempt.waitedMs - grantedUntilMs;
          const extensionMs = Math.max(waitedMs, attempt.caller.isWaiting ? MIN_EXTENSION_MS : 0);
          if (extensionMs > 0) {
            grantedUntilMs += extensionMs;
            timer = setTimeout(expire, Math.min(extensionMs, MAX_TIMER_MS));
            return;
          }
          reject(
            new AnvilError({ code: status.DEADLINE_EXCEEDED, reason: "STEP_TIMEOUT", message }),
          );
        };
        if (limitMs <= MAX_TIMER_MS) timer = setTimeout(expire, limitMs);
        const start = () => currentStep.run({ run: this.run, name }, call);
        Promise.resolve(start()).then(resolve, reject);
      });
      return { value: encodeResult(this.run, name, result, isNested) };
    } catch (thrown) {
      return { thrown };
    } finally {
      clearTimeout(timer);
    }
  }

  /**
   * Returns the backoff to use instead of the job's, if any, or undefined if the step has failed
   * permanently.
   */
  async #planRetry(
    options: StepOptions,
    thrown: unknown,
    tries: number,
  ): Promise<Init<api.StepResult> | undefined> {
    const { attempt } = this.run;
    const maxAttempts = options.attempts ?? attempt.delivery.maxAttempts;
    const own =
      typeof options.backoff === "number"
        ? { type: "fixed", delay: options.backoff }
        : options.backoff;
    const strategy = own ? customStrategy(own) : attempt.delivery.headers[BACKOFF_HEADER];
    const { nonRetryable, retryAfterMs } = await attempt.planTry(thrown, attempt.job, {
      attempt: tries,
      maxAttempts,
      strategy,
    });
    if (nonRetryable || tries >= maxAttempts) return undefined;
    const backoff = retryAfterMs === undefined ? own : { type: "fixed", delay: retryAfterMs };
    return { backoff: backoff && toBackoff(backoff) };
  }

  #failed(name: string, failureName: string, turn: number, thrown: unknown): unknown {
    this.#rounds.set(name, (this.#rounds.get(name) ?? 0) + 1);
    this.run.unreserve(name);
    return this.run.failures.add(failureName, turn, thrown);
  }
}

/**
 * Returns a distinct name for each time that a processor uses a step's name again after a failure.
 */
function nameOfFailure(name: string, earlierFailures: number): string {
  if (!earlierFailures) return name;
  const stem =
    Buffer.byteLength(name) <= 110 ? name : createHash("sha256").update(name).digest("hex");
  return `${stem} (round ${earlierFailures + 1})`;
}

import { randomUUID } from "node:crypto";
import { status } from "@grpc/grpc-js";
import { type Attempt, claimedAttempts } from "../attempts/attempt";
import { type Emitter, notify } from "../common/async";
import { AnvilError, describeFailure, ignoreNotFound } from "../common/errors";
import * as internal from "../common/internal";
import type { Init } from "../common/payloads";
import {
  decodeLeniently,
  decodePayload,
  encodePayload,
  encodeWithoutLosses,
  type Saved,
  toJson,
  type Untyped,
} from "../common/payloads";
import { boolean, check, delayMs, oneOf, shape } from "../common/validation";
import type { Callee } from "../durable/calls";
import { Calls } from "../durable/calls";
import { failedTries } from "../durable/history";
import { patched } from "../durable/patches";
import { checkCheckpointName, permanently, Run } from "../durable/run";
import { type StepOptions, Steps } from "../durable/steps";
import {
  checkWaitOptions,
  type Received,
  type ReceiveOptions,
  type SignalWaitOptions,
  Waits,
} from "../durable/waits";
import * as api from "../generated/api";
import { JOB_FIELDS, type JobsOptions, toDelay } from "../producer/job-options";
import { isFinished, readChildren, readJob } from "../queries/lookup";
import type { Connection } from "../transport/connection";
import { removeJob } from "./removals";
import { Reporter } from "./reporter";
import { warnAboutRetry } from "./retry-warnings.js";

export type JobProgress = string | boolean | number | object;
export type FinishedState = "completed" | "failed";
/** Any of the messages that describe a job. */
export type JobFields = Init<api.Job & api.Delivery & api.JobSpec>;

export interface RetryOptions {
  /** Give the job all of its attempts again. */
  resetAttemptsMade?: boolean;
  /** Delete the job's saved steps, signals and called jobs, so that it starts afresh. */
  restart?: boolean;
  /**
   * Retry although the job has completed, ran steps after its failure, lacks the child that
   * failed it, or may have been overtaken in its group.
   */
  force?: boolean;
}

/** The queue, worker or flow producer that created a job object. */
export interface JobOwner extends Emitter {
  readonly [internal.connection]: Connection;
}

export const checkFinishedState = oneOf("completed", "failed");
const checkPriority = shape({ priority: JOB_FIELDS.priority, lifo: boolean });
const checkRemoval = shape({
  removeChildren: check(
    "true, because a job is always removed with its children",
    (value) => value === true,
  ),
});

/** The fields and methods that the client's `Job` shares with the one in the BullMQ layer. */
export abstract class JobBase<
  Data = Untyped,
  Result = Untyped,
  Name extends string = string,
  Progress = JobProgress,
> {
  /** The `jobId` option if it was set, and otherwise the ID that the broker assigned. */
  id: string;
  name: Name;
  data!: Data;
  /** Creation time. Like all timestamps, it is in Unix milliseconds. */
  timestamp: number;
  /** Milliseconds from the job's creation until it is due. */
  delay: number;
  priority: number;
  /** Number of finished attempts. It is 0 during the first attempt. */
  attemptsMade: number;
  /** Number of deliveries to a worker, including those that did not use an attempt. */
  attemptsStarted: number;
  /** Number of times that the job's lease has expired. */
  stalledCounter: number;
  processedOn: number | undefined;
  finishedOn: number | undefined;
  progress: Progress;
  /** The result, or null if the job has not completed. */
  returnvalue: Result;
  failedReason = "";
  /** The stack traces of recent failed attempts, oldest first. */
  stacktrace: string[] = [];
  /** In a processor, only the BullMQ layer sets this. */
  deduplicationId: string | undefined;
  /** Identifies the running attempt. Only the worker that runs the job has it. */
  token: string | undefined;
  readonly #owner: JobOwner;
  readonly #brokerId: string;
  readonly #queue: string;
  readonly #attempt: Attempt | undefined;
  #reporter: Reporter | undefined;
  #durableParts: { run: Run; steps: Steps; waits: Waits; calls: Calls } | undefined;

  constructor(owner: JobOwner, brokerId: string, fields: JobFields, attempt?: Attempt) {
    this.#owner = owner;
    this.#brokerId = brokerId;
    this.#queue = fields.queue as string;
    this.#attempt = attempt;
    this.id = fields.customId || brokerId;
    this.name = fields.name as Name;
    this.timestamp = fields.createdAtMs ?? Date.now();
    this.delay = fields.delayMs ?? Math.max(0, (fields.dueAtMs ?? 0) - this.timestamp);
    this.priority = fields.priority ?? 0;
    this.attemptsMade =
      (fields.attempt ?? 0) - (attempt || fields.state === api.JobState.ACTIVE ? 1 : 0);
    if (attempt?.delivery.checkpoints.length) {
      attempt.resume = () => this.#durable("step");
      if (attempt.isStrict)
        this.attemptsMade = Math.max(this.attemptsMade, failedTries(attempt.delivery.checkpoints));
    }
    this.attemptsStarted = fields.starts ?? 0;
    this.stalledCounter = fields.stalledCount ?? 0;
    this.processedOn = attempt ? Date.now() : fields.startedAtMs || undefined;
    this.finishedOn = fields.finishedAtMs || undefined;
    this.progress = fields.progressJson ? JSON.parse(fields.progressJson) : 0;
    this.returnvalue = decodeLeniently(fields.result, fields.resultContentType) as Result;
    this.deduplicationId = fields.deduplicationId || fields.deduplication?.id;
    this.token = attempt?.token;
    const history = attempt?.history ?? fields;
    if (history.state) {
      this.failedReason = describeFailure(history);
      this.stacktrace = history.attempts?.flatMap(({ error }) => error?.stack || []) ?? [];
    }
    try {
      this.data = (attempt ? decodePayload : decodeLeniently)(
        fields.data,
        fields.contentType,
      ) as Data;
    } catch (error) {
      // Invalid JSON fails an attempt only if the processor reads the payload.
      const set = (value: Data) =>
        Object.defineProperty(this, "data", { value, enumerable: true, writable: true });
      const get = () => {
        throw error;
      };
      Object.defineProperty(this, "data", { get, set, enumerable: false });
    }
  }

  /**
   * Aborts when the job is cancelled, times out or loses its lease, or when the worker is closed by
   * force.
   */
  get signal(): AbortSignal {
    if (!this.#attempt)
      throw new TypeError("job.signal is available only inside a worker's processor");
    return this.#attempt.signal;
  }

  abstract getState(): Promise<string>;

  async isWaiting(): Promise<boolean> {
    return (await this.getState()) === "waiting";
  }

  async isDelayed(): Promise<boolean> {
    return (await this.getState()) === "delayed";
  }

  async isActive(): Promise<boolean> {
    return (await this.getState()) === "active";
  }

  async isWaitingChildren(): Promise<boolean> {
    return (await this.getState()) === "waiting-children";
  }

  async isCompleted(): Promise<boolean> {
    return (await this.getState()) === "completed";
  }

  async isFailed(): Promise<boolean> {
    return (await this.getState()) === "failed";
  }

  /**
   * Resolves once the broker has stored the value. Except in the BullMQ layer, concurrent calls
   * store only the latest. It stores nothing while a durable processor `isReplaying`.
   */
  async updateProgress(progress: Progress): Promise<void> {
    if (this.#durableParts?.run.replay.isRepeating) {
      // An earlier run has reported this value, and perhaps later ones.
      this.progress = progress;
      return;
    }
    const stored = this[internal.reporter].progress(
      toJson(progress, "progress"),
      this[internal.keepsEveryProgress],
    );
    this.progress = progress;
    await stored;
    notify(this.#owner, "progress", this, progress);
  }

  /** Returns the results of the completed children, indexed by each child's key. */
  async getChildrenValues<Value = Untyped>(): Promise<Record<string, Value>> {
    const children = await this[internal.children](false, [api.JobState.COMPLETED]);
    return Object.fromEntries(
      children.map((child) => [
        this[internal.childKey](child),
        decodePayload(child.value, child.valueContentType) as Value,
      ]),
    );
  }

  /**
   * Calls `run(...args)` and saves its result as JSON, or returns the result that an earlier run of
   * the processor saved.
   *
   * If `run` throws, it is tried again with the job's `attempts` and `backoff`. Its last error is
   * saved, and every later run gets the same one. If the processor does not catch that error, the
   * job fails.
   *
   * @param name A name that is unique within the job, or the name with the step's own options. In a
   *   loop, include the item's key.
   */
  step<Value, Args extends unknown[]>(
    name: Awaited<Value> extends Saved<Awaited<Value>> ? never : string | StepOptions,
    run: (...args: Args) => Value,
    ...args: Args
  ): Promise<Saved<Awaited<Value>>>;
  /** Runs a step and saves its result, whose type is generic or is the same as its JSON form. */
  step<Value, Args extends unknown[]>(
    name: string | StepOptions,
    run: (...args: Args) => Value,
    ...args: Args
  ): Promise<Awaited<Value>>;
  async step<Value, Args extends unknown[]>(
    name: string | StepOptions,
    run: (...args: Args) => Value,
    ...args: Args
  ): Promise<Awaited<Value>> {
    return (await this.#durable("step").steps.result(
      name,
      run as (...args: unknown[]) => unknown,
      args,
    )) as Awaited<Value>;
  }

  /**
   * Suspends the job for some milliseconds, or until a date. The processor then runs again, and
   * this call returns.
   */
  async sleep(name: string, duration: number | Date): Promise<void> {
    await this.#durable("sleep").waits.sleep(name, duration);
  }

  /**
   * Suspends the job until it has received the signal. Returns the signal's value, or null after
   * the timeout.
   */
  async waitForSignal<Value = Untyped>(
    signal: string,
    options: SignalWaitOptions<Value> = {},
  ): Promise<Value | null> {
    const { waits } = this.#durable("waitForSignal");
    permanently(() => checkWaitOptions(options, "options"));
    return (
      (
        await waits.receive(
          api.CheckpointKind.SIGNAL_WAIT,
          options.name ?? signal,
          [signal],
          options,
        )
      )?.value ?? null
    );
  }

  /**
   * Consumes the oldest unread message with the given name, and returns its value, or null after
   * the timeout.
   *
   * @param name A name for this wait that is unique within the job. In a loop, include the index.
   */
  async receive<Value = Untyped>(
    name: string,
    message: string,
    options: ReceiveOptions<Value> = {},
  ): Promise<Value | null> {
    const { waits } = this.#durable("receive");
    return (
      (await waits.receive(api.CheckpointKind.MESSAGE_WAIT, name, [message], options))?.value ??
      null
    );
  }

  /**
   * Returns the first of several signals or messages, or null after the timeout. A message is
   * consumed.
   */
  async waitForAny<Value = Untyped>(
    name: string,
    signals: string[],
    options: ReceiveOptions<Value> = {},
  ): Promise<Received<Value> | null> {
    return this.#durable("waitForAny").waits.receive(
      api.CheckpointKind.ANY_WAIT,
      name,
      signals,
      options,
    );
  }

  /**
   * Lets this processor undo its work if the job is cancelled from now on.
   *
   * The processor then runs again, and the step or wait that it had reached throws an AnvilError
   * with the reason CANCEL_REQUESTED. The job is cancelled when the processor ends, or fails after
   * `timeout`, which defaults to an hour.
   */
  async compensateOnCancel({ timeout = 3_600_000 }: { timeout?: number } = {}): Promise<void> {
    await this.#durable("compensateOnCancel").waits.compensateOnCancel(timeout);
  }

  /**
   * Runs steps that undo the job's work. After a cancellation, a strict worker runs no new step
   * outside this call.
   */
  async compensate<Value>(undo: () => Value): Promise<Awaited<Value>> {
    return await this.#durable("compensate").run.compensate(undo);
  }

  /**
   * Returns whether this job should use the new branch after a change to the processor's code. The
   * decision is saved with the job.
   *
   * It is false only for a job that passed this point before the change. Once it is true, code that
   * lacks this call holds the job instead of running it.
   */
  async patched(name: string): Promise<boolean> {
    return patched(this.#durable("patched").run, name, false);
  }

  /**
   * Takes the place of `patched` once the old code is removed. A job that still needs that code is
   * held.
   */
  async deprecatePatch(name: string): Promise<void> {
    await patched(this.#durable("deprecatePatch").run, name, true);
  }

  /**
   * Returns whether an earlier run of this job got further than this point. Use it only to skip a
   * log line.
   */
  isReplaying(): boolean {
    return this.#durable("isReplaying").run.replay.isRepeating;
  }

  /**
   * Adds a child job, a `Graph` or a `{ template, params }` once, suspends this job until it has
   * finished, and returns its result.
   *
   * @throws AnvilError with the reason JOB_FAILED or JOB_CANCELLED.
   */
  async call<Value = Untyped>(name: string, job: Callee): Promise<Value> {
    return (await this.#durable("call").calls.result(name, job)) as Value;
  }

  /**
   * Stores a signal for `waitForSignal`. `late` is true if the job had already stopped waiting
   * because of a timeout.
   */
  async sendSignal(name: string, value: unknown = true): Promise<{ late: boolean }> {
    checkCheckpointName(name, "name");
    const request = {
      jobId: this[internal.brokerId],
      name,
      value: encodeWithoutLosses(value, "value"),
    };
    return { late: (await this[internal.connection].call("SignalJob", request)).late };
  }

  /** Stores a message for `receive`. Sending the same `messageId` again has no effect. */
  async sendMessage(
    name: string,
    value: unknown = true,
    { messageId = randomUUID() }: { messageId?: string } = {},
  ): Promise<void> {
    checkCheckpointName(name, "name");
    checkCheckpointName(messageId, "messageId");
    const request = {
      jobId: this[internal.brokerId],
      name,
      value: encodeWithoutLosses(value, "value"),
      messageId,
    };
    await this[internal.connection].call("SignalJob", request);
  }

  async updateData(data: Data): Promise<void> {
    const payload = { data: encodePayload(data, "data"), contentType: "application/json" };
    const leaseToken =
      this.#heldAttempt()?.leaseToken ?? (this.#attempt?.interruption && this.#attempt.leaseToken);
    const request = { jobId: this[internal.brokerId], leaseToken, ...payload };
    const update = () => this[internal.connection].call("UpdateJob", request);
    await (this.#heldAttempt()?.asCaller(update) ?? update());
    this.data = data;
  }

  /** Makes the job due `delay` milliseconds from now. */
  async changeDelay(delay: number): Promise<void> {
    delayMs(delay, "delay");
    await this[internal.connection].call("UpdateJob", {
      jobId: this[internal.brokerId],
      delayMs: toDelay(delay),
    });
    this.delay = toDelay(delay);
  }

  async changePriority(options: Pick<JobsOptions, "priority" | "lifo">): Promise<void> {
    checkPriority(options, "options");
    const priority = options.priority ?? 0;
    await this[internal.connection].call("UpdateJob", {
      jobId: this[internal.brokerId],
      priority,
      lifo: options.lifo,
    });
    this.priority = priority;
  }

  /** Ends the job's delay. */
  async promote(): Promise<void> {
    await this[internal.connection].callOnce("PromoteJob", { jobId: this[internal.brokerId] });
    this.delay = 0;
  }

  /**
   * Cancels the job. If it is running in any worker, its `signal` aborts. `force` skips its
   * compensation.
   */
  async cancel(reason = "", { force = false }: { force?: boolean } = {}): Promise<void> {
    await this[internal.connection].call("CancelJob", {
      jobId: this[internal.brokerId],
      reason: reason.toWellFormed(),
      force,
    });
  }

  /** Deletes the job and its descendants. Fails if any of them is running. */
  async remove(options: { removeChildren?: boolean } = {}): Promise<void> {
    if (
      options?.removeChildren !== false ||
      (await this[internal.read](api.JobView.BASIC))?.childCount
    ) {
      checkRemoval(options, "options");
    }
    await removeJob(
      this[internal.connection],
      this[internal.brokerId],
      this[internal.keepsOutcomeForParent],
    );
    notify(this.#owner, "removed", this);
  }

  /** Releases the job's deduplication ID. Returns false if the job does not hold it. */
  async removeDeduplicationKey(): Promise<boolean> {
    // A delivery does not include the ID.
    const deduplicationId =
      this.deduplicationId ??
      (this.#attempt && (await this[internal.read](api.JobView.BASIC))?.deduplicationId);
    if (!deduplicationId) return false;
    const request = { queue: this.#queue, deduplicationId, expectedJobId: this[internal.brokerId] };
    return (
      (
        await this[internal.connection]
          .callOnce("ReleaseDeduplication", request)
          .catch(ignoreNotFound)
      )?.released ?? false
    );
  }

  /**
   * Ends the attempt without using it, and runs the job again at `timestamp`. A processor then
   * throws `DelayedError`.
   */
  async moveToDelayed(timestamp: number, token?: string): Promise<void> {
    delayMs(timestamp, "timestamp");
    const attempt = this[internal.lock](token);
    const delay = toDelay(timestamp - Date.now());
    await attempt.settleNow(() => attempt.postpone(delay));
    this.delay = delay;
  }

  /**
   * Ends the attempt without using it, and returns the job to the queue. A processor then throws
   * `WaitingError`.
   */
  async moveToWait(token?: string): Promise<number> {
    const attempt = this[internal.lock](token);
    await attempt.settleNow(() => attempt.postpone(0));
    return 0;
  }

  /**
   * Suspends the job until its children have finished. A processor then throws
   * `WaitingChildrenError`.
   *
   * @returns False if no child is pending, in which case the attempt continues.
   */
  async moveToWaitingChildren(token?: string): Promise<boolean> {
    const attempt = this[internal.lock](token);
    if ((await this[internal.children](true)).every(isFinished) && !(await this.#isBlocked()))
      return false;
    await attempt.settleNow(() => attempt.awaitChildren());
    return true;
  }

  /** Completes a job that came from `worker.getNextJob`. */
  protected async [internal.complete](result: Result, token: string | undefined): Promise<void> {
    const attempt = this[internal.lock](token);
    const state = await attempt.settleNow(() => attempt.succeed(result));
    this.returnvalue = result;
    this[internal.recordOutcome](attempt, state);
  }

  /**
   * Fails the current attempt of a job that came from `worker.getNextJob`. The job is retried if it
   * has attempts left.
   */
  protected async [internal.fail](error: Error, token: string | undefined): Promise<void> {
    const attempt = this[internal.lock](token);
    const retry = await attempt.planRetry(error, this);
    this[internal.recordOutcome](
      attempt,
      await attempt.settleNow(() => attempt.fail(error, retry)),
    );
  }

  /**
   * Renews the lease of a job that came from `worker.getNextJob`, for the worker's `lockDuration`.
   * Returns 1 or 0.
   */
  async extendLock(token: string, _duration?: number): Promise<number> {
    const attempt = this.#lockedAttempt();
    if (attempt?.token !== token) return 0;
    if (await attempt.renewNow()) return 1;
    attempt.wasRefusedLock = true;
    return 0;
  }

  /** @internal Updates the fields after the broker has stored an attempt's result or error. */
  [internal.recordOutcome]({ error, settlement }: Attempt, state: api.JobState): void {
    this.attemptsMade++;
    if (isFinished({ state })) this.finishedOn = Date.now();
    if (!error) return;
    this.failedReason = error.message;
    if (error.stack) this.stacktrace.push(error.stack);
    if (settlement?.retryAfterMs) this.delay = settlement.retryAfterMs;
  }

  protected get [internal.connection](): Connection {
    return this.#owner[internal.connection];
  }

  protected get [internal.owner](): JobOwner {
    return this.#owner;
  }

  /** The ID that the broker assigned, which differs from `id` if the job has a custom ID. */
  protected get [internal.brokerId](): string {
    return this.#brokerId;
  }

  protected get [internal.keepsOutcomeForParent](): boolean {
    return false;
  }

  protected get [internal.keepsEveryProgress](): boolean {
    return false;
  }

  protected get [internal.keepLogLines](): number | undefined {
    return undefined;
  }

  protected get [internal.reporter](): Reporter {
    this.#reporter ??= new Reporter(
      this[internal.connection],
      this[internal.brokerId],
      this.#attempt,
      this[internal.keepLogLines],
    );
    if (this.#attempt) this.#attempt.reporter = this.#reporter;
    return this.#reporter;
  }

  protected [internal.read](view?: api.JobView): Promise<api.Job | undefined> {
    return readJob(this[internal.connection], this[internal.brokerId], view);
  }

  protected [internal.children](
    omitValues = false,
    states?: api.JobState[],
  ): Promise<api.ChildValue[]> {
    return readChildren(this[internal.connection], this[internal.brokerId], omitValues, states);
  }

  protected [internal.childKey](child: api.ChildValue): string {
    return child.key;
  }

  /** Runs a finished job again. The request is not resent, because that could run the job twice. */
  protected async [internal.requeue](request: Init<api.RetryJobRequest>): Promise<void> {
    const response = await this[internal.connection].callOnce("RetryJob", {
      ...request,
      jobId: this[internal.brokerId],
    });
    warnAboutRetry(`job ${this.id}`, response);
    if (request.resetAttempts) this.attemptsMade = 0;
  }

  /** Returns the attempt that this process holds. BullMQ accepts the token "0" for any attempt. */
  protected [internal.lock](token: string | undefined): Attempt {
    const attempt = this.#lockedAttempt();
    if (attempt && (!token || token === "0" || token === attempt.token)) return attempt;
    const message = attempt
      ? `Lock mismatch for job ${this.id}. Pass the token that the job was claimed with.`
      : `Missing lock for job ${this.id}. Only the process that is running a job can move it.`;
    throw new AnvilError({ code: status.FAILED_PRECONDITION, reason: "LEASE_LOST", message });
  }

  #durable(method: string) {
    // A branch that outlives a suspension still has its run, which starts nothing more.
    if (this.#durableParts) return this.#durableParts;
    if (!this.#attempt?.endRun)
      throw new TypeError(`job.${method} is available only inside a worker's processor`);
    const run = new Run(this[internal.connection], this.#attempt, (text) =>
      this[internal.reporter].log(text, "warning").catch(() => {}),
    );
    this.#durableParts = {
      run,
      steps: new Steps(run),
      waits: new Waits(run),
      calls: new Calls(run),
    };
    return this.#durableParts;
  }

  #lockedAttempt(): Attempt | undefined {
    const attempt = this.#heldAttempt();
    if (!attempt && this.#attempt) this.#attempt.wasRefusedLock = true;
    return attempt;
  }

  #heldAttempt(): Attempt | undefined {
    return [this.#attempt, claimedAttempts.get(this[internal.brokerId])].find(
      (attempt) => attempt?.isHeld,
    );
  }

  /**
   * A failed child can still block its parent. A token that cannot read the job assumes that none
   * does.
   */
  async #isBlocked(): Promise<boolean> {
    return Boolean(
      (await this[internal.read](api.JobView.BASIC).catch(() => undefined))?.pendingChildren,
    );
  }
}

import { randomUUID } from "node:crypto";
import { EventEmitter } from "node:events";
import { hostname } from "node:os";
import { status } from "@grpc/grpc-js";
import { type Attempt, type Holder, toError } from "../attempts/attempt";
import { AsyncContext, Deferred, type Emitter, notify, notifyDisconnected } from "../common/async";
import { AnvilError, closedError, describeFailure } from "../common/errors";
import * as internal from "../common/internal";
import type { Untyped } from "../common/payloads";
import { traceRun } from "../common/telemetry";
import { performance } from "../common/timers";
import { boolean } from "../common/validation";
import * as api from "../generated/api";
import type { JobBase, JobFields } from "../jobs/base";
import { holdQueue } from "../producer/queue-limits";
import { Connection } from "../transport/connection";
import { callAs } from "../transport/restarts";
import { DEFAULT_TIMEOUT_MS, MAX_TIMEOUT_MS, readSettings } from "../transport/settings";
import { Claims } from "./claims";
import {
  checkConcurrency,
  toHolderSettings,
  toSessionOptions,
  type WorkerOptions,
} from "./options";
import { MAX_WAIT_MS, Prefetch } from "./prefetch";
import { Session } from "./session";

export type AnyProcessor<J> = (job: J, token: string, signal: AbortSignal) => unknown;

const HISTORY_TIMEOUT_MS = 1000;

/**
 * The ID starts with the host or pod name, because attempts keep only the ID after their worker has
 * gone.
 */
function newWorkerId(suffix: string): string {
  const host = hostname()
    .replace(/[^a-z\d.-]/gi, "")
    .slice(0, 100 - Buffer.byteLength(suffix))
    .replace(/^[.-]+|[.-]+$/g, "");
  return `${host || "worker"}-${randomUUID().slice(-12)}${suffix}`;
}

/** The job loop that the client's `Worker` shares with the one in the BullMQ layer. */
export abstract class WorkerBase<
  J extends JobBase<Untyped, Untyped, string, Untyped>,
  Events extends Record<keyof Events, Untyped[]>,
> extends EventEmitter<Events> {
  readonly id: string;
  /** @internal The worker's jobs share this connection. */
  readonly [internal.connection]: Connection;
  readonly #queue: string;
  readonly #options: WorkerOptions;
  readonly #processor: AnyProcessor<J> | undefined;
  readonly #session: Session;
  readonly #claims: Claims;
  readonly #prefetch: Prefetch;
  readonly #waiting: Attempt[] = [];
  readonly #ready = new Deferred();
  #concurrency: number;
  #busySlots = 0;
  #connected: Promise<void> | undefined;
  #idle: Deferred | undefined;
  #started = false;
  #paused = false;
  #drained = false;
  #closing = false;
  #forced = false;
  #canReadJobs = true;
  #closeDeadline: number | undefined;

  /** The options must have been checked. `queue` is the broker's name for the queue. */
  constructor(
    queue: string,
    processor: AnyProcessor<J> | undefined,
    options: WorkerOptions,
    idSuffix = "",
  ) {
    super();
    this.id = newWorkerId(idSuffix);
    this.#queue = queue;
    this.#options = options;
    this.#processor = processor;
    this.#concurrency = options.concurrency ?? 1;
    // A prefetched job would count toward the rate limit before it starts.
    this.#prefetch = new Prefetch(
      this.#concurrency,
      options.limiter ? 0 : (options.prefetch ?? undefined),
    );
    // A worker must keep trying to report its outcomes.
    this[internal.connection] = new Connection({
      ...readSettings(options.connection),
      failFast: false,
    });
    const holder: Holder = {
      ...toHolderSettings(options),
      connection: this[internal.connection],
      maxResultBytes: () => this.#session.maxFrameBytes,
      checksResults: () => this[internal.checksResults],
      toError: (thrown) => this[internal.toError](thrown),
      report: (report) => this.#session.reports.send(report),
      forget: (attempt) => {
        this.#session.held.delete(attempt.leaseToken);
        this.#claims.forget(attempt);
      },
      onError: (error) => notify(this, "error", error),
    };
    const sessionOptions = toSessionOptions(this.id, queue, options, processor !== undefined);
    this.#claims = new Claims(holder, sessionOptions);
    this.#session = new Session(this[internal.connection], holder, sessionOptions, {
      capacity: () =>
        this.#started && !this.#paused
          ? this.#concurrency + this.#prefetch.count - this.#busySlots - this.#waiting.length
          : 0,
      freeSlots: () => this.#concurrency - this.#busySlots - this.#waiting.length,
      onOpen: () => {
        this.#ready.resolve();
        notify(this, "ready");
      },
      onOutage: (error) => notifyDisconnected(this, error),
      onDeliveries: (attempts) => this.#onDeliveries(attempts),
      onSettled: (attempt, state) => this.#onSettled(attempt, state),
      onLeaseLost: ({ job, interruption }) =>
        job && this[internal.onInterrupted](job, interruption as AnvilError),
      onRenewed: (attempts) => this.#onRenewed(attempts),
      onNotices: (stalls, failures) => this.#onNotices(stalls, failures),
      onRoundTrip: (elapsedMs) => this.#prefetch.recordRoundTrip(elapsedMs),
      onDrainRequested: () => void this.close(),
      onActivity: () => this.#onActivity(),
    });
  }

  /** Maximum number of jobs that run at once. Lowering it does not interrupt any. */
  get concurrency(): number {
    return this.#concurrency;
  }

  set concurrency(concurrency: number) {
    checkConcurrency(concurrency, "concurrency");
    this.#concurrency = concurrency;
    this.#prefetch.concurrency = concurrency;
    this[internal.connection].context.run(() => this.#fillSlots());
    this.#session.updateCredit();
  }

  /** Connects if necessary, and resolves once the worker has connected. This does not start it. */
  waitUntilReady(): Promise<void> {
    this[internal.connect]().catch(() => {});
    return this.#ready.promise;
  }

  isRunning(): boolean {
    return this.#started && !this[internal.connection].closed;
  }

  isPaused(): boolean {
    return this.#paused;
  }

  /**
   * Stops taking jobs, and waits for the running ones unless `doNotWaitActive` is set. Other
   * workers are not affected.
   */
  async pause(doNotWaitActive = false): Promise<void> {
    if (this.#paused) return;
    this.#paused = true;
    this.#releaseWaiting(performance.now());
    this.#session.updateCredit();
    if (!doNotWaitActive && !this.#isIdle()) {
      this.#idle = new Deferred();
      await this.#idle.promise;
    }
    notify(this, "paused");
  }

  async resume(): Promise<void> {
    if (!this.#paused) return;
    this.#paused = false;
    this.#idle?.resolve();
    this.#session.updateCredit();
    notify(this, "resumed");
  }

  /** Keeps all of the queue's workers from starting jobs for this many milliseconds. */
  rateLimit(durationMs: number): Promise<void> {
    return holdQueue(this[internal.connection], this.#queue, durationMs);
  }

  /** Aborts the signal of a job that this worker is running, and returns whether it has the job. */
  cancelJob(jobId: string, reason?: string): boolean {
    const attempt = [...this.#session.held.values()].find(({ job }) => job?.id === jobId);
    attempt?.abort(reason);
    return attempt !== undefined;
  }

  /** Aborts the signals of all jobs that this worker is running. */
  cancelAllJobs(reason?: string): void {
    for (const attempt of this.#session.held.values()) if (attempt.job) attempt.abort(reason);
  }

  /**
   * Stops taking jobs, waits for the running ones and reports their outcomes.
   *
   * @param force Abort the running jobs and return them to the queue. This also speeds up an
   *   earlier call.
   */
  async close(force = false): Promise<void> {
    boolean(force, "force");
    if (!this.#closing) {
      this.#closing = true;
      notify(this, "closing", "closing queue");
    }
    this.#claims.close();
    this.#session.drain();
    this.#releaseWaiting(performance.now());
    if (force) {
      this.#forced = true;
      for (const attempt of this.#session.held.values()) {
        if (attempt.settlement) continue;
        if (this[internal.abandonsJobs]) this.#session.held.delete(attempt.leaseToken);
        else this.#release(attempt, "the worker was closed");
        attempt.interrupt("CLOSED", "the worker was closed");
      }
    }
    this.#disconnectIfDrained();
    // A fatal error is reported by `run` or by the error event.
    await this[internal.connect]().catch(() => {});
  }

  /** @internal Whether an outage delays the outcome of a job whose lease is still valid. */
  get [internal.hasDelayedOutcomes](): boolean {
    return this.#session.hasDelayedOutcomes;
  }

  protected abstract [internal.toJob](brokerId: string, fields: JobFields, attempt?: Attempt): J;

  /** Whether a result that JSON would change gets a warning. */
  protected get [internal.checksResults](): boolean {
    return true;
  }

  /** Whether a result that is not JSON fails only the attempt, instead of the whole job. */
  protected get [internal.retriesUnserializable](): boolean {
    return false;
  }

  /**
   * Whether a forced close leaves the running jobs to stall, instead of returning them to the
   * queue.
   */
  protected get [internal.abandonsJobs](): boolean {
    return false;
  }

  protected get [internal.readsSchedulers](): boolean {
    return false;
  }

  protected [internal.toError](thrown: unknown): Error {
    return toError(thrown);
  }

  protected [internal.onInterrupted](job: J, error: AnvilError): void {
    notify(this, "interrupted", job, error);
  }

  /** Opens the session if necessary, and resolves when it has closed. */
  protected [internal.connect](): Promise<void> {
    this.#connected ??= this[internal.connection].context.run(() => this.#runSession());
    return this.#connected;
  }

  /** Starts taking jobs, and resolves when the worker has closed. */
  protected async [internal.start](): Promise<void> {
    if (!this.#processor)
      throw new Error("No process function is defined. Pass a processor, or call getNextJob.");
    if (!this.#started) this[internal.connection].context = new AsyncContext();
    this.#started = true;
    this.#session.updateCredit();
    await this[internal.connect]();
  }

  protected async [internal.claim](
    token: string,
    block: boolean,
    waitMs: number,
  ): Promise<J | undefined> {
    // The session declares the worker's limiter.
    await this.waitUntilReady().catch((error) => this.#closing || Promise.reject(error));
    if (this.#paused || this.#closing) return undefined;
    const attempt = await this.#claims.next(token, block && this.#drained ? waitMs : 0);
    if (!attempt) {
      this.#onDrained();
      return undefined;
    }
    this.#drained = false;
    await this.#readHistory(attempt);
    return this.#activate(attempt);
  }

  async #runSession(): Promise<void> {
    try {
      await this.#session.run();
      this.#ready.reject(closedError());
    } catch (error) {
      this.#ready.reject(error);
      throw error;
    } finally {
      this[internal.connection].close();
      this.#idle?.resolve();
      notify(this, "closed");
    }
  }

  #onDeliveries(attempts: Attempt[]): void {
    this.#drained = false;
    this.#waiting.push(...attempts);
    this.#fillSlots();
  }

  #fillSlots(): void {
    // Read the clock once. A job that has a free slot must not be released because an earlier one
    // blocked the loop.
    const now = performance.now();
    while (this.#waiting.length && this.#busySlots < this.#concurrency)
      void this.#runSlot(this.#takeNext(now));
  }

  /**
   * Runs jobs until none is waiting. A slot stays busy until its processor returns, even if the
   * lease is lost.
   */
  async #runSlot(first: Attempt | undefined): Promise<void> {
    this.#busySlots++;
    let now = performance.now();
    for (
      let attempt = first;
      attempt;
      attempt = this.#busySlots > this.#concurrency ? undefined : this.#takeNext(now)
    ) {
      const startedAt = now;
      let result: unknown;
      let failure: { thrown: unknown } | undefined;
      try {
        if (attempt.delivery.attempt > 1 || attempt.delivery.scheduler)
          await this.#readHistory(attempt);
        if (this.#forced) break;
        result = await this[internal.connection].context.run(this.#process.bind(this, attempt));
        if (attempt.delivery.childCount && !attempt.settlement && !attempt.moved)
          await attempt.job[internal.checkChildren]?.(attempt);
        attempt.job.returnvalue = result;
      } catch (thrown) {
        failure = { thrown };
      }
      attempt.caller.hasReturned = true;
      attempt.endRun = undefined;
      // An outcome ends the lease, so progress and log lines go first.
      if (attempt.reporter?.pending) await attempt.reporter.pending;
      if (this.#forced) break;
      if (attempt.moved && (await attempt.moved)) this.#session.held.delete(attempt.leaseToken);
      else if (failure) {
        if (!(await attempt.recordThrown(failure.thrown)))
          this.#session.held.delete(attempt.leaseToken);
      } else if (!attempt.isSuspended) {
        attempt.complete(result);
        if (attempt.error instanceof TypeError && this[internal.retriesUnserializable])
          await attempt.recordThrown(attempt.error);
      }
      if (this.#forced && attempt.interruption) break;
      now = performance.now();
      this.#prefetch.recordRun(now - startedAt);
      this.#session.settle(attempt);
    }
    this.#busySlots--;
  }

  #process(attempt: Attempt): unknown {
    const processor = this.#processor as AnyProcessor<J>;
    const job = this.#activate(attempt);
    const signal = processor.length > 2 ? attempt.signal : undefined;
    const start = processor.bind(undefined, job, attempt.token, signal as AbortSignal);
    const run = () => callAs(attempt.caller, () => attempt.run(start));
    const { telemetry, name } = this.#options;
    if (!telemetry) return run();
    return traceRun(
      telemetry,
      attempt.job,
      { "bullmq.worker.id": this.id, "bullmq.worker.name": name },
      run,
    );
  }

  #activate(attempt: Attempt): J {
    const job = this[internal.toJob](attempt.jobId, attempt.delivery, attempt);
    attempt.job = job;
    notify(this, "active", job, "waiting");
    return job;
  }

  /**
   * Loads the errors of earlier attempts, and the scheduler. The job runs without them if they
   * cannot be read promptly.
   */
  async #readHistory(attempt: Attempt): Promise<void> {
    if (!this.#canReadJobs) return;
    try {
      const deadline = Date.now() + HISTORY_TIMEOUT_MS;
      const name = this[internal.readsSchedulers] && attempt.delivery.scheduler;
      if (name)
        attempt.scheduler = (
          await this[internal.connection]
            .send("GetScheduler", { name }, deadline)
            .catch(() => undefined)
        )?.scheduler;
      if (attempt.delivery.attempt < 2) return;
      attempt.history =
        (await this[internal.connection].send("GetJob", { jobId: attempt.jobId }, deadline)).job ??
        undefined;
    } catch (error) {
      if (error instanceof AnvilError && error.code === status.PERMISSION_DENIED)
        this.#canReadJobs = false;
    }
  }

  #takeNext(now: number): Attempt | undefined {
    this.#releaseWaiting(now);
    return this.#waiting.shift();
  }

  /**
   * Releases jobs from the front of the buffer until it starts with one that should still run here.
   */
  #releaseWaiting(now: number): void {
    for (let attempt = this.#waiting[0]; attempt; attempt = this.#waiting[0]) {
      if (now - attempt.receivedAt > MAX_WAIT_MS) this.#prefetch.suspend();
      else if (!this.#closing && !this.#paused && !attempt.interruption) return;
      this.#waiting.shift();
      this.#release(attempt, "the worker could not start this job");
    }
  }

  #release(attempt: Attempt, reason: string): void {
    attempt.release(reason);
    this.#session.settle(attempt);
  }

  #onSettled(attempt: Attempt, state: api.JobState): void {
    const job: J | undefined = attempt.job;
    if (!job) return;
    if (state === api.JobState.CANCELLED)
      attempt.interrupt("CANCEL_REQUESTED", "the job was cancelled");
    if (
      state === api.JobState.CANCELLED ||
      attempt.settlement?.outcome === api.SettleOutcome.RELEASE
    ) {
      if (attempt.interruption) this[internal.onInterrupted](job, attempt.interruption);
      return;
    }
    if (attempt.isSuspended) return;
    job[internal.recordOutcome](attempt, state);
    if (attempt.error) notify(this, "failed", job, attempt.error, "active");
    else notify(this, "completed", job, job.returnvalue, "active");
  }

  #onRenewed(attempts: Attempt[]): void {
    const jobIds = attempts.flatMap(({ job }) => job?.id ?? []);
    if (jobIds.length) notify(this, "locksRenewed", { count: jobIds.length, jobIds });
  }

  #onNotices(stalls: api.Job[], failures: api.Job[]): void {
    const stalled = [
      ...stalls,
      ...failures.filter(({ finishReason }) => finishReason === api.FinishReason.STALLED),
    ];
    for (const id of new Set(stalled.map(({ jobId, customId }) => customId || jobId)))
      notify(this, "stalled", id, "active");
    for (const fields of failures) {
      const job = this[internal.toJob](fields.jobId, fields);
      const reason = api.FinishReason[fields.finishReason];
      const error = new AnvilError({
        code: status.ABORTED,
        reason,
        message: job.failedReason || describeFailure(fields),
      });
      notify(this, "failed", job, error, "active");
    }
  }

  #onActivity(): void {
    this.#releaseWaiting(performance.now());
    if (
      !this.#drained &&
      (this as Emitter).listenerCount("drained") &&
      this.#session.checkStarved()
    )
      this.#onDrained();
    if (this.#idle && this.#isIdle()) this.#idle.resolve();
    this.#disconnectIfDrained();
  }

  #onDrained(): void {
    if (this.#drained || this.#closing) return;
    this.#drained = true;
    notify(this, "drained");
  }

  #isIdle(): boolean {
    return this[internal.connection].closed || (!this.#busySlots && this.#session.idle);
  }

  /** Whether a slot holds up a shutdown. One that only waits for the broker has a time limit. */
  #hasBusySlots(): boolean {
    if (this.#session.isOpen) return this.#busySlots > 0;
    const held = [...this.#session.held.values()];
    const returned = held.filter(({ caller, settlement }) => caller.hasReturned && !settlement);
    return this.#busySlots > returned.length;
  }

  #disconnectIfDrained(): void {
    if (!this.#closing) return;
    if (!this.#forced && this.#hasBusySlots()) {
      this.#closeDeadline = undefined;
      return;
    }
    // The compatibility layers use the longest timeout by default, which must not hold up a
    // shutdown.
    const { timeout, hasOwnTimeout } = this[internal.connection].settings;
    // If the worker left now, its finished jobs would wait for the whole period and then run again.
    if (!this.#forced && this.#session.isInRestartGrace) this.#closeDeadline = undefined;
    this.#closeDeadline ??=
      Date.now() + (timeout === MAX_TIMEOUT_MS ? DEFAULT_TIMEOUT_MS : timeout);
    if (!this.#session.idle) {
      if (Date.now() < this.#closeDeadline) return;
      if (!this.#forced && !hasOwnTimeout && this.#session.hasDelayedOutcomes) return;
    }
    this[internal.connection].close();
  }
}

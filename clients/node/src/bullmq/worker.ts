import type { Attempt } from "../attempts/attempt";
import type { AnvilError } from "../common/errors";
import * as internal from "../common/internal";
import type { Untyped } from "../common/payloads";
import { boolean, check, duration, ignored } from "../common/validation";
import type { JobFields, JobProgress } from "../jobs/base";
import { withLongTimeout } from "../transport/settings";
import { type AnyProcessor, WorkerBase } from "../worker/base";
import { type WorkerOptions as ClientOptions, WORKER_FIELDS } from "../worker/options";
import {
  BASE_FIELDS,
  checkSettings,
  type EventsOf,
  emitSafely,
  type QueueBaseOptions,
  QueueName,
  toConnection,
} from "./client";
import { RATE_LIMIT_ERROR, RateLimitError, UnrecoverableError, wrapThrown } from "./errors";
import { openShape, toCount, toNumber } from "./input";
import { Job, WORKER_NAME_SEPARATOR } from "./job";
import { type KeepJobs, toRetention } from "./job-options";
import { defineRedisMembers } from "./redis";
import { Sandbox, type SandboxedOptions } from "./sandbox";
import { countRuns } from "./schedulers";

export type Processor<
  Data = Untyped,
  Result = Untyped,
  Name extends string = string,
  Progress extends JobProgress = JobProgress,
> = (
  job: Job<Data, Result, Name, Progress>,
  token?: string,
  signal?: AbortSignal,
) => Promise<Result> | Result;

export type BackoffStrategy = (
  attemptsMade: number,
  type?: string,
  error?: Error,
  job?: Job,
) => Promise<number> | number;

export interface WorkerOptions
  extends QueueBaseOptions,
    SandboxedOptions,
    Omit<ClientOptions, "connection" | "removeOnComplete" | "removeOnFail" | "settings"> {
  removeOnComplete?: KeepJobs;
  removeOnFail?: KeepJobs;
  settings?: { backoffStrategy?: BackoffStrategy };
  /** How long `getNextJob` waits for a job, in seconds. Defaults to 5. */
  drainDelay?: number;
  /** The remaining options have no effect, because the broker does this work. */
  metrics?: { maxDataPoints?: number };
  stalledInterval?: number;
  skipStalledCheck?: boolean;
  lockRenewTime?: number;
  runRetryDelay?: number;
  maximumRateLimitDelay?: number;
}

export interface WorkerListener<
  Data = Untyped,
  Result = Untyped,
  Name extends string = string,
  Progress extends JobProgress = JobProgress,
> {
  active: (job: Job<Data, Result, Name, Progress>, prev: string) => void;
  closed: () => void;
  closing: (message: string) => void;
  completed: (job: Job<Data, Result, Name, Progress>, result: Result, prev: string) => void;
  drained: () => void;
  error: (error: Error) => void;
  failed: (job: Job<Data, Result, Name, Progress> | undefined, error: Error, prev: string) => void;
  /**
   * The job was cancelled, timed out or lost its lease, so the processor's outcome does not count.
   */
  interrupted: (job: Job<Data, Result, Name, Progress>, error: AnvilError) => void;
  lockRenewalFailed: (jobIds: string[]) => void;
  locksRenewed: (renewal: { count: number; jobIds: string[] }) => void;
  paused: () => void;
  progress: (job: Job<Data, Result, Name, Progress>, progress: Progress) => void;
  ready: () => void;
  resumed: () => void;
  stalled: (jobId: string, prev: string) => void;
}

const DEFAULTS = {
  concurrency: 1,
  lockDuration: 30_000,
  maxStalledCount: 1,
  autorun: true,
  drainDelay: 5,
  stalledInterval: 30_000,
};
const MIN_LEASE_MS = 1000;
const MAX_LEASE_MS = 3_600_000;
const MAX_STALLS = 100;
const MAX_CONCURRENCY = 10_000;
const MAX_STORED_NAME_BYTES = 64;
const MAX_CLAIM_WAIT_MS = 60_000;

const positive = check("greater than 0", (value) => typeof value === "number" && value > 0);
const checkOptions = openShape({
  ...BASE_FIELDS,
  ...WORKER_FIELDS,
  ...ignored(
    "prefix",
    "removeOnComplete",
    "removeOnFail",
    "workerForkOptions",
    "workerThreadsOptions",
  ),
  ...ignored(
    "metrics",
    "skipStalledCheck",
    "lockRenewTime",
    "runRetryDelay",
    "maximumRateLimitDelay",
  ),
  // Applications often give one object to both a queue and its worker.
  ...ignored("defaultJobOptions", "streams", "skipMetasUpdate"),
  lockDuration: duration,
  maxStalledCount: check(
    "greater or equal than 0",
    (value) => typeof value === "number" && value >= 0,
  ),
  useWorkerThreads: boolean,
  drainDelay: positive,
  stalledInterval: positive,
  settings: checkSettings,
});

/** Converts numeric strings, and uses the nearest allowed value for each count. */
function normalize(options: WorkerOptions): WorkerOptions {
  const { concurrency, limiter, lockDuration, maxStalledCount, stalledInterval, drainDelay } =
    options;
  const converted = {
    concurrency:
      Number(concurrency) >= 1
        ? toCount(Math.floor(Number(concurrency)), 1, MAX_CONCURRENCY)
        : concurrency,
    limiter: limiter
      ? {
          ...limiter,
          max: toCount(limiter.max, 0),
          duration: toCount(limiter.duration, 0, Infinity),
        }
      : undefined,
    lockDuration: toNumber(lockDuration),
    maxStalledCount: toNumber(maxStalledCount),
    stalledInterval: toNumber(stalledInterval),
    drainDelay: toNumber(drainDelay),
  };
  const entries = Object.entries({ ...options, ...converted });
  return Object.fromEntries(entries.filter(([, value]) => value !== undefined));
}

function toClientOptions(options: WorkerOptions): ClientOptions {
  return {
    ...options,
    connection: withLongTimeout(toConnection(options.connection)),
    prefetch: options.prefetch ?? 0,
    // Leases are renewed automatically, so the nearest duration that the broker allows serves the
    // same purpose.
    lockDuration: Math.ceil(
      Math.min(Math.max(options.lockDuration ?? DEFAULTS.lockDuration, MIN_LEASE_MS), MAX_LEASE_MS),
    ),
    maxStalledCount: Math.floor(
      Math.min(options.maxStalledCount ?? DEFAULTS.maxStalledCount, MAX_STALLS),
    ),
    removeOnComplete: toRetention(options.removeOnComplete ?? false, "options.removeOnComplete"),
    removeOnFail: toRetention(options.removeOnFail ?? false, "options.removeOnFail"),
  };
}

/** Fails a job that has started too often without running it. */
function limitStarts(processor: AnyProcessor<Job>, maxStarts: number): AnyProcessor<Job> {
  return (job, token, signal) => {
    if (job.attemptsStarted > maxStarts)
      throw new UnrecoverableError("job started more than allowable limit");
    return processor(job, token, signal);
  };
}

export class Worker<
  Data = Untyped,
  Result = Untyped,
  Name extends string = string,
  _Backend = unknown,
  Progress extends JobProgress = JobProgress,
> extends WorkerBase<
  Job<Data, Result, Name, Progress>,
  EventsOf<WorkerListener<Data, Result, Name, Progress>>
> {
  readonly name: string;
  readonly qualifiedName: string;
  /** @internal */
  readonly [internal.queueName]: QueueName;
  closing: Promise<void> | undefined;
  readonly #options: WorkerOptions;
  readonly #sandbox: Sandbox | undefined;
  readonly #hasProcessor: boolean;
  #pauseWaits = false;

  static RateLimitError(): Error {
    return new RateLimitError();
  }

  /**
   * @param processor A function, or the path of a module to run in separate processes. Omit it to
   *   use `getNextJob`.
   */
  constructor(
    name: string,
    processor?: Processor<Data, Result, Name, Progress> | string | URL | null,
    givenOptions: WorkerOptions = {},
  ) {
    const options = normalize(givenOptions);
    checkOptions(options, "options");
    if (!options.connection && !process.env.ANVILMQ_URL)
      throw new TypeError("Worker requires a connection");
    const queueName = new QueueName(name, options.prefix);
    const sandbox =
      processor && typeof processor !== "function" ? new Sandbox(processor, options) : undefined;
    const run = (sandbox?.run ?? (processor || undefined)) as AnyProcessor<Untyped> | undefined;
    const { maxStartedAttempts, name: workerName = "" } = options;
    const limited = run && maxStartedAttempts ? limitStarts(run, maxStartedAttempts) : run;
    const isNameStored =
      /^\P{Cc}+$/u.test(workerName ?? "") && Buffer.byteLength(workerName) <= MAX_STORED_NAME_BYTES;
    const idSuffix = isNameStored ? WORKER_NAME_SEPARATOR + workerName : "";
    super(queueName.brokerName, limited, toClientOptions(options), idSuffix);
    this.name = name;
    this.qualifiedName = queueName.qualifiedName;
    this[internal.queueName] = queueName;
    this.#options = { ...DEFAULTS, ...options };
    this.#sandbox = sandbox;
    this.#hasProcessor = run !== undefined;
    (this as NodeJS.EventEmitter).on("disconnected", (error) => this.emit("error", error));
    if (run && options.autorun !== false) this.run().catch((error) => this.emit("error", error));
    else this[internal.connect]().catch((error) => this.emit("error", error));
  }

  get opts(): WorkerOptions {
    return this.#options;
  }

  override emit(event: Untyped, ...args: Untyped[]): boolean {
    return emitSafely(this, event, args);
  }

  override isRunning(): boolean {
    return super.isRunning() && !(this.isPaused() && this.#pauseWaits);
  }

  /** As in BullMQ, the worker still counts as running if this does not wait for its jobs. */
  override pause(doNotWaitActive = false): Promise<void> {
    if (!this.isPaused()) this.#pauseWaits = !doNotWaitActive;
    return super.pause(doNotWaitActive);
  }

  /** Starts the worker, and resolves when it has closed. */
  async run(): Promise<void> {
    if (this.isRunning()) throw new Error("Worker is already running.");
    await this[internal.start]();
  }

  /**
   * Takes one job, which the caller then finishes with one of its `moveTo` methods before the lease
   * expires.
   */
  getNextJob(token: string, { block = true } = {}): Promise<Job<Data, Result, Name, Progress>> {
    const waitMs = Math.ceil(
      Math.min((this.opts.drainDelay ?? DEFAULTS.drainDelay) * 1000, MAX_CLAIM_WAIT_MS),
    );
    // BullMQ's type omits the undefined that is returned when there is no job.
    return this[internal.claim](token, block, waitMs) as Promise<Job<Data, Result, Name, Progress>>;
  }

  /** Also starts a worker that is not running. */
  override async resume(): Promise<void> {
    if (this.#hasProcessor && !super.isRunning() && !this.closing)
      this.run().catch((error) => this.emit("error", error));
    await super.resume();
  }

  /** Has no effect, because the broker detects stalled jobs. */
  async startStalledCheckTimer(): Promise<void> {}

  /**
   * @param force Do not wait for the running jobs. Their signals abort, and they run again when
   *   their leases expire.
   */
  override close(force = false): Promise<void> {
    const closed = super.close(force).then(() => this.#sandbox?.close());
    this.closing ??= closed;
    return closed;
  }

  disconnect(): Promise<void> {
    return this.close(true);
  }

  protected override get [internal.abandonsJobs](): boolean {
    return true;
  }

  protected override get [internal.checksResults](): boolean {
    return false;
  }

  protected override get [internal.retriesUnserializable](): boolean {
    return true;
  }

  protected override get [internal.readsSchedulers](): boolean {
    return true;
  }

  protected override [internal.toError](thrown: unknown): Error {
    const error = wrapThrown(thrown);
    // BullMQ recognizes a rate limit by this message alone, so programs also throw it without the class.
    return error.message === RATE_LIMIT_ERROR ? new RateLimitError() : error;
  }

  protected override [internal.onInterrupted](
    job: Job<Data, Result, Name, Progress>,
    error: AnvilError,
  ): void {
    super[internal.onInterrupted](job, error);
    if (error.reason !== "LEASE_LOST" && error.reason !== "REMOVED") return;
    this.emit("lockRenewalFailed", [job.id]);
    this.emit("error", new Error(`could not renew lock for job ${job.id}`, { cause: error }));
  }

  protected [internal.toJob](
    brokerId: string,
    fields: JobFields,
    attempt?: Attempt,
  ): Job<Data, Result, Name, Progress> {
    const job = Job[internal.load](this as Untyped, brokerId, fields, attempt);
    // The broker does not number the runs, so only the number of the latest one is known.
    if (job.opts.repeat && attempt?.scheduler?.lastJobId === brokerId)
      job.opts.repeat.count = countRuns(attempt.scheduler);
    return job;
  }
}

defineRedisMembers(Worker.prototype);

import { status } from "@grpc/grpc-js";
import { type Attempt, claimedAttempts } from "../attempts/attempt";
import { AnvilError, describeFailure, hasReason, ignoreNotFound } from "../common/errors";
import * as internal from "../common/internal";
import { decodeLeniently, type Untyped } from "../common/payloads";
import { countOutcome, type Telemetry } from "../common/telemetry";
import { sleep } from "../common/timers";
import { boolean, integer, shape } from "../common/validation";
import * as api from "../generated/api";
import {
  checkFinishedState,
  type FinishedState,
  JobBase,
  type JobFields,
  type JobOwner,
  type JobProgress,
  type RetryOptions,
} from "../jobs/base";
import { STATES, toStateName } from "../jobs/job";
import { MAX_STORED_LINES } from "../jobs/reporter";
import { retryDespiteDuplicate, retryDespiteOrder } from "../jobs/retries";
import type { BackoffOptions } from "../producer/job-options";
import { isFinished } from "../queries/lookup";
import { checkJob } from "../queries/wait";
import { QueueName } from "./client";
import {
  checkRequiredChildren,
  childKey,
  countDependencies,
  type Dependencies,
  type DependenciesOpts,
  type DependencyType,
  readDependencies,
  readFailures,
  readPages,
} from "./dependencies";
import { toFailedReason } from "./errors";
import { type JobsOptions, readName, readOptions } from "./job-options";
import type { QueueEvents } from "./queue-events";

export type JobState =
  FinishedState | "active" | "delayed" | "prioritized" | "waiting" | "waiting-children";

export interface ParentKeys {
  id?: string;
  queueKey: string;
  fpof?: boolean;
  rdof?: boolean;
  idof?: boolean;
  cpof?: boolean;
}

export interface JobJson {
  id: string;
  name: string;
  data: string;
  opts: JobsOptions;
  progress: JobProgress;
  attemptsMade: number;
  attemptsStarted: number;
  stalledCounter: number;
  timestamp: number;
  delay?: number;
  priority?: number;
  processedOn?: number;
  finishedOn?: number;
  failedReason: string;
  stacktrace?: string;
  returnvalue: string;
  parent?: ParentKeys;
  parentKey?: string;
  repeatJobKey?: string;
  deduplicationId?: string;
}

/** The queue, worker or flow producer that created a job object. */
export interface JobQueue extends JobOwner {
  readonly [internal.queueName]?: QueueName;
  readonly opts?: { name?: string; telemetry?: Telemetry };
  /** Takes another job for a caller that has finished one. Only workers have this. */
  getNextJob?(token: string, options: { block: boolean }): Promise<Job | undefined>;
}

/** The methods of a `Queue` that the static methods of `Job` call. */
export interface JobStore {
  getJob(id: string): Promise<Job | undefined>;
  addJobLog(id: string, line: string, keepLogs?: number): Promise<number>;
  /** @internal */
  [internal.store](name: string, data: unknown, options: JobsOptions): Promise<Job>;
  /** @internal */
  [internal.storeBulk](jobs: { name: string; data: unknown; opts?: JobsOptions }[]): Promise<Job[]>;
}

/** What the broker reported about a job. */
interface Stored {
  brokerId: string;
  fields: JobFields;
  attempt?: Attempt;
}

/**
 * Separates a worker's name from the rest of its ID, which is all that the broker stores with a
 * job.
 */
export const WORKER_NAME_SEPARATOR = ":w:";
/** How long an event can take to arrive after its job has been removed. */
const EVENT_GRACE_MS = 1000;
const checkRetry = shape<RetryOptions>(
  { resetAttemptsMade: boolean, restart: boolean, force: boolean },
  {
    hints: { resetAttemptsStarted: "The number of starts cannot be reset. Use resetAttemptsMade" },
  },
);

/** Cancelled jobs count as failed, and waiting jobs with a priority as prioritized. */
export function toJobState(
  job: Pick<api.Job, "state" | "priority"> | undefined,
): JobState | "unknown" {
  const state = toStateName(job?.state) ?? "unknown";
  if (state === "waiting" && job?.priority) return "prioritized";
  return state === "cancelled" ? "failed" : state;
}

export class Job<
  Data = Untyped,
  Result = Untyped,
  Name extends string = string,
  Progress extends JobProgress = JobProgress,
> extends JobBase<Data, Result, Name, Progress> {
  opts: JobsOptions;
  readonly queueQualifiedName: string;
  parent: ParentKeys | undefined;
  parentKey: string | undefined;
  /** The ID of the scheduler that created the job. */
  repeatJobKey: string | undefined;
  /** The name of the worker that started the job most recently. */
  processedBy: string | undefined;
  readonly #queue: QueueName;
  #isDiscarded = false;

  /** Creates an object without storing a job. Use `queue.add` or `Job.create` to store one. */
  constructor(
    queue: JobQueue,
    name: Name,
    data: Data,
    options: JobsOptions = {},
    id?: string,
    stored?: Stored,
  ) {
    const {
      brokerId = id ?? "",
      fields = { name, queue: queue[internal.queueName]?.brokerName },
      attempt,
    } = stored ?? {};
    super(queue, brokerId, fields, attempt);
    const own = queue[internal.queueName];
    this.#queue =
      own && own.brokerName === fields.queue ? own : QueueName.parse(fields.queue as string);
    this.queueQualifiedName = this.#queue.qualifiedName;
    const { repeatJobKey, backoff, ...others } = options;
    this.opts = { attempts: 0, ...others };
    if (backoff !== undefined)
      this.opts.backoff = typeof backoff === "number" ? { type: "fixed", delay: backoff } : backoff;
    // A scheduled job's options can be passed to `add`, which must not create a schedule from them.
    if (stored && "repeat" in others)
      Object.defineProperty(this.opts, "repeat", { enumerable: false });
    this.repeatJobKey = repeatJobKey ?? (fields.scheduler || undefined);
    this.timestamp = options.timestamp || this.timestamp;
    this.name = name;
    this.processedBy = attempt
      ? queue.opts?.name
      : fields.workerId?.split(WORKER_NAME_SEPARATOR)[1];
    // A delivery does not include the ID.
    this.deduplicationId ??= options.deduplication?.id;
    if (fields.tickAtMs) {
      this.opts.prevMillis = fields.tickAtMs;
      // Like `repeat`, these describe this run and must not pass to a job that is added with its
      // options.
      for (const [name, value] of Object.entries({
        jobId: this.id,
        timestamp: fields.tickAtMs,
        delay: 0,
      })) {
        Object.defineProperty(this.opts, name, { value, writable: true, configurable: true });
      }
    }
    if (options.parent) this.#setParent(options.parent, options);
    if (fields.state || attempt) {
      if (fields.state !== api.JobState.DELAYED) this.delay = 0;
      else if (fields.startedAtMs)
        this.delay = (fields.dueAtMs ?? 0) - (fields.attempts?.at(-1)?.endedAtMs ?? 0);
      else if (!fields.revision) this.delay = options.delay ?? this.delay;
    } else {
      this.data = data;
      this.delay = options.delay ?? 0;
      this.priority = options.priority ?? 0;
    }
    // In BullMQ, a worker fails such a job in an attempt of its own.
    if (
      fields.finishReason === api.FinishReason.STALLED ||
      fields.finishReason === api.FinishReason.CHILD_FAILED
    ) {
      this.attemptsMade++;
      this.attemptsStarted++;
    }
    const history = attempt?.history ?? fields;
    if (history.state === STATES.completed) {
      // A release has a reason too, but it is not a failure.
      const attempts = history.attempts?.filter(
        ({ outcome }) => outcome !== api.AttemptOutcome.RELEASED,
      );
      this.failedReason = describeFailure({ attempts });
    }
    // A manual retry clears the traces of the earlier run.
    const startsSinceRetry = (history.starts ?? 0) - (history.startsBeforeRetry ?? 0);
    if (history.startsBeforeRetry && !startsSinceRetry) this.processedOn = undefined;
    const ownStarts = history.state === STATES.active || history.state === STATES.completed ? 1 : 0;
    if (
      history.startsBeforeRetry &&
      startsSinceRetry <= ownStarts &&
      !(history.finishReason && !ownStarts)
    ) {
      this.failedReason = "";
    }
    this.failedReason =
      toFailedReason(fields.finishReason, this.failedReason) || (undefined as Untyped);
    this.#limitStacktrace();
  }

  /** Adds a job without the queue's default options. */
  static create<T = Untyped, R = Untyped, N extends string = string>(
    queue: JobStore,
    name: N,
    data: T,
    options: JobsOptions = {},
  ): Promise<Job<T, R, N>> {
    return queue[internal.store](name, data, options) as Promise<Job<T, R, N>>;
  }

  static createBulk<T = Untyped, R = Untyped, N extends string = string>(
    queue: JobStore,
    jobs: { name: N; data: T; opts?: JobsOptions }[],
  ): Promise<Job<T, R, N>[]> {
    return queue[internal.storeBulk](jobs) as Promise<Job<T, R, N>[]>;
  }

  static async fromId<T = Untyped, R = Untyped, N extends string = string>(
    queue: JobStore,
    id: string,
  ): Promise<Job<T, R, N> | undefined> {
    return queue.getJob(id) as Promise<Job<T, R, N> | undefined>;
  }

  /**
   * Returns the job that `moveToCompleted` or `moveToFailed` took next. Other JSON gives an object
   * that is not stored.
   */
  static fromJSON<T = Untyped, R = Untyped, N extends string = string>(
    queue: JobQueue,
    json: JobJson,
    id = json.id,
  ): Job<T, R, N> {
    const attempts = [...claimedAttempts.values()].filter(
      ({ delivery }) => delivery.queue === queue[internal.queueName]?.brokerName,
    );
    const claimed = attempts.find(({ job }) => job?.id === id)?.job;
    if (claimed) return claimed;
    const { data, returnvalue, failedReason, stacktrace, opts, ...fields } = json;
    const decoded = Object.entries({ returnvalue, failedReason, stacktrace }).flatMap(
      ([name, text]) => (text ? [[name, JSON.parse(text)]] : []),
    );
    return Object.assign(
      new Job(queue, json.name, JSON.parse(data || "{}"), opts, id),
      fields,
      Object.fromEntries(decoded),
    );
  }

  static addJobLog(queue: JobStore, id: string, line: string, keepLogs?: number): Promise<number> {
    return queue.addJobLog(id, line, keepLogs);
  }

  /** @internal */
  static [internal.load](
    queue: JobQueue,
    brokerId: string,
    fields: JobFields,
    attempt?: Attempt,
  ): Job<Untyped, Untyped, Untyped, Untyped> {
    const data =
      fields.state || attempt ? undefined : decodeLeniently(fields.data, fields.contentType);
    return new Job(queue, readName(fields), data, readOptions(fields), undefined, {
      brokerId,
      fields,
      attempt,
    });
  }

  get queueName(): string {
    return this.#queue.name;
  }

  get prefix(): string {
    return this.#queue.prefix;
  }

  /** BullMQ 5's other name for `deduplicationId`. */
  get debounceId(): string | undefined {
    return this.deduplicationId;
  }

  /** @internal */
  get [internal.isDiscarded](): boolean {
    return this.#isDiscarded;
  }

  /** Keeps the job from being retried if the current attempt fails, as in BullMQ 5. */
  discard(): void {
    this.#isDiscarded = true;
  }

  async getState(): Promise<JobState | "unknown"> {
    return toJobState(await this[internal.read](api.JobView.BASIC));
  }

  /** Appends a line to the job's log, and returns the number of lines. */
  log(line: string): Promise<number> {
    return this[internal.reporter].log(line);
  }

  /** Deletes the job's log, except for its last `keepLogs` lines. */
  async clearLogs(keepLogs = 0): Promise<void> {
    integer(0)(keepLogs, "keepLogs");
    await this[internal.reporter].pending;
    const keepLines = Math.min(keepLogs, MAX_STORED_LINES);
    await this[internal.connection].call("AppendJobLogs", {
      jobId: this[internal.brokerId],
      withoutLease: true,
      keepLines,
    });
  }

  override async changeDelay(delay: number): Promise<void> {
    const job = await this[internal.read](api.JobView.BASIC);
    if (job?.state !== STATES.delayed && !this.#isDue(job)) {
      const message = `Job ${this.id} is not in the delayed state. changeDelay`;
      throw new AnvilError({ code: status.FAILED_PRECONDITION, reason: "JOB_STATE", message });
    }
    await super.changeDelay(delay);
  }

  override async promote(): Promise<void> {
    try {
      await super.promote();
    } catch (error) {
      if (
        !hasReason(error, "JOB_STATE") ||
        !this.#isDue(await this[internal.read](api.JobView.BASIC))
      )
        throw error;
      this.delay = 0;
    }
  }

  override async remove(options?: { removeChildren?: boolean }): Promise<void> {
    try {
      await super.remove(options);
    } catch (error) {
      if (hasReason(error, "JOB_ACTIVE"))
        error.message = `Job ${this.id} could not be removed because it is locked by another worker`;
      throw error;
    }
  }

  /**
   * Runs the job again if it is in this state. Its count of attempts continues unless it is reset.
   */
  async retry(state: FinishedState = "failed", options: RetryOptions = {}): Promise<void> {
    checkFinishedState(state, "state");
    checkRetry(options, "options");
    const { resetAttemptsMade: resetAttempts, restart, force } = options;
    const isCancelled =
      state === "failed" &&
      (await this[internal.read](api.JobView.BASIC))?.state === STATES.cancelled;
    const ifState = STATES[isCancelled ? "cancelled" : state];
    const request = {
      ifState,
      resetAttempts,
      restart,
      keepAttempts: !resetAttempts,
      lifo: this.opts.lifo,
      force,
    };
    const requeueInAnyOrder = () =>
      retryDespiteOrder((consent) => this[internal.requeue]({ ...request, ...consent }));
    const requeue = () =>
      requeueInAnyOrder().catch((error) => {
        // BullMQ retries a parent without the child that failed it.
        if (error.metadata?.needs_force !== "failed_child") throw error;
        return this[internal.requeue]({ ...request, force: true });
      });
    try {
      await retryDespiteDuplicate(
        this[internal.connection],
        this.#queue.brokerName,
        this.deduplicationId,
        requeue,
      );
    } catch (error) {
      if (hasReason(error, "JOB_STATE") && !error.metadata.needs_force)
        error.message = `Job ${this.id} is not in the ${state} state. reprocessJob`;
      throw error;
    }
    Object.assign(this, {
      failedReason: null,
      finishedOn: null,
      processedOn: null,
      returnvalue: null,
    });
  }

  /**
   * Completes the job. Unless `fetchNext` is false, it also takes the next one and returns its JSON
   * and its ID.
   */
  async moveToCompleted(result: Result, token: string, fetchNext = true): Promise<Untyped> {
    const attempt = this[internal.lock](token);
    const claimed: Job = attempt.job;
    if (attempt.delivery.childCount) await this[internal.checkChildren](attempt);
    await this[internal.complete](result, token);
    return fetchNext ? claimed.#fetchNext(token) : undefined;
  }

  /** @internal */
  [internal.checkChildren](attempt: Attempt): Promise<void> {
    return attempt.asCaller(() =>
      checkRequiredChildren(attempt.connection, attempt.jobId, String(this.id)),
    );
  }

  async moveToFailed(error: Error, token: string, fetchNext = false): Promise<Untyped> {
    const claimed: Job = this[internal.lock](token).job;
    await this[internal.fail](error, token);
    return fetchNext ? claimed.#fetchNext(token) : undefined;
  }

  /**
   * With `child`, the job is suspended only if that child is pending. It then waits for all of its
   * children.
   */
  override async moveToWaitingChildren(
    token?: string,
    { child }: { child?: { id: string; queue: string } } = {},
  ): Promise<boolean> {
    if (child && !(await this.#dependencies()).unprocessed.includes(`${child.queue}:${child.id}`))
      return false;
    return super.moveToWaitingChildren(token);
  }

  /**
   * Returns the children by status. With `options`, it returns one page of each status that they
   * name.
   */
  async getDependencies(
    options: DependenciesOpts = {},
  ): Promise<
    Partial<Dependencies> & Partial<Record<`next${Capitalize<DependencyType>}Cursor`, number>>
  > {
    const pages = await readPages(this[internal.connection], this[internal.brokerId], options);
    return Object.keys(pages).length ? pages : this.#dependencies(false);
  }

  async getDependenciesCount(
    options: Partial<Record<DependencyType, boolean>> = {},
  ): Promise<Partial<Record<DependencyType, number>>> {
    const all = Object.entries(
      await countDependencies(this[internal.connection], this[internal.brokerId]),
    );
    const selected = all.filter(([type]) => options[type as DependencyType]);
    return Object.fromEntries(selected.length ? selected : all);
  }

  async getIgnoredChildrenFailures(): Promise<Record<string, string>> {
    return (await readFailures(this[internal.connection], this[internal.brokerId])).ignored;
  }

  getFailedChildrenValues(): Promise<Record<string, string>> {
    return this.getIgnoredChildrenFailures();
  }

  /**
   * Deletes the children that have not finished, except for those that are running or have a
   * running descendant.
   */
  async removeUnprocessedChildren(): Promise<void> {
    for (const { jobId } of (await this[internal.children](true)).filter(
      (child) => !isFinished(child),
    )) {
      await this[internal.connection]
        .call("DeleteJob", { jobId, allowMissing: true })
        .catch((error) => {
          if (!hasReason(error, "JOB_ACTIVE")) throw error;
        });
    }
  }

  /**
   * Resolves to the job's result, or rejects with its error. `ttl` limits the wait, in
   * milliseconds.
   */
  waitUntilFinished(queueEvents: QueueEvents, ttl?: number): Promise<Result> {
    const events: NodeJS.EventEmitter = queueEvents;
    const listeners: Record<string, (event: Untyped) => void> = {};
    let timer: NodeJS.Timeout | undefined;
    return new Promise<Result>((resolve, reject) => {
      const check = async () => {
        await queueEvents.waitUntilReady();
        const job = await checkJob(this[internal.connection], this[internal.brokerId]).catch(
          ignoreNotFound,
        );
        if (job?.state === STATES.completed)
          resolve(decodeLeniently(job.result, job.resultContentType) as Result);
        else if (job && isFinished(job))
          reject(new Error(toFailedReason(job.finishReason, describeFailure(job))));
        else if (!job)
          await sleep(EVENT_GRACE_MS).then(() =>
            reject(new Error(`Missing key for job ${this.id}. isFinished`)),
          );
      };
      listeners[`completed:${this.id}`] = ({ returnvalue }) => resolve(returnvalue);
      listeners[`failed:${this.id}`] = ({ failedReason }) => reject(new Error(failedReason));
      listeners[`removed:${this.id}`] = listeners.gap = () => void check().catch(reject);
      for (const [name, listener] of Object.entries(listeners)) events.on(name, listener);
      const timeout = `Job wait ${this.name} timed out before finishing, no finish notification arrived after ${ttl}ms (id=${this.id})`;
      if (ttl) timer = setTimeout(() => reject(new Error(timeout)), ttl);
      check().catch(reject);
    }).finally(() => {
      clearTimeout(timer);
      for (const [name, listener] of Object.entries(listeners)) events.off(name, listener);
    });
  }

  toJSON() {
    return { ...(this as Job<Data, Result, Name, Progress>) };
  }

  /** Returns the job's fields, with its payload, result and errors as JSON text. */
  asJSON(): JobJson {
    const {
      token,
      queueQualifiedName,
      processedBy,
      data,
      returnvalue,
      failedReason,
      stacktrace,
      ...fields
    } = this.toJSON();
    const encoded = Object.entries({ data: data ?? {}, returnvalue, failedReason, stacktrace }).map(
      ([name, value]) => [name, JSON.stringify(value)],
    );
    return Object.fromEntries(
      [...Object.entries(fields), ...encoded].filter(([, value]) => value !== undefined),
    );
  }

  /** @internal */
  override [internal.recordOutcome](attempt: Attempt, state: api.JobState): void {
    super[internal.recordOutcome](attempt, state);
    const { type, delay = 0 } = (this.opts.backoff ?? {}) as BackoffOptions;
    // The broker applies any jitter, so this is the upper limit.
    if (state === STATES.delayed && type === "fixed") this.delay = delay;
    if (state === STATES.delayed && type === "exponential")
      this.delay = delay * 2 ** (this.attemptsMade - 1);
    this.#limitStacktrace();
    const meter = (this[internal.owner] as JobQueue).opts?.telemetry?.meter;
    if (meter)
      countOutcome(
        meter,
        this,
        state === STATES.waiting ? "retried" : toJobState({ state, priority: 0 }),
      );
  }

  protected override get [internal.keepsOutcomeForParent](): boolean {
    return true;
  }

  protected override get [internal.keepsEveryProgress](): boolean {
    return true;
  }

  protected override get [internal.keepLogLines](): number | undefined {
    return this.opts.keepLogs ? Math.min(this.opts.keepLogs, MAX_STORED_LINES) : undefined;
  }

  protected override async [internal.children](
    omitValues?: boolean,
    states?: api.JobState[],
  ): Promise<api.ChildValue[]> {
    return (await super[internal.children](omitValues, states).catch(ignoreNotFound)) ?? [];
  }

  protected override [internal.childKey](child: api.ChildValue): string {
    return childKey(child);
  }

  /**
   * Returns whether a job's delay has run out. In BullMQ, it then stays delayed until a worker is
   * free.
   */
  #isDue(job: api.Job | undefined): boolean {
    const delay = Number(this.opts.delay);
    // A promotion makes a job due earlier than its options say.
    return job?.state === STATES.waiting && delay > 0 && job.dueAtMs >= job.createdAtMs + delay;
  }

  async #dependencies(omitValues = true): Promise<Dependencies> {
    return readDependencies(this[internal.connection], await this[internal.children](omitValues));
  }

  async #fetchNext(token: string): Promise<Untyped[]> {
    const next = await (this[internal.owner] as JobQueue).getNextJob?.(token, { block: false });
    return next ? [next.asJSON(), next.id] : [];
  }

  #setParent({ id, queue }: { id: string; queue: string }, options: JobsOptions): void {
    this.parentKey = `${queue}:${id}`;
    this.parent = { id, queueKey: queue };
    if (options.failParentOnFailure) this.parent.fpof = true;
    if (options.removeDependencyOnFailure) this.parent.rdof = true;
    if (options.ignoreDependencyOnFailure) this.parent.idof = true;
    if (options.continueParentOnFailure) this.parent.cpof = true;
  }

  #limitStacktrace(): void {
    this.stacktrace.splice(0, this.stacktrace.length - (this.opts.stackTraceLimit ?? Infinity));
  }
}

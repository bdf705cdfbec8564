import { ignoreNotFound } from "../common/errors";
import * as internal from "../common/internal";
import { decodeLeniently, type Untyped } from "../common/payloads";
import {
  countAdded,
  jobAttributes,
  type ProducerTelemetry,
  recordCounts,
  traceAdd,
} from "../common/telemetry";
import { anything, array, boolean, ignored, shape, text } from "../common/validation";
import * as api from "../generated/api";
import type { JobFields, JobProgress } from "../jobs/base";
import { STATES } from "../jobs/job";
import { POLICIES, storeScheduler } from "../producer/schedulers";
import { ChildList, COMPLETED, FAILED, UNFINISHED } from "../queries/children";
import { countJobs } from "../queries/listing";
import { findScheduler } from "../queries/lookup";
import { QueueBase, type RetryJobsOptions } from "../queues/base";
import { resolveRange } from "../queues/ranges";
import type { SchedulerList } from "../queues/schedulers";
import {
  BASE_FIELDS,
  checkSettings,
  type EventsOf,
  emitSafely,
  escapeName,
  type QueueBaseOptions,
  QueueName,
  toProducerConnection,
} from "./client";
import { childKey } from "./dependencies";
import { openShape, toCount } from "./input";
import { Job, type JobJson, type JobState, toJobState } from "./job";
import { type JobType, readRange, toFilter, toTypes } from "./job-lists";
import type { RepeatOptions } from "./job-options";
import { type JobsOptions, readName, readOptions, toRequest, toSpec } from "./job-options";
import { NextRun, passesOverDate, removeDueRun, removeOutdatedRun } from "./next-runs";
import { toPrometheusText } from "./prometheus";
import { defineRedisMembers } from "./redis";
import { type RepeatableJob, toRepeatableJob, toRepeatKey, toRepeatSchedule } from "./repeatables";
import * as schedulers from "./schedulers";

export interface QueueOptions extends QueueBaseOptions, ProducerTelemetry<JobsOptions> {
  settings?: { repeatKeyHashAlgorithm?: string };
  defaultJobOptions?: JobsOptions;
  /** These two options have no effect. The broker has its own limit on stored events. */
  streams?: { events: { maxLen: number } };
  skipMetasUpdate?: boolean;
}

export interface QueueListener<J = Job> {
  cleaned: (jobIds: string[], type: string) => void;
  error: (error: Error) => void;
  paused: () => void;
  progress: (jobId: string, progress: JobProgress) => void;
  removed: (jobId: string) => void;
  resumed: () => void;
  waiting: (job: J) => void;
}

export interface QueueMeta {
  concurrency?: number;
  max?: number;
  duration?: number;
  paused?: boolean;
}

type DataOf<T> = 0 extends 1 & T ? T : T extends Job<infer Data, Untyped, Untyped> ? Data : T;
type ResultOf<T, Default> = 0 extends 1 & T
  ? Default
  : T extends Job<Untyped, infer Result, Untyped>
    ? Result
    : Default;
type NameOf<T, Default> = 0 extends 1 & T
  ? Default
  : T extends Job<Untyped, Untyped, infer Name>
    ? Name
    : Default;

const LATEST_TIME_MS = Date.UTC(9999, 0);
const NEXT_RUN_ID = /^repeat:(.+):\d+$/s;
const checkOptions = openShape({
  ...BASE_FIELDS,
  defaultJobOptions: anything,
  ...ignored("streams", "skipMetasUpdate"),
  settings: checkSettings,
});
const checkObliterate = shape({ force: boolean, count: anything });
const checkJob = shape({ name: anything, data: anything, opts: anything });

/** Positions often come from a query string. */
function toPosition(position: number | undefined): number | undefined {
  return toCount(position ?? undefined, -(2 ** 31));
}

export class Queue<
  DataOrJob = Untyped,
  DefaultResult = Untyped,
  DefaultName extends string = string,
  Data = DataOf<DataOrJob>,
  Result = ResultOf<DataOrJob, DefaultResult>,
  Name extends string = NameOf<DataOrJob, DefaultName> & string,
> extends QueueBase<Job<Data, Result, Name>, EventsOf<QueueListener<Job<Data, Result, Name>>>> {
  readonly name: string;
  readonly qualifiedName: string;
  /** @internal */
  readonly [internal.queueName]: QueueName;
  jobsOpts: JobsOptions;
  closing: Promise<void> | undefined;
  readonly #options: QueueOptions;
  readonly #backend = {};

  constructor(name: string, options: QueueOptions = {}) {
    checkOptions(options, "options");
    const queueName = new QueueName(name, options.prefix);
    super(queueName.brokerName, toProducerConnection(options.connection));
    this.name = name;
    this.qualifiedName = queueName.qualifiedName;
    this[internal.queueName] = queueName;
    this.jobsOpts = options.defaultJobOptions ?? {};
    this.#options = options;
  }

  get opts(): QueueOptions {
    return this.#options;
  }

  get defaultJobOptions(): JobsOptions {
    return { ...this.jobsOpts };
  }

  override emit(event: Untyped, ...args: Untyped[]): boolean {
    return emitSafely(this, event, args);
  }

  toKey(type: string): string {
    return `${this.qualifiedName}:${type}`;
  }

  /**
   * Returns an object without a Redis client, which tells Bull Board and NestJS that the store is
   * not Redis.
   */
  getBackend(): object {
    return this.#backend;
  }

  async add(name: Name, data: Data, ownOptions?: JobsOptions): Promise<Job<Data, Result, Name>> {
    const options = this.#withDefaults(ownOptions);
    const { repeat, jobId = repeat?.jobId } = options;
    if (repeat) {
      const key = toRepeatKey(name, repeat, jobId, this.opts.settings?.repeatKeyHashAlgorithm);
      return this.#upsert(key, toRepeatSchedule(repeat, jobId), name, data, options);
    }
    const operation = { queue: this.name, name: "add", destination: `${this.name}.${name}` };
    const job = await traceAdd(this.opts.telemetry, operation, async (propagate, span) => {
      const added = await this[internal.store](name, data, propagate(options), ownOptions ?? {});
      span?.setAttributes(jobAttributes(added));
      return added;
    });
    countAdded(this.opts, [job], (error) => this.emit("error", error));
    this.emit("waiting", job);
    return job;
  }

  async addBulk(
    jobs: { name: Name; data: Data; opts?: JobsOptions }[],
  ): Promise<Job<Data, Result, Name>[]> {
    array(jobs, "jobs");
    const attributes = { "bullmq.job.bulk.count": jobs.length };
    const operation = { queue: this.name, name: "addBulk", destination: this.name, attributes };
    const added = await traceAdd(this.opts.telemetry, operation, (propagate) =>
      this[internal.storeBulk](
        jobs.map((job) => ({
          ...job,
          own: job?.opts ?? {},
          opts: propagate(this.#withDefaults(job?.opts)),
        })),
      ),
    );
    countAdded(this.opts, added, (error) => this.emit("error", error));
    return added;
  }

  /** @internal Adds a job without the default options. */
  async [internal.store](
    name: Name,
    data: Data,
    options: JobsOptions,
    own = options,
  ): Promise<Job<Data, Result, Name>> {
    const request = toRequest(this[internal.queueName], name, data, options, own);
    const brokerId = await this[internal.addOne](request);
    const fields = "job" in request ? request.job : request;
    return new Job(this, readName(fields) as Name, data, readOptions(fields), undefined, {
      brokerId,
      fields,
    });
  }

  /** @internal */
  async [internal.storeBulk](
    jobs: { name: Name; data: Data; opts?: JobsOptions; own?: JobsOptions }[],
  ): Promise<Job<Data, Result, Name>[]> {
    const requests = jobs.map(({ name, data, opts = {}, own = opts }, index) =>
      toRequest(this[internal.queueName], name, data, opts ?? {}, own, `jobs[${index}].opts`),
    );
    const ids = await this[internal.addMany](requests);
    return requests.map((request, index) =>
      this[internal.toJob](ids[index] as string, "job" in request ? request.job : request),
    );
  }

  override async getJob(id: string): Promise<Job<Data, Result, Name> | undefined> {
    if (!id) return undefined;
    const job = await super.getJob(String(id));
    const schedulerId = job ? undefined : NEXT_RUN_ID.exec(id)?.[1];
    const scheduler = schedulerId && (await this.#findOwnScheduler(schedulerId));
    const next = scheduler ? new NextRun(this, scheduler) : undefined;
    return next?.id === id ? next : job;
  }

  async getJobState(id: string): Promise<JobState | "unknown"> {
    if (NEXT_RUN_ID.test(id)) return (await (await this.getJob(id))?.getState()) ?? "unknown";
    return toJobState(await this[internal.find](id, api.JobView.BASIC));
  }

  /**
   * Returns the same range of each type's jobs. Ascending order is the order in which they run or
   * finished.
   */
  getJobs(
    types?: JobType | JobType[],
    start = 0,
    end = -1,
    asc = false,
  ): Promise<Job<Data, Result, Name>[]> {
    return this.#list(types, start, end, asc, api.JobView.FULL);
  }

  async getRanges(types: JobType[], start = 0, end = 1, asc = false): Promise<string[]> {
    return (await this.#list(types, start, end, asc, api.JobView.BASIC)).map(({ id }) => id);
  }

  async getJobCounts(...requested: JobType[]): Promise<Record<string, number>> {
    const types = toTypes(requested);
    const countPrioritized = types
      .map(toFilter)
      .some((filter) => filter?.prioritized !== undefined);
    const [queue, nextRuns] = await Promise.all([
      this[internal.describe]({ countDueAsWaiting: true, countPrioritized }),
      types.includes("delayed") ? this.#nextRuns().count() : 0,
    ]);
    const {
      waiting = 0,
      cancelled = 0,
      failed = 0,
      waitingChildren = 0,
      ...others
    } = queue?.counts ?? {};
    const prioritized = Math.min(waiting, queue?.prioritizedCount ?? 0);
    const counts: Partial<Record<JobType, number>> = {
      ...others,
      delayed: (queue?.counts?.delayed ?? 0) + nextRuns,
      ...{ prioritized, waiting: waiting - prioritized, wait: waiting - prioritized },
      ...{ failed: failed + cancelled, "waiting-children": waitingChildren },
      repeat: types.includes("repeat") ? await this.getJobSchedulersCount() : 0,
    };
    const selected = Object.fromEntries(types.map((type) => [type, counts[type] ?? 0]));
    // BullMQ 5 also returns this count, which applications add to the waiting jobs. BullMQ 6 does
    // not list it.
    const hasPaused = types.includes("waiting") && !types.includes("paused");
    return hasPaused
      ? Object.defineProperty(selected, "paused", { value: 0, writable: true })
      : selected;
  }

  async getJobCountByTypes(...types: JobType[]): Promise<number> {
    return Object.values(await this.getJobCounts(...types)).reduce(
      (total, count) => total + count,
      0,
    );
  }

  /** Returns the counts, and also records them with the `telemetry` option's meter. */
  async recordJobCountsMetric(...types: JobType[]): Promise<Record<string, number>> {
    const counts = await this.getJobCounts(...types);
    recordCounts(this.opts.telemetry?.meter, this.name, counts);
    return counts;
  }

  /**
   * With a timestamp, this counts only the jobs that are due by then, for which the broker examines
   * all of them.
   */
  override async getDelayedCount(timestamp?: number): Promise<number> {
    if (timestamp === undefined) return super.getDelayedCount();
    const dueBeforeAtMs = Math.max(1, Math.min(Math.floor(timestamp) + 1, LATEST_TIME_MS));
    const filter = { queue: this.brokerName, states: [STATES.delayed], dueBeforeAtMs };
    const [jobs, nextRuns] = await Promise.all([
      countJobs(this[internal.connection], filter),
      this.#nextRuns(dueBeforeAtMs).count(),
    ]);
    return jobs + nextRuns;
  }

  /**
   * Counts the waiting jobs at each priority. For a priority above 0, the broker examines every
   * waiting job.
   */
  async getCountsPerPriority(priorities: number[]): Promise<Record<string, number>> {
    const { waiting = 0, prioritized } = await this.getJobCounts("waiting", "prioritized");
    const counts: Record<string, number> = {};
    for (const priority of new Set(priorities)) {
      const filter = { queue: this.brokerName, states: [STATES.waiting], priority };
      if (!priority || !prioritized) counts[priority] = priority ? 0 : waiting;
      else counts[priority] = await countJobs(this[internal.connection], filter);
    }
    return counts;
  }

  override async getJobLogs(id: string, start?: number, end?: number, asc?: boolean) {
    return (
      (await super
        .getJobLogs(id, toPosition(start), toPosition(end), asc)
        .catch(ignoreNotFound)) ?? {
        logs: [],
        count: 0,
      }
    );
  }

  /** Returns a range of a job's completed or pending children. */
  async getDependencies(
    parentId: string,
    type: "processed" | "pending",
    start: number,
    end: number,
  ): Promise<{ items: { id: string; v?: Untyped }[]; jobs: JobJson[]; total: number }> {
    const jobId = (await this[internal.find](parentId, api.JobView.BASIC))?.jobId;
    const children = new ChildList(
      this[internal.connection],
      jobId ?? "",
      type === "processed" ? COMPLETED : [...UNFINISHED, ...FAILED],
    );
    const total = jobId ? await children.count() : 0;
    const result = { items: [] as { id: string; v?: Untyped }[], jobs: [] as JobJson[], total };
    const [first, last] = resolveRange(start, end, total);
    for (const child of total ? await children.read(first, last - first + 1) : []) {
      const { job } = await this[internal.connection].call("GetJob", { jobId: child.jobId });
      result.items.push({
        id: childKey(child),
        ...(type === "processed" && { v: decodeLeniently(job?.result) }),
      });
      if (job) result.jobs.push(this[internal.toJob](job.jobId, job).asJSON());
    }
    return result;
  }

  /** As in BullMQ, `name` is the queue's name, and `rawname` ends with the worker's. */
  override async getWorkers(): Promise<Record<string, string>[]> {
    const workers = await super.getWorkers();
    return workers.map((worker) => ({
      ...worker,
      name: this.name,
      rawname: `${this.qualifiedName}:w:${worker.name}`,
    }));
  }

  async getMeta(): Promise<QueueMeta> {
    const {
      maxActive,
      rateLimit,
      paused = false,
    } = (await this[internal.describe]())?.config ?? {};
    return {
      ...(maxActive && { concurrency: maxActive }),
      ...(rateLimit?.max && { max: rateLimit.max, duration: rateLimit.windowMs }),
      paused,
    };
  }

  /**
   * Returns the milliseconds until a rate limit lets the next job start, or -2 if none is holding
   * jobs back.
   */
  override async getRateLimitTtl(maxJobs?: number): Promise<number> {
    return (await super.getRateLimitTtl()) || (maxJobs ? 0 : -2);
  }

  getDebounceJobId(id: string): Promise<string | null> {
    return this.getDeduplicationJobId(id);
  }

  removeDebounceKey(id: string): Promise<number> {
    return this.removeDeduplicationKey(id);
  }

  async exportPrometheusMetrics(labels: Record<string, string> = {}): Promise<string> {
    const [counts, queue] = await Promise.all([this.getJobCounts(), this[internal.describe]()]);
    return toPrometheusText(
      this.name,
      labels,
      counts,
      queue?.totals ?? { completed: 0, failed: 0 },
    );
  }

  /**
   * Allows at most `max` job starts in any period of `duration` milliseconds, across all workers.
   */
  setGlobalRateLimit(max: number, duration: number): Promise<void> {
    return this[internal.limitRate](max, duration, true);
  }

  async retryJobs(options: RetryJobsOptions = {}): Promise<void> {
    const timestamp = options.timestamp ?? Date.now();
    const { skipped, compensated } = await this[internal.retryAll](options, {
      keepAttempts: true,
      cancelled: true,
      includeOvertaken: true,
    });
    if (skipped === compensated.length) return;
    // The broker skips the jobs whose deduplication IDs are in use, and the parents that lack the
    // child that failed them, but `retry` does not.
    const state = options.state ?? "failed";
    for (const job of await this.getJobs(state)) {
      if ((job.finishedOn ?? 0) > timestamp || compensated.includes(job[internal.brokerId]))
        continue;
      const failedByChild = async () =>
        (await job[internal.read](api.JobView.BASIC))?.finishReason ===
        api.FinishReason.CHILD_FAILED;
      if (job.deduplicationId || (await failedByChild())) await job.retry(state);
    }
  }

  override async promoteJobs(options?: { count?: number }): Promise<void> {
    const nextRuns = await this.#nextRuns().read();
    await super.promoteJobs(options);
    for (const scheduler of nextRuns) await new NextRun(this, scheduler).promote();
  }

  /**
   * Removes the waiting jobs, and optionally the delayed ones, along with parents that have no
   * other children left.
   */
  async drain(delayed = false): Promise<void> {
    boolean(delayed, "delayed");
    await this[internal.drainJobs]({
      includeDelayed: delayed,
      includeStarted: true,
      removeParents: true,
    });
  }

  /**
   * Removes up to `limit` jobs that are older than `grace` milliseconds, and returns their IDs. 0
   * means no limit.
   */
  async clean(
    grace: number,
    limit: number,
    type: Exclude<JobType, "repeat"> = "completed",
  ): Promise<string[]> {
    // BullMQ does not remove the active jobs that a worker holds.
    const filter = type === "active" ? undefined : toFilter(type);
    const selection = { ...filter, includeIds: true, removeParents: true, keepForParent: true };
    const [olderThanMs = grace, count = limit] = [
      toCount(grace, 0, Date.now()),
      toCount(limit ?? 0, -1),
    ];
    const pages = filter ? await this[internal.cleanJobs](olderThanMs, count, selection) : [];
    const ids = pages.flatMap(({ removedIds }) => removedIds);
    this.emit("cleaned", ids, type === "waiting" ? "wait" : type);
    return ids;
  }

  /** Removes the queue's jobs, settings and schedulers. Removing active jobs requires `force`. */
  async obliterate(options: { force?: boolean; count?: number } = {}): Promise<void> {
    checkObliterate(options, "options");
    await this[internal.removeEverything](options.force, true);
  }

  /** Has no effect, because the broker has no such key. */
  async removeDeprecatedPriorityKey(): Promise<number> {
    return 0;
  }

  /** Has no effect, because the broker limits its events itself. */
  async trimEvents(_maxLength: number): Promise<number> {
    return 0;
  }

  /** Has no effect, because every job is in some state. */
  async removeOrphanedJobs(_count?: number, _limit?: number): Promise<number> {
    return 0;
  }

  /**
   * Returns the first run if it starts now. Otherwise, it describes the next run, which is not
   * stored until it is due.
   */
  async upsertJobScheduler(
    id: Name,
    repeatOptions: RepeatOptions,
    template: { name?: Name; data?: Data; opts?: schedulers.JobSchedulerTemplateOptions } = {},
  ): Promise<Job<Data, Result, Name>> {
    text(id, "id");
    checkJob(template, "template");
    const { name = id, data, opts } = template;
    return this.#upsert(
      id,
      schedulers.normalize(repeatOptions),
      name ?? id,
      data ?? {},
      this.#withDefaults(opts),
    );
  }

  async getJobScheduler(id: string): Promise<schedulers.JobSchedulerJson<Data> | undefined> {
    const scheduler = await this.#findOwnScheduler(id);
    return scheduler && schedulers.fromScheduler(scheduler);
  }

  /** Lists a range of schedulers by the time of their next run. */
  async getJobSchedulers(
    start = 0,
    end = -1,
    asc = false,
  ): Promise<schedulers.JobSchedulerJson<Data>[]> {
    return (await this[internal.schedulerList]({ byNextTick: true }).read(start, end, asc)).map(
      schedulers.fromScheduler,
    );
  }

  /** Removes a scheduler, along with its run that is due but has not started. */
  async removeJobScheduler(id: string): Promise<boolean> {
    const scheduler = await this.#findOwnScheduler(id);
    if (!scheduler) return false;
    const connection = this[internal.connection];
    const { deleted } = await connection.call("DeleteScheduler", {
      name: scheduler.name,
      allowMissing: true,
    });
    await removeDueRun(connection, scheduler);
    return deleted;
  }

  /** Lists the schedulers in BullMQ 5's format, whichever method created them. */
  async getRepeatableJobs(start?: number, end?: number, asc?: boolean): Promise<RepeatableJob[]> {
    return (await this.getJobSchedulers(start, end, asc)).map(toRepeatableJob);
  }

  /** Removes the schedule that `add` created from the same name, `repeat` option and `jobId`. */
  removeRepeatable(name: Name, repeat: RepeatOptions, jobId = repeat.jobId): Promise<boolean> {
    return this.removeJobScheduler(
      toRepeatKey(name, repeat, jobId, this.opts.settings?.repeatKeyHashAlgorithm),
    );
  }

  removeRepeatableByKey(key: string): Promise<boolean> {
    return this.removeJobScheduler(key);
  }

  override close(): Promise<void> {
    this.closing ??= super.close();
    return this.closing;
  }

  disconnect(): Promise<void> {
    return this.close();
  }

  protected [internal.toJob](brokerId: string, fields: JobFields): Job<Data, Result, Name> {
    return Job[internal.load](this, brokerId, fields);
  }

  protected override get [internal.keepsOutcomesForParents](): boolean {
    return true;
  }

  async #upsert(
    id: string,
    repeat: RepeatOptions,
    jobName: string,
    data: unknown,
    template: JobsOptions,
  ): Promise<Job<Data, Result, Name>> {
    // The schedule decides when each job runs, and each one has its own ID.
    const { jobId, delay, timestamp, deduplication, debounce, parent, ...options } = template;
    const job = toSpec(this[internal.queueName], jobName, data, options, {
      repeat,
      repeatJobKey: id,
    });
    const name = schedulers.toSchedulerName(this[internal.queueName], id);
    const connection = this[internal.connection];
    const existing = await findScheduler(connection, name);
    const { schedule, runsNow } = schedulers.toUpdatedSchedule(id, repeat, existing);
    const concurrencyPolicy = POLICIES[repeat.concurrencyPolicy ?? "coalesce"];
    // Replicas that start together use the same key, and so add only one run.
    const firstRunKey = runsNow ? `first-after-${existing?.updatedAtMs ?? 0}` : undefined;
    const spec = { schedule, job, concurrencyPolicy };
    const request = { scheduler: { name, spec }, runKey: firstRunKey };
    const scheduler = await storeScheduler(connection, request);
    const wasRemoved = existing && (await removeOutdatedRun(connection, existing, job));
    const needsReplacement =
      wasRemoved &&
      (schedulers.hasSameTiming(repeat, existing) || (await passesOverDate(connection, scheduler)));
    if (!runsNow && !needsReplacement) {
      return new NextRun(this, scheduler);
    }
    const runKey = firstRunKey ?? `instead-of-${existing?.lastJobId}`;
    const { jobId: runId } = await connection.call("TriggerScheduler", { name, runKey });
    return this[internal.toJob](runId, job);
  }

  #withDefaults(options: JobsOptions | undefined): JobsOptions {
    const { jobId: _jobId, repeat: _repeat, ...defaults } = this.jobsOpts;
    return { ...defaults, ...options };
  }

  /**
   * Schedulers that other clients created are listed under their names in the broker, so that name
   * is tried too.
   */
  async #findOwnScheduler(id: string): Promise<api.Scheduler | undefined> {
    text(id, "id");
    const connection = this[internal.connection];
    const name = schedulers.toSchedulerName(this[internal.queueName], id);
    const own = await findScheduler(connection, name);
    const scheduler =
      own ?? (escapeName(id) === id ? await findScheduler(connection, id) : undefined);
    return scheduler?.spec?.job?.queue === this.brokerName ? scheduler : undefined;
  }

  #nextRuns(upcomingBeforeAtMs = LATEST_TIME_MS): SchedulerList {
    return this[internal.schedulerList]({ upcomingBeforeAtMs });
  }

  async #list(
    types: JobType | JobType[] | undefined,
    start: number,
    end: number,
    asc: boolean,
    view: api.JobView,
  ): Promise<Job<Data, Result, Name>[]> {
    const read = async (type: JobType) => {
      const nextRuns = type === "delayed" ? this.#nextRuns() : undefined;
      const count = () => this.getJobCountByTypes(type);
      const list = {
        connection: this[internal.connection],
        queue: this.brokerName,
        type,
        view,
        nextRuns,
        count,
      };
      return readRange(list, toPosition(start) ?? 0, toPosition(end) ?? -1, asc);
    };
    const jobs = (await Promise.all(toTypes(types).map(read)))
      .flat()
      .map((job) =>
        "jobId" in job ? this[internal.toJob](job.jobId, job) : new NextRun(this, job.scheduler),
      );
    return [...new Map(jobs.map((job) => [job.id, job])).values()];
  }
}

defineRedisMembers(Queue.prototype);

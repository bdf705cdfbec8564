import { ignoreNotFound } from "../common/errors";
import type { Init } from "../common/payloads";
import { decodeLeniently, type Untyped } from "../common/payloads";
import { anything, array, boolean, ignored, oneOf, shape, text } from "../common/validation";
import * as api from "../generated/api";
import type { JobFields, JobProgress } from "../jobs/base";
import { STATES } from "../jobs/job";
import { POLICIES } from "../producer/schedulers";
import { readChildren } from "../queries/lookup";
import { QueueBase, type RetryJobsOptions } from "../queues/base";
import { selectRange } from "../queues/ranges";
import {
  BASE_FIELDS,
  BASE_HINTS,
  type EventsOf,
  emitSafely,
  escapeName,
  type QueueBaseOptions,
  QueueName,
  toConnection,
} from "./client";
import { childKey } from "./dependencies";
import { Job, type JobJson, type JobState, toJobState } from "./job";
import { type JobsOptions, readOptions, toRequest, toSpec } from "./job-options";
import { hasNextRun, NextRun } from "./next-runs";
import { toPrometheusText } from "./prometheus";
import * as schedulers from "./schedulers";

export interface QueueOptions extends QueueBaseOptions {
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

export type JobType = JobState | "wait" | "paused" | "repeat";

/** A scheduler's next run, among the delayed jobs. */
type Upcoming = { scheduler: api.Scheduler; dueAtMs: number };

type DataOf<T> = 0 extends 1 & T ? T : T extends Job<infer Data, Untyped, Untyped> ? Data : T;
type ResultOf<T, Default> = 0 extends 1 & T
  ? Default
  : T extends Job<Untyped, infer Result, Untyped>
    ? Result
    : Default;
type NameOf<T, Default> = 0 extends 1 & T ? Default : T extends Job<Untyped, Untyped, infer Name> ? Name : Default;

const MAX_SORTED_JOBS = 200;
const NEXT_RUN_ID = /^repeat:(.+):\d+$/s;
const ALL_TYPES: JobState[] = [
  "active",
  "completed",
  "delayed",
  "failed",
  "prioritized",
  "waiting",
  "waiting-children",
];
const checkType = oneOf(...ALL_TYPES, "wait", "paused", "repeat");
const checkOptions = shape(
  {
    ...BASE_FIELDS,
    defaultJobOptions: anything,
    ...ignored("streams", "skipMetasUpdate"),
    settings: shape({}, { hints: { repeatStrategy: "Use a cron pattern or an interval" } }),
  },
  { hints: BASE_HINTS },
);
const checkObliterate = shape({ force: boolean, count: anything });
const checkJob = shape({ name: text, data: anything, opts: anything });

/** Returns the filter for one of BullMQ's lists. Jobs in a paused queue are waiting, so that list is always empty. */
function toFilter(type: JobType): Init<api.JobFilter> | undefined {
  checkType(type, "type");
  if (type === "paused" || type === "repeat") return undefined;
  if (type === "failed") return { states: [STATES.failed, STATES.cancelled] };
  if (type !== "wait" && type !== "waiting" && type !== "prioritized") return { states: [STATES[type]] };
  return { states: [STATES.waiting], prioritized: type === "prioritized" };
}

function toTypes(types: JobType | JobType[] | undefined): JobType[] {
  const distinct = [...new Set([types ?? []].flat())];
  return distinct.length ? distinct : ALL_TYPES;
}

/** Orders waiting jobs as they will run, given that they are listed by creation time. */
function inRunOrder(jobs: api.Job[]): api.Job[] {
  const isLifo = new Set(jobs.filter((job) => readOptions(job).lifo));
  const ordered = [...[...isLifo].reverse(), ...jobs.filter((job) => !isLifo.has(job))];
  return ordered.sort((a, b) => a.priority - b.priority);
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
  readonly queueName: QueueName;
  jobsOpts: JobsOptions;
  closing: Promise<void> | undefined;
  readonly #options: QueueOptions;
  readonly #backend = {};

  constructor(name: string, options: QueueOptions = {}) {
    checkOptions(options, "options");
    const queueName = new QueueName(name, options.prefix);
    super(queueName.brokerName, toConnection(options.connection));
    this.name = name;
    this.qualifiedName = queueName.qualifiedName;
    this.queueName = queueName;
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

  /** Returns an object without a Redis client, which tells Bull Board and NestJS that the store is not Redis. */
  getBackend(): object {
    return this.#backend;
  }

  async add(name: Name, data: Data, options?: JobsOptions): Promise<Job<Data, Result, Name>> {
    const job = await this.store(name, data, this.#withDefaults(options));
    this.emit("waiting", job);
    return job;
  }

  async addBulk(jobs: { name: Name; data: Data; opts?: JobsOptions }[]): Promise<Job<Data, Result, Name>[]> {
    array(jobs, "jobs");
    return this.storeBulk(jobs.map((job) => ({ ...job, opts: this.#withDefaults(job?.opts) })));
  }

  /** @internal Adds a job without the default options. */
  async store(name: Name, data: Data, options: JobsOptions): Promise<Job<Data, Result, Name>> {
    const request = toRequest(this.queueName, name, data, options);
    const brokerId = await this.addOne(request);
    return new Job(this, name, data, options, undefined, {
      brokerId,
      fields: "job" in request ? request.job : request,
    });
  }

  /** @internal */
  async storeBulk(jobs: { name: Name; data: Data; opts?: JobsOptions }[]): Promise<Job<Data, Result, Name>[]> {
    const requests = jobs.map(({ name, data, opts }, index) =>
      toRequest(this.queueName, name, data, opts ?? {}, `jobs[${index}].opts`),
    );
    const ids = await this.addMany(requests);
    return requests.map((request, index) => this.toJob(ids[index] as string, "job" in request ? request.job : request));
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
    return toJobState(await this.find(id, api.JobView.BASIC));
  }

  /** Returns the same range of each type's jobs. Ascending order is the order in which they run or finished. */
  async getJobs(types?: JobType | JobType[], start = 0, end = -1, asc = false): Promise<Job<Data, Result, Name>[]> {
    const lists = await Promise.all(toTypes(types).map((type) => this.#listType(type, start, end, asc)));
    const jobs = lists
      .flat()
      .map((job) => ("jobId" in job ? this.toJob(job.jobId, job) : new NextRun(this, job.scheduler)));
    return [...new Map(jobs.map((job) => [job.id, job])).values()];
  }

  async getRanges(types: JobType[], start = 0, end = 1, asc = false): Promise<string[]> {
    return (await this.getJobs(types, start, end, asc)).map(({ id }) => id);
  }

  async getJobCounts(...requested: JobType[]): Promise<Record<string, number>> {
    const types = toTypes(requested);
    const countPrioritized = types.map(toFilter).some((filter) => filter?.prioritized !== undefined);
    const [queue, nextRuns] = await Promise.all([
      this.describe({ countDueAsWaiting: true, countPrioritized }),
      types.includes("delayed") ? this.#nextRuns() : [],
    ]);
    const { waiting = 0, cancelled = 0, failed = 0, waitingChildren = 0, ...others } = queue?.counts ?? {};
    const prioritized = Math.min(waiting, queue?.prioritizedCount ?? 0);
    const counts: Partial<Record<JobType, number>> = {
      ...others,
      delayed: (queue?.counts?.delayed ?? 0) + nextRuns.length,
      ...{ prioritized, waiting: waiting - prioritized, wait: waiting - prioritized },
      ...{ failed: failed + cancelled, "waiting-children": waitingChildren },
      repeat: types.includes("repeat") ? await this.getJobSchedulersCount() : 0,
    };
    return Object.fromEntries(types.map((type) => [type, counts[type] ?? 0]));
  }

  async getJobCountByTypes(...types: JobType[]): Promise<number> {
    return Object.values(await this.getJobCounts(...types)).reduce((total, count) => total + count, 0);
  }

  /** With a timestamp, this counts only the jobs that are due by then, for which it reads every delayed job. */
  override async getDelayedCount(timestamp?: number): Promise<number> {
    if (timestamp === undefined) return super.getDelayedCount();
    const [jobs, nextRuns] = await Promise.all([this.#summaries(STATES.delayed), this.#nextRuns()]);
    return [...jobs, ...nextRuns].filter(({ dueAtMs }) => dueAtMs <= timestamp).length;
  }

  /** Counts the waiting jobs at each priority, for which it reads every waiting job. */
  async getCountsPerPriority(priorities: number[]): Promise<Record<string, number>> {
    const jobs = await this.#summaries(STATES.waiting);
    return Object.fromEntries(
      priorities.map((wanted) => [wanted, jobs.filter(({ priority }) => priority === wanted).length]),
    );
  }

  override async getJobLogs(id: string, start?: number, end?: number, asc?: boolean) {
    return (await super.getJobLogs(id, start, end, asc).catch(ignoreNotFound)) ?? { logs: [], count: 0 };
  }

  /** Returns a range of a job's completed or pending children. */
  async getDependencies(
    parentId: string,
    type: "processed" | "pending",
    start: number,
    end: number,
  ): Promise<{ items: { id: string; v?: Untyped }[]; jobs: JobJson[]; total: number }> {
    const jobId = (await this.find(parentId, api.JobView.BASIC))?.jobId;
    const all = jobId ? await readChildren(this.connection, jobId) : [];
    const children = all.filter(({ state }) => (state === STATES.completed) === (type === "processed"));
    const result = { items: [] as { id: string; v?: Untyped }[], jobs: [] as JobJson[], total: children.length };
    for (const child of selectRange(children, start, end, true)) {
      const { job } = await this.connection.call("GetJob", { jobId: child.jobId });
      result.items.push({ id: childKey(child), ...(type === "processed" && { v: decodeLeniently(child.value) }) });
      if (job) result.jobs.push(this.toJob(job.jobId, job).asJSON());
    }
    return result;
  }

  /** As in BullMQ, `name` is the queue's name, and `rawname` ends with the worker's. */
  override async getWorkers(): Promise<Record<string, string>[]> {
    const workers = await super.getWorkers();
    return workers.map((worker) => ({ ...worker, name: this.name, rawname: `${this.qualifiedName}:w:${worker.name}` }));
  }

  async getMeta(): Promise<QueueMeta> {
    const { maxActive, rateLimit, paused = false } = (await this.describe())?.config ?? {};
    return {
      ...(maxActive && { concurrency: maxActive }),
      ...(rateLimit?.max && { max: rateLimit.max, duration: rateLimit.windowMs }),
      paused,
    };
  }

  /** Returns the milliseconds until a rate limit lets the next job start, or -2 if none is holding jobs back. */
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
    const [counts, queue] = await Promise.all([this.getJobCounts(), this.describe()]);
    return toPrometheusText(this.name, labels, counts, queue?.totals ?? { completed: 0, failed: 0 });
  }

  /** Allows at most `max` job starts in any period of `duration` milliseconds, across all workers. */
  setGlobalRateLimit(max: number, duration: number): Promise<void> {
    return this.limitRate(max, duration, true);
  }

  async retryJobs(options: RetryJobsOptions = {}): Promise<void> {
    const timestamp = options.timestamp ?? Date.now();
    if (!(await this.retryAll(options, { keepAttempts: true, cancelled: true }))) return;
    // The broker skips the jobs whose deduplication IDs are in use, but `retry` does not.
    const state = options.state ?? "failed";
    for (const job of await this.getJobs(state)) {
      if (job.deduplicationId && (job.finishedOn ?? 0) <= timestamp) await job.retry(state);
    }
  }

  override async promoteJobs(options?: { count?: number }): Promise<void> {
    const nextRuns = await this.#nextRuns();
    await super.promoteJobs(options);
    for (const { scheduler } of nextRuns) await new NextRun(this, scheduler).promote();
  }

  /** Removes the waiting jobs, and optionally the delayed ones, along with parents that have no other children left. */
  async drain(delayed = false): Promise<void> {
    boolean(delayed, "delayed");
    await this.drainJobs({ includeDelayed: delayed, includeStarted: true, removeParents: true });
  }

  /** Removes up to `limit` jobs that are older than `grace` milliseconds, and returns their IDs. 0 means no limit. */
  async clean(grace: number, limit: number, type: Exclude<JobType, "repeat"> = "completed"): Promise<string[]> {
    // BullMQ does not remove the active jobs that a worker holds.
    const filter = type === "active" ? undefined : toFilter(type);
    await this.connection.require("job_controls", "priority_filters");
    const pages = filter ? await this.cleanJobs(grace, limit ?? 0, { ...filter, includeIds: true }) : [];
    const ids = pages.flatMap(({ removedIds }) => removedIds);
    this.emit("cleaned", ids, type === "waiting" ? "wait" : type);
    return ids;
  }

  /** Removes the queue's jobs, settings and schedulers. Removing active jobs requires `force`. */
  async obliterate(options: { force?: boolean; count?: number } = {}): Promise<void> {
    checkObliterate(options, "options");
    await this.removeEverything(options.force, true);
  }

  /** Returns the first run if it starts now. Otherwise, it describes the next run, which is not stored until it is due. */
  async upsertJobScheduler(
    id: Name,
    repeatOptions: schedulers.RepeatOptions,
    template: { name?: Name; data?: Data; opts?: schedulers.JobSchedulerTemplateOptions } = {},
  ): Promise<Job<Data, Result, Name>> {
    text(id, "id");
    checkJob(template, "template");
    const repeat = schedulers.normalize(repeatOptions);
    // The schedule decides when each job runs, and each one has its own ID.
    const options = { ...this.#withDefaults(template.opts), jobId: undefined, delay: undefined };
    const job = toSpec(this.queueName, template.name ?? id, template.data ?? {}, options, { repeat, repeatJobKey: id });
    const name = schedulers.toSchedulerName(this.queueName, id);
    const existing = await this.findScheduler(name);
    const { schedule, runsNow } = schedulers.toUpdatedSchedule(repeat, existing);
    const concurrencyPolicy = POLICIES[repeat.concurrencyPolicy ?? "coalesce"];
    const { scheduler } = await this.storeScheduler(name, { schedule, job, concurrencyPolicy });
    if (runsNow) {
      // Replicas that start together use the same key, and so add only one run.
      const runKey = `first-after-${existing?.updatedAtMs ?? 0}`;
      return this.toJob((await this.connection.call("TriggerScheduler", { name, runKey })).jobId, job);
    }
    return new NextRun(this, scheduler as api.Scheduler);
  }

  async getJobScheduler(id: string): Promise<schedulers.JobSchedulerJson<Data> | undefined> {
    const scheduler = await this.#findOwnScheduler(id);
    return scheduler && schedulers.fromScheduler(scheduler);
  }

  /** Lists a range of schedulers by the time of their next run. */
  async getJobSchedulers(start = 0, end = -1, asc = false): Promise<schedulers.JobSchedulerJson<Data>[]> {
    const all = (await this.listSchedulers()).sort((a, b) => a.nextTickAtMs - b.nextTickAtMs);
    return selectRange(all, start, end, asc).map(schedulers.fromScheduler);
  }

  async removeJobScheduler(id: string): Promise<boolean> {
    const name = (await this.#findOwnScheduler(id))?.name;
    if (name) await this.connection.call("DeleteScheduler", { name, allowMissing: true });
    return name !== undefined;
  }

  override close(): Promise<void> {
    this.closing ??= super.close();
    return this.closing;
  }

  disconnect(): Promise<void> {
    return this.close();
  }

  protected toJob(brokerId: string, fields: JobFields): Job<Data, Result, Name> {
    return Job.load(this, brokerId, fields);
  }

  #withDefaults(options: JobsOptions | undefined): JobsOptions {
    const { jobId: _, ...defaults } = this.jobsOpts;
    return { ...defaults, ...options };
  }

  /** Schedulers that other clients created are listed under their names in the broker, so that name is tried too. */
  async #findOwnScheduler(id: string): Promise<api.Scheduler | undefined> {
    text(id, "id");
    const own = await this.findScheduler(schedulers.toSchedulerName(this.queueName, id));
    const scheduler = own ?? (escapeName(id) === id ? await this.findScheduler(id) : undefined);
    return scheduler?.spec?.job?.queue === this.brokerName ? scheduler : undefined;
  }

  async #nextRuns(): Promise<Upcoming[]> {
    return (await this.listSchedulers())
      .filter(hasNextRun)
      .map((scheduler) => ({ scheduler, dueAtMs: scheduler.nextTickAtMs }));
  }

  #summaries(state: api.JobState): Promise<api.Job[]> {
    return this.list({ filter: { states: [state] }, view: api.JobView.BASIC }, 0, -1);
  }

  async #listType(type: JobType, start: number, end: number, asc: boolean): Promise<(api.Job | Upcoming)[]> {
    const filter = toFilter(type);
    if (!filter) return [];
    const isWaiting = filter.prioritized !== undefined;
    if (isWaiting) await this.connection.require("priority_filters");
    const query = { filter, byFinishTime: type === "completed" || type === "failed", skipTotal: true };
    const nextRuns = type === "delayed" ? await this.#nextRuns() : [];
    // The broker lists unfinished jobs by creation time, so only a list that is read whole can be put in run order.
    const isWhole =
      start < 0 ||
      end < 0 ||
      ((isWaiting || type === "delayed") && (await this.getJobCountByTypes(type)) <= MAX_SORTED_JOBS);
    if (!isWhole) {
      const [first, last] = [Math.max(0, start - nextRuns.length), end - nextRuns.length];
      return [
        ...nextRuns.slice(start, end + 1),
        ...(last < first ? [] : await this.list({ ...query, oldestFirst: asc }, first, last)),
      ];
    }
    const jobs = await this.list({ ...query, oldestFirst: true }, 0, -1);
    if (type !== "delayed") return selectRange(isWaiting ? inRunOrder(jobs) : jobs, start, end, asc);
    return selectRange(
      [...jobs, ...nextRuns].sort((a, b) => a.dueAtMs - b.dueAtMs),
      start,
      end,
      asc,
    );
  }
}

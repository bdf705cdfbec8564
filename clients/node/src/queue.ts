import { randomUUID } from "node:crypto";
import { status } from "@grpc/grpc-js";
import { notify } from "./common/async";
import { AnvilError, ignoreNotFound } from "./common/errors";
import * as internal from "./common/internal";
import { toBrokerName } from "./common/names";
import type { Untyped } from "./common/payloads";
import { checkTelemetry, injectContext, type Telemetry, traceAdd } from "./common/telemetry";
import { anything, array, boolean, checkName, oneOf, shape, text } from "./common/validation";
import * as api from "./generated/api";
import type { JobFields, JobProgress } from "./jobs/base";
import { Job, type JobState, STATE_NAMES, STATES, toStateName } from "./jobs/job";
import { ALREADY_RETRIED, describeOvertaken, warnAboutRetry } from "./jobs/retry-warnings.js";
import { jobDigest } from "./producer/call-digests";
import { type FlowNode, withParent } from "./producer/flow-nodes";
import { checkJobOptions, type JobsOptions, type Spec, toSpec } from "./producer/job-options";
import { withoutReferences } from "./producer/scheduled-data";
import {
  fromScheduler,
  type JobScheduler,
  type JobTemplate,
  POLICIES,
  type RepeatOptions,
  storeScheduler,
  toDependencies,
  toSchedule,
} from "./producer/schedulers";
import { listJobs } from "./queries/listing";
import { findScheduler } from "./queries/lookup";
import { QueueBase, type RetryJobsOptions } from "./queues/base";
import type { BaseOptions } from "./transport/settings";

export interface QueueOptions extends BaseOptions {
  /** Defaults for the jobs that this object adds. */
  defaultJobOptions?: JobsOptions;
  /** Adds jobs in a span, and passes its trace context to their workers. */
  telemetry?: Telemetry;
}

/**
 * A state, or one of BullMQ's other names. Jobs that BullMQ calls paused or prioritized are waiting
 * here.
 */
export type JobType = JobState | "wait" | "paused" | "prioritized";

/**
 * Events for the calls that are made through this object and its jobs. `QueueEvents` reports those
 * of all clients.
 */
export interface QueueListeners<J> {
  waiting: [job: J];
  progress: [job: J | string, progress: JobProgress];
  removed: [job: J | string];
  paused: [];
  resumed: [];
  /** A listener threw. */
  error: [error: Error];
}

const USE_CONFIGURE = "Pass it to queue.configure";
const checkOptions = shape(
  // NestJS passes the queue's name among the options.
  {
    connection: anything,
    prefix: text,
    defaultJobOptions: checkJobOptions,
    name: text,
    telemetry: checkTelemetry,
  },
  {
    hints: {
      keepCompleted: USE_CONFIGURE,
      keepFailed: USE_CONFIGURE,
      orderingDelayMs: USE_CONFIGURE,
    },
  },
);
const checkTemplate = shape<JobTemplate>({ name: text, data: anything, opts: checkJobOptions });
const checkType = oneOf(...STATE_NAMES, "wait", "paused", "prioritized");
const checkDrain = shape({ includeStarted: boolean });
const checkObliterate = shape({ force: boolean, removeSchedulers: boolean });

function toStates(type: JobType): JobState[] {
  checkType(type, "state");
  if (type === "paused" || type === "prioritized") return [];
  return [type === "wait" ? "waiting" : type];
}

/** Adds jobs to one queue, and manages its jobs, settings and schedulers. */
export class Queue<
  Data = Untyped,
  Result = Untyped,
  Name extends string = string,
> extends QueueBase<Job<Data, Result, Name>, QueueListeners<Job<Data, Result, Name>>> {
  readonly name: string;
  readonly defaultJobOptions: JobsOptions | undefined;
  readonly #options: QueueOptions;

  constructor(name: string, options: QueueOptions = {}) {
    checkName(name, "queue name", "new Queue(name, options)");
    checkOptions(options, "options");
    super(toBrokerName(name, options.prefix), options.connection);
    this.name = name;
    this.defaultJobOptions = options.defaultJobOptions;
    this.#options = options;
  }

  /**
   * The options that were passed to the constructor. It is an accessor, so that logging the queue
   * shows no token.
   */
  get opts(): QueueOptions {
    return this.#options;
  }

  /**
   * Adds a job, and resolves once the broker has stored it. Concurrent calls are batched and keep
   * their order.
   */
  async add(name: Name, data: Data, options?: JobsOptions): Promise<Job<Data, Result, Name>> {
    checkName(name, "name", "queue.add(name, data, options)");
    if (options !== undefined && options !== null) checkJobOptions(options, "options");
    const request = this.#toRequest(name, data, options);
    const id = await this.#traced("add", [request], () => this[internal.addOne](request));
    const job = this[internal.toJob](id, "job" in request ? request.job : request);
    notify(this, "waiting", job);
    return job;
  }

  /**
   * Adds jobs in order, in atomic batches of up to 1,000 jobs or 8 MiB.
   *
   * @throws AnvilError if a batch fails. Its `addedJobIds` lists the jobs in the earlier batches.
   */
  async addBulk(
    jobs: { name: Name; data: Data; opts?: JobsOptions }[],
  ): Promise<Job<Data, Result, Name>[]> {
    array(jobs, "jobs");
    const requests = jobs.map((job, index) => {
      checkTemplate(job, `jobs[${index}]`);
      return this.#toRequest(job.name, job.data, job.opts);
    });
    const ids = await this.#traced("addBulk", requests, () => this[internal.addMany](requests));
    return requests.map((request, index) =>
      this[internal.toJob](ids[index] as string, "job" in request ? request.job : request),
    );
  }

  /**
   * Lists jobs by creation time, newest first unless `asc` is set. `end` is inclusive, and -1 means
   * the last job.
   */
  async getJobs(
    types: JobType | JobType[] = [],
    start = 0,
    end = -1,
    asc = false,
  ): Promise<Job<Data, Result, Name>[]> {
    const requested = [types].flat();
    const states = requested.flatMap(toStates).map((state) => STATES[state]);
    if (requested.length && !states.length) return [];
    const jobs = await listJobs(
      this[internal.connection],
      { filter: { queue: this.brokerName, states }, oldestFirst: asc },
      start,
      end,
    );
    return jobs.map((job) => this[internal.toJob](job.jobId, job));
  }

  /**
   * Counts the jobs in the given states, or in every state. Up to 5,000 delayed jobs count as
   * waiting once due.
   */
  async getJobCounts<State extends JobType = JobState>(
    ...types: State[]
  ): Promise<Record<State, number>> {
    const requested = (types.length ? types : STATE_NAMES).map(
      (type) => [type, toStates(type)[0]] as const,
    );
    const counts = (await this[internal.describe]({ countDueAsWaiting: true }))?.counts;
    const count = (state: JobState) =>
      counts?.[state === "waiting-children" ? "waitingChildren" : state] ?? 0;
    return Object.fromEntries(
      requested.map(([type, state]) => [type, state ? count(state) : 0]),
    ) as Record<State, number>;
  }

  async getJobCountByTypes(...types: JobType[]): Promise<number> {
    return Object.values(await this.getJobCounts(...types)).reduce(
      (total, count) => total + count,
      0,
    );
  }

  /** Returns a job's state, or "unknown" if it is not in this queue. */
  async getJobState(id: string): Promise<JobState | "unknown"> {
    return toStateName((await this[internal.find](id, api.JobView.BASIC))?.state) ?? "unknown";
  }

  /**
   * Allows `max` job starts per `duration` milliseconds across all workers. A `max` of 0 removes
   * the limit.
   *
   * @param options `strict` has no effect, because no period of that length ever has more starts.
   */
  async setGlobalRateLimit(
    max: number,
    duration: number,
    options: { strict?: boolean } = {},
  ): Promise<void> {
    shape({ strict: boolean })(options, "options");
    await this[internal.limitRate](max, duration, options.strict ?? false);
  }

  /**
   * Runs the queue's failed jobs again, or its completed ones. It skips those whose deduplication
   * ID is in use.
   *
   * @param options Unless `skipCompensated` is false, it also skips the jobs that ran steps after
   *   their failure, which may have undone earlier steps. `compensated` lists their broker IDs.
   *   Unless `includeOld` is set, it skips those that have outlived the default retention.
   *   Unless `includeOvertaken` is set, it skips those in whose group a later job may have run.
   */
  async retryJobs(
    options: RetryJobsOptions & {
      skipCompensated?: boolean;
      includeOld?: boolean;
      includeOvertaken?: boolean;
    } = {},
  ): Promise<{ skipped: number; compensated?: string[] }> {
    const {
      skipCompensated = true,
      includeOld = false,
      includeOvertaken = false,
      ...selection
    } = options;
    boolean(skipCompensated, "options.skipCompensated");
    boolean(includeOld, "options.includeOld");
    boolean(includeOvertaken, "options.includeOvertaken");
    const result = await this[internal.retryAll](selection, {
      skipCompensated,
      includeOld,
      includeOvertaken,
    });
    return options.skipCompensated || result.compensated.length
      ? result
      : { skipped: result.skipped };
  }

  /**
   * Sends this queue's dead letters back to the queues in which they failed, with their original
   * options.
   *
   * @param options `failedIn` selects the jobs that failed in one queue, and `name` those with one
   *   name. The other options work as in `retryJobs`, and `compensated` lists the failed jobs.
   */
  async redriveJobs(
    options: {
      failedIn?: string;
      name?: string;
      skipCompensated?: boolean;
      includeOld?: boolean;
      includeOvertaken?: boolean;
    } = {},
  ): Promise<{ redriven: number; skipped: number; compensated?: string[] }> {
    const fields = {
      failedIn: text,
      name: text,
      skipCompensated: boolean,
      includeOld: boolean,
      includeOvertaken: boolean,
    };
    shape(fields)(options, "options");
    const { name, skipCompensated = true, includeOld = false, includeOvertaken = false } = options;
    const failedIn = options.failedIn && toBrokerName(options.failedIn, this.opts.prefix);
    const request = {
      filter: { queue: this.brokerName, name },
      failedIn,
      includeCompensated: !skipCompensated,
      includeOld,
      includeOvertaken,
      pageToken: "",
    };
    const totals = { redriven: 0, skipped: 0 };
    let overtaken = 0;
    const compensated: string[] = [];
    const warnings: string[] = [];
    do {
      // Resending after a lost response could send back a job that has failed again since.
      const page = await this[internal.connection]
        .callOnce("RedriveJobs", request)
        .catch(ignoreNotFound);
      totals.redriven += page?.redrivenCount ?? 0;
      totals.skipped += page?.skippedCount ?? 0;
      overtaken += page?.overtakenCount ?? 0;
      compensated.push(...(page?.compensatedJobIds ?? []));
      warnings.push(...(page?.warnings ?? []));
      if (page?.alreadyRetriedCount) warnings.push(ALREADY_RETRIED);
      request.pageToken = page?.nextPageToken ?? "";
    } while (request.pageToken);
    if (overtaken) warnings.push(describeOvertaken(overtaken));
    warnAboutRetry(`queue ${this.name}`, { warnings });
    return options.skipCompensated || compensated.length ? { ...totals, compensated } : totals;
  }

  /**
   * Removes the waiting jobs, and optionally the delayed ones.
   *
   * @param options Jobs that have started before are removed only with `includeStarted`.
   */
  async drain(delayed = false, options: { includeStarted?: boolean } = {}): Promise<void> {
    boolean(delayed, "delayed");
    checkDrain(options, "options");
    const { includeStarted } = options;
    await this[internal.drainJobs]({
      includeDelayed: delayed,
      includeStarted,
      removeParents: includeStarted,
    });
  }

  /**
   * Removes up to `limit` jobs that are older than `grace` milliseconds, and returns their number.
   * 0 means no limit.
   */
  async clean(grace: number, limit: number, type: JobType = "completed"): Promise<number> {
    const states = toStates(type).map((state) => STATES[state]);
    const pages = states.length ? await this[internal.cleanJobs](grace, limit, { states }) : [];
    return pages.reduce((total, page) => total + page.removedCount, 0);
  }

  /**
   * Removes the queue's jobs and settings. Active jobs require `force`, and schedulers
   * `removeSchedulers`.
   */
  async obliterate(options: { force?: boolean; removeSchedulers?: boolean } = {}): Promise<void> {
    checkObliterate(options, "options");
    await this[internal.removeEverything](options.force, options.removeSchedulers);
  }

  /** Creates or replaces a scheduler. Its ID must be unique across all of the broker's queues. */
  async upsertJobScheduler(
    id: string,
    repeat: RepeatOptions,
    template: JobTemplate<Data, Name> = {},
  ): Promise<JobScheduler<Data>> {
    return this[internal.upsertScheduler](id, repeat, template, { rejectMistakes: true });
  }

  /** @internal The GroupMQ layer accepts every pattern and payload that GroupMQ does. */
  async [internal.upsertScheduler](
    id: string,
    repeat: RepeatOptions,
    template: JobTemplate<Data, Name>,
    { rejectMistakes }: { rejectMistakes: boolean },
  ): Promise<JobScheduler<Data>> {
    checkTemplate(template, "template");
    const schedule = toSchedule(repeat);
    const job = this.#toRequest(template.name ?? id, template.data, template.opts);
    if ("job" in job)
      throw new TypeError("template.opts.parent: a scheduled job cannot have a parent");
    const existing = await findScheduler(this[internal.connection], id);
    if (existing && existing.spec?.job?.queue !== this.brokerName) {
      const message = `scheduler '${id}' belongs to another queue or flow. Use an ID that is unique across queues`;
      throw new AnvilError({ code: status.ALREADY_EXISTS, reason: "NAME_CONFLICT", message });
    }
    const concurrencyPolicy = repeat.concurrencyPolicy && POLICIES[repeat.concurrencyPolicy];
    const spec = {
      schedule,
      job: rejectMistakes ? { ...job, data: withoutReferences(job.data) } : job,
      concurrencyPolicy,
      after: toDependencies(repeat),
    };
    const request = { scheduler: { name: id, spec }, rejectMistakes };
    return fromScheduler(await storeScheduler(this[internal.connection], request));
  }

  async getJobScheduler(id: string): Promise<JobScheduler<Data> | undefined> {
    const scheduler = await findScheduler(this[internal.connection], id);
    return scheduler?.spec?.job?.queue === this.brokerName ? fromScheduler(scheduler) : undefined;
  }

  /** Lists a range of schedulers, as in `getJobs`, sorted by ID. */
  async getJobSchedulers(start = 0, end = -1, asc = true): Promise<JobScheduler<Data>[]> {
    return (await this[internal.schedulerList]().read(start, end, asc)).map(fromScheduler);
  }

  /**
   * Runs a scheduler now without changing its schedule. Returns undefined if this queue has no such
   * scheduler.
   */
  async triggerJobScheduler(id: string): Promise<Job<Data, Result, Name> | undefined> {
    const spec = (await findScheduler(this[internal.connection], id))?.spec?.job;
    if (spec?.queue !== this.brokerName) return undefined;
    const { jobId, warnings } = await this[internal.connection].call("TriggerScheduler", {
      name: id,
      runKey: randomUUID(),
    });
    for (const warning of warnings) process.emitWarning(warning);
    return this[internal.toJob](jobId, spec);
  }

  /** Deletes a scheduler and keeps its jobs. Returns whether this queue had the scheduler. */
  async removeJobScheduler(id: string): Promise<boolean> {
    if (!(await this.getJobScheduler(id))) return false;
    await this[internal.connection].call("DeleteScheduler", { name: id, allowMissing: true });
    return true;
  }

  protected [internal.toJob](brokerId: string, fields: JobFields): Job<Data, Result, Name> {
    return new Job(this, brokerId, fields);
  }

  #traced<T>(name: string, requests: (Spec | FlowNode)[], add: () => Promise<T>): Promise<T> {
    const { telemetry } = this.#options;
    if (!telemetry) return add();
    return traceAdd(telemetry, { queue: this.name, name, destination: this.name }, () => {
      injectContext(
        telemetry,
        requests.map((request) => ("job" in request ? request.job : request)),
      );
      return add();
    });
  }

  #toRequest(name: string, data: unknown, ownOptions: JobsOptions | undefined): Spec | FlowNode {
    const options = this.defaultJobOptions
      ? { ...this.defaultJobOptions, ...ownOptions }
      : (ownOptions ?? {});
    const spec = toSpec(this.brokerName, name, data, options);
    if (spec.idempotencyKey) spec.callDigest = jobDigest(spec.data, ownOptions ?? {});
    return options.parent ? withParent(spec, options, "options") : spec;
  }
}

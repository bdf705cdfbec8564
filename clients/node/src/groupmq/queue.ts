import { createHash } from "node:crypto";
import { escapeName } from "../bullmq/client";
import { hasReason, ignoreNotFound } from "../common/errors";
import * as internal from "../common/internal";
import { toBrokerName } from "../common/names";
import { toJson, type Untyped } from "../common/payloads";
import { sleep } from "../common/timers";
import { delayMs, oneOf } from "../common/validation";
import * as api from "../generated/api";
import { Job as ClientJob, type JobState, STATES, toStateName } from "../jobs/job";
import { retryDespiteOrder } from "../jobs/retries";
import { BACKOFF_HEADER, type JobsOptions, toDelay } from "../producer/job-options";
import { listJobs } from "../queries/listing";
import { findJob } from "../queries/lookup";
import { Queue as ClientQueue } from "../queue";
import { withLongTimeout } from "../transport/settings";
import type { WorkerOptions as ClientWorkerOptions } from "../worker/options";
import { JobSnapshot, type ReservedJob, type Status, toReservedJob } from "./job";
import {
  type AddOptions,
  checkAddOptions,
  checkQueueOptions,
  checkRepeat,
  type QueueOptions,
  type RepeatOptions,
  STRATEGY,
  toRetryOptions,
} from "./options";
import { Reservations } from "./reservations";

type CountedStatus = Exclude<Status, "latest">;

const JOB_NAME = "groupmq";
const POLL_MS = 50;
const MIN_LEASE_MS = 1000;
const MAX_LEASE_MS = 3_600_000;
/** The end of the year 9999. */
const MAX_ORDER_MS = 253_402_300_799_999;
const checkCleanStatus = oneOf("completed", "failed", "delayed");

/** A queue whose jobs run one at a time per group, in order. */
export class Queue<T = Untyped> {
  readonly name: string;
  readonly rawNamespace: string;
  readonly namespace: string;
  readonly jobTimeoutMs: number;
  readonly maxAttemptsDefault: number;
  orderingDelayMs: number;
  readonly #options: QueueOptions;
  readonly #client: ClientQueue<T>;
  #reservations: Reservations<T> | undefined;

  constructor(options: QueueOptions) {
    checkQueueOptions(options, "options");
    this.name = this.rawNamespace = options.namespace;
    this.namespace = `groupmq:${options.namespace}`;
    this.jobTimeoutMs = options.jobTimeoutMs ?? 30_000;
    this.maxAttemptsDefault = options.maxAttempts ?? 3;
    this.orderingDelayMs = options.orderingDelayMs ?? 0;
    this.#options = options;
    this.#client = new ClientQueue(escapeName(toBrokerName(options.namespace)), {
      connection: withLongTimeout(options.connection),
    });
  }

  /** The `redis` option. */
  get redis(): Untyped {
    return this.#options.redis;
  }

  /** The same queue in the AnvilMQ client, which has more methods. */
  get client(): ClientQueue<T> {
    return this.#client;
  }

  /** @internal The options that this queue gives its workers. */
  get workerOptions(): ClientWorkerOptions & { lockDuration: number } {
    const { connection, keepCompleted, keepFailed } = this.#options;
    const lockDuration = Math.min(Math.max(toDelay(this.jobTimeoutMs), MIN_LEASE_MS), MAX_LEASE_MS);
    return {
      connection,
      lockDuration,
      removeOnComplete: keepCompleted ?? 0,
      removeOnFail: keepFailed ?? 0,
    };
  }

  /** Adds a job, or with `repeat` a scheduler that adds it repeatedly. */
  async add(options: AddOptions<T>): Promise<Job<T>> {
    checkAddOptions(options, "options");
    const { data, repeat } = options;
    // JavaScript programs also pass numbers.
    const [groupId, jobId] = [options.groupId?.toString(), options.jobId?.toString()];
    const shared = { groupId, ...toRetryOptions(options.maxAttempts ?? this.maxAttemptsDefault) };
    if (repeat) return this.#addRepeating(data, shared, repeat);
    const orderMs = Math.min(Math.max(Math.floor(options.orderMs ?? Date.now()), 0), MAX_ORDER_MS);
    const delay = this.#delayOf(options, orderMs);
    const added = await this.#client.add(JOB_NAME, asStored(data), {
      ...shared,
      jobId,
      orderMs: groupId ? orderMs : undefined,
      delay,
    });
    // An existing job with this ID can have other data.
    return (
      (jobId && (await this.#read(jobId))) || new Job(this, added, delay ? "delayed" : "waiting")
    );
  }

  /** Returns whether the queue had a repeating job with this group and these options. */
  removeRepeatingJob(groupId: string | undefined, repeat: RepeatOptions): Promise<boolean> {
    checkRepeat(repeat, "repeat");
    return this.#client.removeJobScheduler(this.#schedulerId(groupId, repeat));
  }

  /** @throws Error if the job does not exist. */
  async getJob(id: string): Promise<Job<T>> {
    return (await this.#read(id)) ?? notFound(id);
  }

  /** Lists jobs status by status. Finished jobs are listed newest first, and `end` is inclusive. */
  async getJobsByStatus(statuses: Status[], start = 0, end = -1): Promise<Job<T>[]> {
    const jobs: Job<T>[] = [];
    let skip = Math.max(0, start);
    const counts = skip ? await this.#client.getJobCounts() : undefined;
    const limit = end < 0 ? Infinity : end + 1 - skip;
    for (const state of ["active", "delayed", "completed", "failed", "waiting"] as const) {
      if (!statuses.includes(state) || jobs.length >= limit) continue;
      jobs.push(...(await this.#list(state, limit - jobs.length, skip)));
      skip = Math.max(0, skip - (counts?.[state] ?? 0));
    }
    return jobs.slice(Math.min(0, start));
  }

  getCompletedJobs(limit = this.#options.keepCompleted ?? 0): Promise<Job<T>[]> {
    return this.#list("completed", Math.max(1, limit));
  }

  getFailedJobs(limit = this.#options.keepFailed ?? 0): Promise<Job<T>[]> {
    return this.#list("failed", Math.max(1, limit));
  }

  async getCompleted(limit?: number) {
    return (await this.getCompletedJobs(limit)).map((job) => ({
      ...summarize(job),
      returnvalue: job.returnvalue,
    }));
  }

  async getFailed(limit?: number) {
    const jobs = await this.getFailedJobs(limit);
    return jobs.map((job) => ({
      ...summarize(job),
      failedReason: job.failedReason,
      stacktrace: job.stacktrace,
    }));
  }

  getActiveJobs(): Promise<string[]> {
    return this.#ids(api.JobState.ACTIVE);
  }

  /** Returns the IDs of the waiting jobs, including the delayed ones. */
  getWaitingJobs(): Promise<string[]> {
    return this.#ids(api.JobState.WAITING, api.JobState.DELAYED);
  }

  getDelayedJobs(): Promise<string[]> {
    return this.#ids(api.JobState.DELAYED);
  }

  /** Counts the jobs by status. `waiting` includes the delayed jobs. */
  async getJobCounts(): Promise<Record<CountedStatus, number>> {
    const { cancelled: _, ...counts } = await this.#client.getJobCounts();
    return { ...counts, waiting: counts.waiting + counts.delayed, paused: 0, prioritized: 0 };
  }

  async getActiveCount(): Promise<number> {
    return (await this.getJobCounts()).active;
  }

  async getWaitingCount(): Promise<number> {
    return (await this.getJobCounts()).waiting;
  }

  async getDelayedCount(): Promise<number> {
    return (await this.getJobCounts()).delayed;
  }

  async getCompletedCount(): Promise<number> {
    return (await this.getJobCounts()).completed;
  }

  async getFailedCount(): Promise<number> {
    return (await this.getJobCounts()).failed;
  }

  /** Returns the IDs of the groups that have waiting or delayed jobs. */
  async getUniqueGroups(): Promise<string[]> {
    const connection = this.#client[internal.connection];
    const queue = this.#client.brokerName;
    const groups = await connection
      .collect("ListGroups", { queue, pageSize: 1000 }, (page) => page.groups)
      .catch(ignoreNotFound);
    return groups?.filter(({ pending }) => pending).map(({ groupId }) => groupId) ?? [];
  }

  async getUniqueGroupsCount(): Promise<number> {
    const connection = this.#client[internal.connection];
    const queue = this.#client.brokerName;
    const request = { queue, pageSize: 1000, countOnly: true };
    const count = connection.sum("ListGroups", request, (page) => page.pendingCount);
    return (await count.catch(ignoreNotFound)) ?? 0;
  }

  /** Returns the number of a group's waiting and delayed jobs. */
  async getGroupJobCount(groupId: string): Promise<number> {
    const connection = this.#client[internal.connection];
    const queue = this.#client.brokerName;
    return (
      (await connection.call("GetGroup", { queue, groupId }).catch(ignoreNotFound))?.group
        ?.pending ?? 0
    );
  }

  async isJobProcessing(id: string): Promise<boolean> {
    return (await this.#client.getJobState(id)) === "active";
  }

  /** Waits until the queue has no unfinished job. Returns false if the timeout expires first. */
  async waitForEmpty(timeoutMs = 60_000): Promise<boolean> {
    for (const deadline = Date.now() + timeoutMs; ; await sleep(POLL_MS)) {
      if (
        !(await this.#client.getJobCountByTypes("waiting", "delayed", "active", "waiting-children"))
      )
        return true;
      if (Date.now() >= deadline) return false;
    }
  }

  pause(): Promise<void> {
    return this.#client.pause();
  }

  resume(): Promise<void> {
    return this.#client.resume();
  }

  isPaused(): Promise<boolean> {
    return this.#client.isPaused();
  }

  /**
   * Makes a job due `delay` milliseconds from now. Returns false if it is not waiting or delayed.
   */
  async changeDelay(id: string, delay: number): Promise<boolean> {
    const job = await this.#client.getJob(id);
    try {
      await job?.changeDelay(delay);
    } catch (error) {
      if (hasReason(error, "JOB_STATE") || hasReason(error, "JOB_NOT_FOUND")) return false;
      throw error;
    }
    return job !== undefined;
  }

  promote(id: string): Promise<boolean> {
    return this.changeDelay(id, 0);
  }

  async updateData(id: string, data: T): Promise<void> {
    await ((await this.#client.getJob(id)) ?? notFound(id)).updateData(asStored(data));
  }

  /** Deletes a job in any state, and returns whether it existed. */
  async remove(id: string): Promise<boolean> {
    const connection = this.#client[internal.connection];
    const brokerName = this.#client.brokerName;
    const job = await findJob(connection, brokerName, id, api.JobView.BASIC);
    if (job)
      await connection.call("DeleteJob", { jobId: job.jobId, force: true, allowMissing: true });
    return job !== undefined;
  }

  /**
   * Removes up to `limit` jobs that finished, or were due, at least `graceMs` ago. Returns their
   * number.
   */
  async clean(
    graceMs: number,
    limit: number,
    status: "completed" | "failed" | "delayed",
  ): Promise<number> {
    delayMs(graceMs, "graceTimeMs");
    checkCleanStatus(status, "status");
    if (limit <= 0) return 0;
    if (status !== "delayed")
      return this.#client.clean(toDelay(graceMs), Math.min(limit, 2 ** 31), status);
    const jobs = (await this.#client.getDelayed()).filter(
      (job) => job.timestamp + job.delay <= Date.now() - graceMs,
    );
    for (const job of jobs.slice(0, limit)) await job.remove();
    return Math.min(jobs.length, limit);
  }

  /**
   * Runs a finished job again, or fails the attempt of a job from `reserve`, which then waits for
   * `backoffMs`.
   *
   * @returns The number of attempts that the job has used, or -1 if a reserved job had none left.
   */
  async retry(id: string, backoffMs = 0): Promise<number> {
    if (this.#reservations?.has(id)) return this.#reservations.retry(id, backoffMs);
    const job = (await this.#client.getJob(id)) ?? notFound(id);
    await retryDespiteOrder((options) => job.retry(undefined, options));
    return job.attemptsMade;
  }

  /**
   * Takes the next job without a worker. Pass it to `complete`, `retry` or `deadLetter` before its
   * lease expires.
   */
  async reserve(): Promise<ReservedJob<T> | null> {
    const job = await this.#reserved().take();
    return job ? toReservedJob(job, this.workerOptions.lockDuration) : null;
  }

  async reserveBlocking(timeoutSec = 5): Promise<ReservedJob<T> | null> {
    for (const deadline = Date.now() + timeoutSec * 1000; ; await sleep(POLL_MS)) {
      const job = await this.reserve();
      if (job || Date.now() >= deadline) return job;
    }
  }

  async reserveBatch(maxBatch = 16): Promise<ReservedJob<T>[]> {
    const jobs: ReservedJob<T>[] = [];
    while (jobs.length < maxBatch) {
      const job = await this.reserve();
      if (!job) break;
      jobs.push(job);
    }
    return jobs;
  }

  /**
   * Renews the lease of a reserved job for `jobTimeoutMs`. Returns 1, or 0 if the lease is lost.
   */
  heartbeat(job: { id: string; groupId: string }, _extendMs?: number): Promise<number> {
    return this.#reserved().renew(job.id);
  }

  complete(job: { id: string; groupId: string }): Promise<void> {
    return this.completeWithMetadata(job, undefined);
  }

  /** Completes a reserved job with a result. The broker records the times and attempts itself. */
  async completeWithMetadata(
    job: { id: string; groupId: string },
    result: unknown,
    _meta?: object,
  ): Promise<void> {
    await this.#reserved().complete(job.id, result);
  }

  /** Fails a reserved job permanently. */
  async deadLetter(id: string, _groupId?: string): Promise<number> {
    await this.#reserved().fail(id);
    return 1;
  }

  /** Returns 0, because the broker requeues stalled jobs itself. */
  async cleanup(): Promise<number> {
    return 0;
  }

  /** Returns 0, because the broker starts delayed jobs itself. */
  async promoteDelayedJobs(): Promise<number> {
    return 0;
  }

  /** Returns no jobs, because the broker detects stalls itself. */
  async checkStalledJobs(
    _now?: number,
    _gracePeriod?: number,
    _maxStalledCount?: number,
  ): Promise<string[]> {
    return [];
  }

  /** Does nothing, because the broker applies ordering delays itself. */
  async startPromoter(): Promise<void> {}

  /** Does nothing. */
  async stopPromoter(): Promise<void> {}

  /** Waits for pending adds, and then disconnects. */
  async close(): Promise<void> {
    const quitRedis = this.redis?.quit?.()?.catch(() => this.redis.disconnect());
    await Promise.all([this.#client.close(), this.#reservations?.close(), quitRedis]);
  }

  #delayOf({ delay, runAt }: AddOptions<T>, orderMs: number): number {
    const own = toDelay(delay && delay > 0 ? delay : Number(runAt ?? 0) - Date.now());
    return own || (this.orderingDelayMs && toDelay(orderMs + this.orderingDelayMs - Date.now()));
  }

  async #addRepeating(data: T, opts: JobsOptions, repeat: RepeatOptions): Promise<Job<T>> {
    const [id, timestamp] = [this.#schedulerId(opts.groupId, repeat), Date.now()];
    let timing: { every?: number; offset?: number; pattern?: string; tz?: string } = repeat;
    if ("every" in repeat) {
      // Adding the same job whenever the application starts must not keep postponing its next run.
      const stored = await this.#client.getJobScheduler(id).catch(() => undefined);
      timing = { ...repeat, offset: stored ? stored.offset : (timestamp - 1) % repeat.every };
    } else timing = { ...repeat, tz: Intl.DateTimeFormat().resolvedOptions().timeZone };
    await this.#client[internal.upsertScheduler](
      id,
      { ...timing, concurrencyPolicy: "coalesce" },
      { name: JOB_NAME, data: asStored(data), opts },
      { rejectMistakes: false },
    );
    const placeholder = {
      id: `repeat:${id}`,
      name: JOB_NAME,
      data,
      groupId: opts.groupId,
      timestamp,
    };
    return new Job(
      this,
      { ...placeholder, opts: { ...opts, headers: { [BACKOFF_HEADER]: STRATEGY } } },
      "waiting",
    );
  }

  #schedulerId(groupId: string | undefined, repeat: RepeatOptions): string {
    const identity = JSON.stringify([this.#client.brokerName, groupId, repeat]);
    return `groupmq-${createHash("sha256").update(identity).digest("hex").slice(0, 24)}`;
  }

  async #read(id: string): Promise<Job<T> | undefined> {
    const stored = await findJob(this.#client[internal.connection], this.#client.brokerName, id);
    return stored && this.#toJob(stored);
  }

  #toJob(stored: api.Job): Job<T> {
    const state = toStateName(stored.state) ?? "unknown";
    return new Job(
      this,
      new ClientJob(this.#client, stored.jobId, stored),
      state === "cancelled" ? "failed" : state,
    );
  }

  async #list(state: JobState, limit: number, skip = 0): Promise<Job<T>[]> {
    const byFinishTime = state === "completed" || state === "failed";
    const connection = this.#client[internal.connection];
    const queue = this.#client.brokerName;
    const filter = { queue, states: [STATES[state]] };
    const request = { filter, view: api.JobView.FULL, byFinishTime, oldestFirst: !byFinishTime };
    return (
      await listJobs(
        connection,
        request,
        skip,
        Math.min(Math.ceil(skip + limit - 1), Number.MAX_SAFE_INTEGER),
      )
    ).map((job) => this.#toJob(job));
  }

  #ids(...states: api.JobState[]): Promise<string[]> {
    const request = {
      filter: { queue: this.#client.brokerName, states },
      oldestFirst: true,
      pageSize: 1000,
    };
    return this.#client[internal.connection].collect("ListJobs", request, ({ jobs }) =>
      jobs.map((job) => job.customId || job.jobId),
    );
  }

  #reserved(): Reservations<T> {
    this.#reservations ??= new Reservations(this.#client.brokerName, this.workerOptions);
    return this.#reservations;
  }
}

export function waitForQueueToEmpty(queue: Queue, timeoutMs?: number): Promise<boolean> {
  return queue.waitForEmpty(timeoutMs);
}

function summarize({ id, groupId, data, processedOn, finishedOn, attemptsMade, opts }: Job) {
  return {
    id,
    groupId,
    data,
    processedOn,
    finishedOn,
    attempts: attemptsMade,
    maxAttempts: opts.attempts,
  };
}

function notFound(id: string): never {
  throw new Error(`Job ${id} not found`);
}

/** A snapshot of a job. */
export class Job<T = Untyped> extends JobSnapshot<T, Queue<T>> {}

/** GroupMQ accepts the values that JSON changes, such as a Set, which the client would reject. */
function asStored<T>(data: T): T {
  return JSON.parse(toJson(data, "data"));
}

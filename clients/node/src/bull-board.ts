import * as internal from "./common/internal";
import "./bull-board-version";
import { BaseAdapter } from "@bull-board/api/dist/queueAdapters/base.js";
import type * as board from "@bull-board/api/typings/app";
import { status } from "@grpc/grpc-js";
import { AnvilError } from "./common/errors";
import type { FlowTree } from "./generated/api";
import { Job, type JobState } from "./jobs/job";
import { retryDespiteDuplicate, retryDespiteOrder } from "./jobs/retries";
import { storeScheduler, toSchedule } from "./producer/schedulers";
import type { FlowQuery } from "./queries/flows";
import { findJob, findScheduler } from "./queries/lookup";
import type { Queue } from "./queue";

const STATUSES = [
  "active",
  "waiting",
  "waiting-children",
  "completed",
  "failed",
  "delayed",
] as const;
const HTTP_STATUSES: Partial<Record<status, number>> = {
  [status.INVALID_ARGUMENT]: 400,
  [status.PERMISSION_DENIED]: 403,
  [status.ALREADY_EXISTS]: 409,
  [status.FAILED_PRECONDITION]: 409,
  [status.RESOURCE_EXHAUSTED]: 429,
};

/** Bull Board has no cancelled state, so cancelled jobs are shown as failed. */
function toStates(name: board.JobStatus | board.JobCleanStatus): JobState[] {
  if (name === "failed") return ["failed", "cancelled"];
  return STATUSES.filter((state) => state === (name === "wait" ? "waiting" : name));
}

/** Bull Board responds with an error's `statusCode`, and otherwise with 500. */
function rethrowWithStatus(error: unknown): never {
  if (error instanceof TypeError) throw Object.assign(error, { statusCode: 400 });
  if (error instanceof AnvilError)
    throw Object.assign(error, { statusCode: HTTP_STATUSES[error.code] });
  throw error;
}

async function retry(queue: Queue, job: Job, state: string | undefined): Promise<void> {
  const expected =
    (await job.getState()) === "cancelled" ? undefined : state === "completed" ? state : "failed";
  await retryDespiteDuplicate(queue[internal.connection], job.queueName, job.deduplicationId, () =>
    retryDespiteOrder((options) => job.retry(expected, options)),
  );
}

function toBoardJob(
  queue: Queue,
  job: Job,
  parent?: { id: string; queue: string },
): board.QueueJob {
  const { id, name, progress, queueName } = job;
  const flowViewFields = {
    id,
    name,
    progress,
    queueName,
    queueQualifiedName: queueName,
    opts: { parent } as object,
  };
  return {
    ...flowViewFields,
    // If a job finished without starting, Bull Board would measure its run time from 1970.
    toJSON: () => ({ ...job.toJSON(), processedOn: job.processedOn ?? job.finishedOn }),
    getState: () => job.getState().then((state) => (state === "cancelled" ? "failed" : state)),
    retry: (state) => retry(queue, job, state).catch(rethrowWithStatus),
    promote: () => job.promote(),
    remove: () => job.remove(),
    updateData: (data) => job.updateData(data),
    changeDelay: (delay) => job.changeDelay(delay),
    changePriority: (options) => job.changePriority(options),
  };
}

/** Shows a queue in Bull Board. */
export class AnvilMQAdapter extends BaseAdapter {
  constructor(
    private readonly queue: Queue,
    options: Partial<board.QueueAdapterOptions> = {},
  ) {
    // Bull Board enables its flow view only for this type.
    super("bullmq", options);
  }

  getName = () => `${this.prefix}${this.queue.brokerName}`;
  getQueueName = () => this.queue.brokerName;
  getQueueQualifiedName = () => this.queue.brokerName;
  getStatuses = (): board.Status[] => ["latest", ...STATUSES];
  getJobStatuses = () => [...STATUSES];
  getRedisInfo = async () => null;
  isPaused = () => this.queue.isPaused();
  pause = () => this.queue.pause();
  resume = () => this.queue.resume();
  empty = () => this.queue.drain(false, { includeStarted: true });
  promoteAll = () => this.queue.promoteJobs();
  obliterate = (options?: board.ObliterateOptions) =>
    this.queue.obliterate({ ...options, removeSchedulers: true });
  getJobLogs = async (id: string) => (await this.queue.getJobLogs(id)).logs;
  getGlobalConcurrency = () => this.queue.getGlobalConcurrency();
  setGlobalConcurrency = (concurrency: number) => this.queue.setGlobalConcurrency(concurrency);
  getJobSchedulers = () => this.queue.getJobSchedulers();
  getJobSchedulersCount = () => this.queue.getJobSchedulersCount();
  getMetrics = (type: board.MetricsType, start?: number, end?: number) =>
    this.queue.getMetrics(type, start, end);
  removeJobScheduler = (id: string) => this.queue.removeJobScheduler(id);
  override getQueueDefaultJobOptions = () => ({ ...this.queue.defaultJobOptions });

  override get supportsJobSchedulerUpdate(): boolean {
    return true;
  }

  override get supportsJobSchedulerRun(): boolean {
    return true;
  }

  async addJob(
    name: string,
    data: unknown,
    options: board.QueueJobOptions,
  ): Promise<board.QueueJob> {
    return toBoardJob(
      this.queue,
      await this.queue.add(name, data, options).catch(rethrowWithStatus),
    );
  }

  async getJob(id: string): Promise<board.QueueJob | undefined> {
    const job = await this.queue.getJob(id);
    if (!job?.parentId) return job && toBoardJob(this.queue, job);
    // The job can still be shown if its parent is in a queue that the token cannot read.
    const parent = (
      await this.queue[internal.connection]
        .call("GetJob", { jobId: job.parentId })
        .catch(() => undefined)
    )?.job;
    return toBoardJob(
      this.queue,
      job,
      parent ? { id: parent.customId || parent.jobId, queue: parent.queue } : undefined,
    );
  }

  async getJobs(
    statuses: board.JobStatus[],
    start?: number,
    end?: number,
  ): Promise<board.QueueJob[]> {
    const states = statuses.flatMap(toStates);
    return states.length
      ? (await this.queue.getJobs(states, start, end)).map((job) => toBoardJob(this.queue, job))
      : [];
  }

  async getJobCounts(): Promise<board.JobCounts> {
    const { cancelled, ...counts } = await this.queue.getJobCounts();
    return { ...counts, failed: counts.failed + cancelled };
  }

  async clean(name: board.JobCleanStatus, graceMs: number): Promise<void> {
    for (const state of toStates(name)) await this.queue.clean(graceMs, 0, state);
  }

  override async getWorkers(): Promise<board.QueueWorker[]> {
    const workers = await this.queue.getWorkers();
    return workers.map(({ id = "", name, addr = "", age }) => ({
      id,
      name: name || null,
      addr,
      age: Number(age),
    }));
  }

  async runJobSchedulerNow(id: string): Promise<board.QueueJob | "not-found"> {
    const job = await this.queue.triggerJobScheduler(id);
    return job ? toBoardJob(this.queue, job) : "not-found";
  }

  async createJobScheduler(
    id: string,
    name: string,
    data: unknown,
    repeat: board.JobSchedulerRepeatOptions,
  ): Promise<"created"> {
    await this.queue.upsertJobScheduler(id, repeat, { name, data }).catch(rethrowWithStatus);
    return "created";
  }

  async updateJobScheduler(
    name: string,
    repeat: board.JobSchedulerRepeatOptions,
  ): Promise<board.JobSchedulerUpdateResult> {
    const connection = this.queue[internal.connection];
    const spec = (await findScheduler(connection, name))?.spec;
    if (spec?.job?.queue !== this.queue.brokerName) return "not-found";
    try {
      // Keep the settings that Bull Board's form does not show.
      const { startAtMs, jitterMs, offsetMs = 0 } = spec.schedule ?? {};
      const { everyWeeks, excludeDates, businessDay } = spec.schedule ?? {};
      const schedule = {
        ...toSchedule(repeat),
        everyWeeks,
        excludeDates,
        businessDay,
        startAtMs,
        jitterMs,
        offsetMs: offsetMs % (repeat.every ?? 1),
      };
      await storeScheduler(connection, { scheduler: { name, spec: { ...spec, schedule } } });
      return "updated";
    } catch (error) {
      if (error instanceof AnvilError && error.code !== status.INVALID_ARGUMENT) throw error;
      return "invalid-schedule";
    }
  }

  /** Returns the part of BullMQ's FlowProducer that the flow view uses. */
  async getFlowProducer() {
    const { queue } = this;
    const connection = queue[internal.connection];
    const toNode = ({ job, children }: FlowTree): object => ({
      job: job && toBoardJob(queue, new Job(queue, job.jobId, job)),
      children: children.map(toNode),
    });
    return {
      async getFlow({ id, queueName, depth, maxChildren }: FlowQuery) {
        const jobId = (await findJob(connection, queueName, id))?.jobId ?? id;
        const { root } = await connection.call("GetFlow", { jobId, depth, maxChildren });
        return root && toNode(root);
      },
    };
  }
}

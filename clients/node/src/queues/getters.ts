import { EventEmitter } from "node:events";
import { ignoreNotFound } from "../common/errors";
import * as internal from "../common/internal";
import type { Untyped } from "../common/payloads";
import { text } from "../common/validation";
import * as api from "../generated/api";
import { checkFinishedState, type FinishedState, type JobFields } from "../jobs/base";
import { MAX_STORED_LINES } from "../jobs/reporter";
import { findJob } from "../queries/lookup";
import type { Request } from "../transport/codec";
import { Connection } from "../transport/connection";
import { type BaseOptions, readSettings } from "../transport/settings";
import { resolveRange, selectRange } from "./ranges";

/** The states that have a method of their own, such as `getFailed`. */
type ListedState =
  "waiting" | "prioritized" | "delayed" | "active" | "waiting-children" | "completed" | "failed";

export interface Metrics {
  /**
   * `count` is the total. The current minute, which started at `prevTS`, has `count` minus
   * `prevCount` jobs.
   */
  meta: { count: number; prevTS: number; prevCount: number };
  /** One count per finished minute, newest first. */
  data: number[];
  count: number;
}

const METRICS_HISTORY_MS = 86_400_000;

/**
 * The methods that read a queue, which the client's `Queue` shares with the one in the BullMQ
 * layer.
 */
export abstract class QueueGetters<
  J,
  Events extends Record<keyof Events, Untyped[]>,
> extends EventEmitter<Events> {
  /** @internal The queue's jobs and the Bull Board adapter share this connection. */
  readonly [internal.connection]: Connection;

  /** @param brokerName The broker's name for the queue, which includes any prefix. */
  constructor(
    readonly brokerName: string,
    connection: BaseOptions["connection"],
  ) {
    super();
    this[internal.connection] = new Connection(readSettings(connection));
  }

  abstract getJobs(states: ListedState, start?: number, end?: number, asc?: boolean): Promise<J[]>;

  /** Returns the total number of jobs in the given states. */
  abstract getJobCountByTypes(...states: ListedState[]): Promise<number>;

  protected abstract [internal.toJob](brokerId: string, fields: JobFields): J;

  /** Returns the job, or undefined if it is not in this queue. */
  async getJob(id: string): Promise<J | undefined> {
    const job = await this[internal.find](id);
    return job && this[internal.toJob](job.jobId, job);
  }

  getWaiting(start = 0, end = -1): Promise<J[]> {
    return this.getJobs("waiting", start, end, true);
  }

  getPrioritized(start = 0, end = -1): Promise<J[]> {
    return this.getJobs("prioritized", start, end, true);
  }

  getDelayed(start = 0, end = -1): Promise<J[]> {
    return this.getJobs("delayed", start, end, true);
  }

  getActive(start = 0, end = -1): Promise<J[]> {
    return this.getJobs("active", start, end, true);
  }

  getWaitingChildren(start = 0, end = -1): Promise<J[]> {
    return this.getJobs("waiting-children", start, end, true);
  }

  getCompleted(start = 0, end = -1): Promise<J[]> {
    return this.getJobs("completed", start, end, false);
  }

  getFailed(start = 0, end = -1): Promise<J[]> {
    return this.getJobs("failed", start, end, false);
  }

  /** Returns the number of jobs that are neither running nor finished. */
  count(): Promise<number> {
    return this.getJobCountByTypes("waiting", "prioritized", "delayed", "waiting-children");
  }

  getWaitingCount(): Promise<number> {
    return this.getJobCountByTypes("waiting");
  }

  getPrioritizedCount(): Promise<number> {
    return this.getJobCountByTypes("prioritized");
  }

  getDelayedCount(): Promise<number> {
    return this.getJobCountByTypes("delayed");
  }

  getActiveCount(): Promise<number> {
    return this.getJobCountByTypes("active");
  }

  getWaitingChildrenCount(): Promise<number> {
    return this.getJobCountByTypes("waiting-children");
  }

  getCompletedCount(): Promise<number> {
    return this.getJobCountByTypes("completed");
  }

  getFailedCount(): Promise<number> {
    return this.getJobCountByTypes("failed");
  }

  /** Returns a range of log lines, as in `getJobs`, and the total number of lines. */
  async getJobLogs(
    id: string,
    start = 0,
    end = -1,
    asc = true,
  ): Promise<{ logs: string[]; count: number }> {
    const jobId = (await this[internal.find](id, api.JobView.BASIC))?.jobId ?? id;
    if (start !== 0 || end !== -1) {
      const { total: count } = await this[internal.connection].call("ListJobLogs", {
        jobId,
        skip: MAX_STORED_LINES,
      });
      const [first, last] = resolveRange(start, Math.min(end, count - 1), count);
      if (last < first) return { logs: [], count };
      const request = { jobId, skip: asc ? first : count - 1 - last, pageSize: last - first + 1 };
      const logs = (await this[internal.connection].call("ListJobLogs", request)).lines.map(
        ({ line }) => line,
      );
      return { logs: asc ? logs : logs.reverse(), count };
    }
    const lines = await this[internal.connection].collect(
      "ListJobLogs",
      { jobId },
      (page) => page.lines,
    );
    return {
      logs: selectRange(lines, start, end, asc).map(({ line }) => line),
      count: lines.length,
    };
  }

  /** Returns the ID of the job that holds a deduplication ID. */
  async getDeduplicationJobId(deduplicationId: string): Promise<string | null> {
    text(deduplicationId, "id");
    const request = { queue: this.brokerName, deduplicationId };
    const jobId = (
      await this[internal.connection].call("GetDeduplication", request).catch(ignoreNotFound)
    )?.jobId;
    return jobId ? (await this[internal.find](jobId, api.JobView.BASIC))?.customId || jobId : null;
  }

  async isPaused(): Promise<boolean> {
    return (await this[internal.describe]())?.config?.paused ?? false;
  }

  /** Returns whether the queue has as many active jobs as its global concurrency allows. */
  async isMaxed(): Promise<boolean> {
    const queue = await this[internal.describe]();
    return (queue?.counts?.active ?? 0) >= (queue?.config?.maxActive || Infinity);
  }

  async getGlobalConcurrency(): Promise<number | null> {
    return (await this[internal.describe]())?.config?.maxActive || null;
  }

  async getGlobalRateLimit(): Promise<{ max: number; duration: number } | null> {
    const limit = (await this[internal.describe]())?.config?.rateLimit;
    return limit?.max ? { max: limit.max, duration: limit.windowMs } : null;
  }

  /**
   * Returns the milliseconds until a rate limit lets the next job start, or 0 if none is holding
   * jobs back.
   */
  async getRateLimitTtl(): Promise<number> {
    return Math.max(0, ((await this[internal.describe]())?.rateLimitedUntilAtMs ?? 0) - Date.now());
  }

  /** Lists the connected workers. `age` is the number of seconds since one connected. */
  async getWorkers(): Promise<Record<string, string>[]> {
    const workers = await this[internal.connection].collect(
      "ListWorkers",
      { queue: this.brokerName },
      (page) => page.workers,
    );
    return workers.map(({ identity, connectedAtMs }) => ({
      id: identity?.workerId ?? "",
      name: identity?.name ?? "",
      addr: identity?.pod ?? "",
      age: String(Math.floor((Date.now() - connectedAtMs) / 1000)),
    }));
  }

  async getWorkersCount(): Promise<number> {
    const request = { queue: this.brokerName, countOnly: true, pageSize: 1000 };
    return this[internal.connection].sum("ListWorkers", request, (page) => page.count);
  }

  /**
   * Returns the numbers of jobs that finished per minute since the broker started, for up to 24
   * hours.
   */
  async getMetrics(state: FinishedState, start = 0, end = -1): Promise<Metrics> {
    checkFinishedState(state, "type");
    const request = { queue: this.brokerName, startAtMs: Date.now() - METRICS_HISTORY_MS };
    const points =
      (await this[internal.connection].call("GetQueueMetrics", request).catch(ignoreNotFound))
        ?.points ?? [];
    const [current = 0, ...history] = points.map((point) => point[state]).reverse();
    const prevCount = history.reduce((total, count) => total + count, 0);
    return {
      meta: { count: prevCount + current, prevCount, prevTS: points.at(-1)?.atMs ?? 0 },
      data: selectRange(history, start, end, true),
      count: history.length,
    };
  }

  /** Resolves once the broker responds. Calling this is optional. */
  async waitUntilReady(): Promise<void> {
    await this[internal.connection].call("GetServerInfo", {});
  }

  protected [internal.find](id: string, view?: api.JobView): Promise<api.Job | undefined> {
    return findJob(this[internal.connection], this.brokerName, id, view);
  }

  protected async [internal.describe](
    options: Request<"GetQueue"> = {},
  ): Promise<api.Queue | undefined> {
    const request = { ...options, queue: this.brokerName };
    return (
      (await this[internal.connection].call("GetQueue", request).catch(ignoreNotFound))?.queue ??
      undefined
    );
  }
}

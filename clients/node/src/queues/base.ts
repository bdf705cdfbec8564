import { status } from "@grpc/grpc-js";
import { notify } from "../common/async";
import { AnvilError, hasReason, ignoreNotFound } from "../common/errors";
import * as internal from "../common/internal";
import type { Init } from "../common/payloads";
import { toJson, type Untyped } from "../common/payloads";
import { anything, integer, milliseconds, shape, string, text } from "../common/validation";
import * as api from "../generated/api";
import { checkFinishedState, type FinishedState, type JobProgress } from "../jobs/base";
import { removeJob } from "../jobs/removals";
import { Reporter } from "../jobs/reporter";
import { describeOvertaken, warnAboutRetry } from "../jobs/retry-warnings.js";
import { JobProducer } from "../producer/adds";
import type { FlowNode } from "../producer/flow-nodes";
import { FlowWriter } from "../producer/flows";
import type { Spec } from "../producer/job-options";
import { holdQueue } from "../producer/queue-limits";
import { MAX_BATCH_ITEMS } from "../transport/batches";
import type { Request } from "../transport/codec";
import { QueueGetters } from "./getters";
import { SchedulerList, type SchedulerSelection } from "./schedulers";

/** Settings that the broker stores. They apply to every client of the queue. */
export interface QueueSettings {
  /** Maximum number of completed jobs to keep. */
  keepCompleted?: number;
  /** Maximum number of failed and cancelled jobs to keep. */
  keepFailed?: number;
  /** A grouped job cannot start until this long after its `orderMs`. */
  orderingDelayMs?: number;
  /** Maximum number of active or suspended jobs per group. */
  groupConcurrency?: number;
  /**
   * The queue that receives a dead letter with the same payload whenever a job fails permanently.
   */
  deadLetterQueue?: string;
  /**
   * Name of the dead letter. Each of the two defaults to the failed job's value. Set both to ""
   * to add no dead letters.
   */
  deadLetterJob?: string;
}

export interface RetryJobsOptions {
  /** Defaults to "failed". */
  state?: FinishedState;
  /** Retry only the jobs that finished by this time. */
  timestamp?: number;
  /** BullMQ's batch size, which has no effect here. */
  count?: number;
}

const checkSettings = shape<QueueSettings>({
  keepCompleted: integer(1),
  keepFailed: integer(1),
  orderingDelayMs: milliseconds,
  groupConcurrency: integer(1),
  deadLetterQueue: string,
  deadLetterJob: string,
});
const checkRetryJobs = shape<RetryJobsOptions>({
  state: checkFinishedState,
  timestamp: milliseconds,
  count: anything,
});

/**
 * The methods that change a queue, which the client's `Queue` shares with the one in the BullMQ
 * layer.
 */
export abstract class QueueBase<
  J,
  Events extends Record<keyof Events, Untyped[]>,
> extends QueueGetters<J, Events> {
  readonly #producer = new JobProducer(this[internal.connection]);
  readonly #flows = new FlowWriter(this[internal.connection]);

  /** Stops deliveries to all workers. Jobs that they already hold can finish. */
  async pause(): Promise<void> {
    await this[internal.connection].call("PauseQueue", { queue: this.brokerName });
    notify(this, "paused");
  }

  async resume(): Promise<void> {
    await this[internal.connection]
      .call("ResumeQueue", { queue: this.brokerName })
      .catch(ignoreNotFound);
    notify(this, "resumed");
  }

  /** Changes the given settings and keeps the others. */
  async configure(settings: QueueSettings): Promise<void> {
    checkSettings(settings, "settings");
    const { keepCompleted, keepFailed, ...others } = settings;
    await this[internal.update]({ maxCompleted: keepCompleted, maxFailed: keepFailed, ...others });
  }

  /** Limits the number of active jobs across all workers. Use 0 to remove the limit. */
  async setGlobalConcurrency(concurrency: number): Promise<void> {
    integer(0)(concurrency, "concurrency");
    await this[internal.update]({ maxActive: concurrency });
  }

  async removeGlobalConcurrency(): Promise<void> {
    await this[internal.update]({ maxActive: 0 });
  }

  async removeGlobalRateLimit(): Promise<void> {
    await this[internal.update]({ rateLimit: { max: 0 } });
  }

  /** Keeps all workers from starting jobs for this many milliseconds. */
  rateLimit(durationMs: number): Promise<void> {
    return holdQueue(this[internal.connection], this.brokerName, durationMs);
  }

  /**
   * Ends `rateLimit`, and starts a new window for the workers' limiters. Returns 1 if jobs were
   * being held back.
   */
  async removeRateLimitKey(): Promise<number> {
    const wasLimited = (await this.getRateLimitTtl()) > 0;
    const request = { queue: this.brokerName, durationMs: 0, resetWorkerLimits: true };
    await this[internal.connection].call("RateLimitFor", request).catch(ignoreNotFound);
    return wasLimited ? 1 : 0;
  }

  /**
   * Releases a deduplication ID, so that the next job with it is added. Returns 1 if it was in use,
   * and otherwise 0.
   */
  async removeDeduplicationKey(deduplicationId: string): Promise<number> {
    text(deduplicationId, "id");
    const request = { queue: this.brokerName, deduplicationId };
    return (
      await this[internal.connection]
        .callOnce("ReleaseDeduplication", request)
        .catch(ignoreNotFound)
    )?.released
      ? 1
      : 0;
  }

  /** Deletes a job and its descendants. Returns 0 if any of them is running, and otherwise 1. */
  async remove(id: string, { removeChildren = true } = {}): Promise<number> {
    const job = await this[internal.find](id, api.JobView.BASIC);
    if (job?.childCount && !removeChildren) {
      throw new TypeError(
        "options.removeChildren: must be true, because a job is always removed with its children",
      );
    }
    try {
      if (job)
        await removeJob(
          this[internal.connection],
          job.jobId,
          this[internal.keepsOutcomesForParents],
        );
    } catch (error) {
      if (hasReason(error, "JOB_ACTIVE")) return 0;
      throw error;
    }
    notify(this, "removed", id);
    return 1;
  }

  async updateJobProgress(id: string, progress: JobProgress): Promise<void> {
    await (await this.#reporter(id)).progress(toJson(progress, "progress"));
    notify(this, "progress", id, progress);
  }

  /**
   * Appends a line to a job's log, keeps the last `keepLogs` lines, and returns the number of
   * lines.
   */
  async addJobLog(id: string, line: string, keepLogs?: number): Promise<number> {
    return (await this.#reporter(id, keepLogs || undefined)).log(line);
  }

  /** Ends the delay of every delayed job. */
  async promoteJobs(_options?: { count?: number }): Promise<void> {
    await this[internal.connection]
      .collect("PromoteJobs", { filter: { queue: this.brokerName } }, () => [])
      .catch(ignoreNotFound);
  }

  /** Waits for pending adds, and then disconnects. */
  async close(): Promise<void> {
    await Promise.all([this.#producer.close(), this.#flows.close()]);
    this[internal.connection].close();
  }

  /** Whether a removal keeps a finished child until its parent no longer needs its outcome. */
  protected get [internal.keepsOutcomesForParents](): boolean {
    return false;
  }

  /** Adds a job, or a child of an existing job, and returns the broker's ID for it. */
  protected [internal.addOne](job: Spec | FlowNode): Promise<string> {
    return "job" in job ? this.#flows.add(job).then(({ jobId }) => jobId) : this.#producer.add(job);
  }

  /** Adds the independent jobs in atomic batches, and then the children of existing jobs. */
  protected async [internal.addMany](jobs: (Spec | FlowNode)[]): Promise<string[]> {
    const children = jobs.filter((job) => "job" in job);
    if (!children.length) return this.#producer.addBulk(jobs as Spec[]);
    const ids = (
      await this.#producer.addBulk(jobs.filter((job): job is Spec => !("job" in job)))
    ).values();
    const childIds = (await this.#flows.addBulk(children)).map(({ jobId }) => jobId).values();
    return jobs.map((job) => ("job" in job ? childIds : ids).next().value as string);
  }

  protected async [internal.update](config: Init<api.QueueConfig>): Promise<void> {
    await this[internal.connection].call("UpdateQueue", { queue: this.brokerName, config });
  }

  protected async [internal.limitRate](
    max: number,
    windowMs: number,
    strict: boolean,
  ): Promise<void> {
    integer(0)(max, "max");
    milliseconds(windowMs, "duration");
    await this[internal.update]({ rateLimit: { max, windowMs, strict } });
  }

  /**
   * Reports the jobs that were skipped. A request is not resent, because that could run a job
   * twice.
   */
  protected async [internal.retryAll](
    options: RetryJobsOptions,
    {
      keepAttempts = false,
      cancelled = false,
      skipCompensated = true,
      includeOld = false,
      includeOvertaken = false,
    } = {},
  ): Promise<{ skipped: number; compensated: string[] }> {
    checkRetryJobs(options, "options");
    const failed = cancelled
      ? [api.JobState.FAILED, api.JobState.CANCELLED]
      : [api.JobState.FAILED];
    const states = options.state === "completed" ? [api.JobState.COMPLETED] : failed;
    const filter = {
      queue: this.brokerName,
      states,
      finishedBeforeAtMs: options.timestamp && options.timestamp + 1,
    };
    let pageToken = "";
    let skipped = 0;
    let overtaken = 0;
    const compensated: string[] = [];
    const warnings: string[] = [];
    do {
      const page = await this[internal.connection]
        .callOnce("RetryJobs", {
          filter,
          keepAttempts,
          includeCompensated: !skipCompensated,
          includeOld,
          includeOvertaken,
          pageToken,
        })
        .catch(ignoreNotFound);
      pageToken = page?.nextPageToken ?? "";
      skipped += page?.skippedCount ?? 0;
      overtaken += page?.overtakenCount ?? 0;
      compensated.push(...(page?.compensatedJobIds ?? []));
      warnings.push(...(page?.warnings ?? []));
    } while (pageToken);
    if (overtaken) warnings.push(describeOvertaken(overtaken));
    warnAboutRetry(`queue ${this.brokerName}`, { warnings });
    return { skipped, compensated };
  }

  protected async [internal.drainJobs](request: Request<"DrainQueue">): Promise<void> {
    await this[internal.connection]
      .collect("DrainQueue", { ...request, queue: this.brokerName }, () => [])
      .catch(ignoreNotFound);
  }

  /**
   * Removes up to `limit` jobs that are older than `grace` milliseconds, and returns the broker's
   * responses.
   */
  protected async [internal.cleanJobs](
    grace: number,
    limit: number,
    selection: Request<"CleanQueue">,
  ): Promise<api.CleanQueueResponse[]> {
    milliseconds(grace, "grace");
    integer(0, Number.MAX_SAFE_INTEGER)(limit, "limit");
    const request = {
      ...selection,
      queue: this.brokerName,
      olderThanMs: grace,
      pageToken: "",
      limit: 0,
    };
    const pages: api.CleanQueueResponse[] = [];
    let remaining = limit || Infinity;
    do {
      request.limit = Math.min(remaining, MAX_BATCH_ITEMS);
      // Resending after a lost response could remove more jobs than the limit allows.
      const page = await this[internal.connection]
        .callOnce("CleanQueue", request)
        .catch(ignoreNotFound);
      if (!page) break;
      pages.push(page);
      remaining -= page.removedCount;
      request.pageToken = page.nextPageToken;
    } while (request.pageToken && remaining > 0);
    return pages;
  }

  protected async [internal.removeEverything](
    force: boolean | undefined,
    removeSchedulers: boolean | undefined,
  ): Promise<void> {
    const request = {
      queue: this.brokerName,
      confirm: this.brokerName,
      force,
      removeSchedulers,
      keepForParent: this[internal.keepsOutcomesForParents],
    };
    await this[internal.connection]
      .collect("ObliterateQueue", request, () => [])
      .catch(ignoreNotFound);
  }

  protected [internal.schedulerList](selection?: SchedulerSelection): SchedulerList {
    return new SchedulerList(this[internal.connection], this.brokerName, selection);
  }

  async getJobSchedulersCount(): Promise<number> {
    return this[internal.schedulerList]().count();
  }

  async #reporter(id: string, keepLines?: number): Promise<Reporter> {
    const job = await this[internal.find](id, api.JobView.BASIC);
    if (job) return new Reporter(this[internal.connection], job.jobId, undefined, keepLines);
    throw new AnvilError({
      code: status.NOT_FOUND,
      reason: "JOB_NOT_FOUND",
      message: `Missing key for job ${id}.`,
    });
  }
}

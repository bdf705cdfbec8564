import { status } from "@grpc/grpc-js";
import type { Attempt } from "../attempts/attempt";
import { AnvilError, describeReason } from "../common/errors";
import * as internal from "../common/internal";
import { decodePayload, encodeWithoutLosses, type Untyped } from "../common/payloads";
import { boolean, shape } from "../common/validation";
import * as api from "../generated/api";
import type { JobsOptions } from "../producer/job-options";
import { FAILED } from "../queries/children";
import { type WaitOptions, waitForJob } from "../queries/wait";
import {
  checkFinishedState,
  type FinishedState,
  JobBase,
  type JobFields,
  type JobOwner,
  type RetryOptions,
} from "./base";
import { ALREADY_RETRIED, warnAboutRetry } from "./retry-warnings.js";

export const STATES = {
  waiting: api.JobState.WAITING,
  delayed: api.JobState.DELAYED,
  active: api.JobState.ACTIVE,
  "waiting-children": api.JobState.WAITING_CHILDREN,
  completed: api.JobState.COMPLETED,
  failed: api.JobState.FAILED,
  cancelled: api.JobState.CANCELLED,
};
export type JobState = keyof typeof STATES;
export const STATE_NAMES = Object.keys(STATES) as JobState[];

export function toStateName(state: api.JobState | undefined): JobState | undefined {
  return STATE_NAMES.find((name) => STATES[name] === state);
}

const checkRetry = shape<RetryOptions>({
  resetAttemptsMade: boolean,
  restart: boolean,
  force: boolean,
});

/** One of a schedule's times. */
export interface JobTick {
  at: Date;
  /** The date in the schedule's time zone, such as "2030-01-31". */
  date: string;
}

function toTick(atMs: number | undefined, date: string | undefined): JobTick | undefined {
  return atMs && date ? { at: new Date(atMs), date } : undefined;
}

/** A snapshot of a job. Call `Queue.getJob` for its current values. */
export class Job<Data = Untyped, Result = Untyped, Name extends string = string> extends JobBase<
  Data,
  Result,
  Name
> {
  /** The broker's name for the queue, which includes any prefix. */
  readonly queueName: string;
  readonly groupId: string | undefined;
  readonly opts: Pick<
    JobsOptions,
    "attempts" | "priority" | "groupId" | "orderMs" | "headers" | "labels"
  >;
  /** The broker's ID for the parent in a flow. Only `getJob` and `getJobs` load it. */
  readonly parentId: string | undefined;
  /** The scheduled time of a job that a scheduler added. Only a processor's job has it. */
  readonly tick: JobTick | undefined;
  /** The schedule's time before `tick`, whether or not that ran. Only a processor's job has it. */
  readonly previousTick: JobTick | undefined;
  /** The scheduled fire time, if a scheduler added the job. */
  readonly tickAt: Date | undefined;

  /** Jobs are created by `Queue`, `FlowProducer` and `Worker`. */
  constructor(owner: JobOwner, brokerId: string, fields: JobFields, attempt?: Attempt) {
    super(owner, brokerId, fields, attempt);
    const { maxAttempts, policy, priority, orderKey, headers, labels } = fields as Partial<
      api.Job & api.Delivery
    >;
    this.queueName = fields.queue as string;
    this.groupId = fields.groupId || undefined;
    this.opts = { attempts: maxAttempts ?? policy?.maxAttempts, priority, headers, labels };
    if (this.groupId) Object.assign(this.opts, { groupId: this.groupId, orderMs: orderKey });
    this.parentId = fields.parentIds?.[0];
    const delivery = fields as Partial<api.Delivery>;
    this.tick = toTick(delivery.tickAtMs, delivery.tickDate);
    this.previousTick = toTick(delivery.previousTickAtMs, delivery.previousTickDate);
    this.tickAt = fields.tickAtMs ? new Date(fields.tickAtMs) : undefined;
  }

  /**
   * Appends a line to the job's log, and resolves once the broker has stored it. Calls that are not
   * awaited are batched.
   */
  async log(line: string): Promise<void> {
    await this[internal.reporter].log(line);
  }

  /** Returns the current state, or "unknown" if the job has been removed. */
  async getState(): Promise<JobState | "unknown"> {
    return toStateName((await this[internal.read](api.JobView.BASIC))?.state) ?? "unknown";
  }

  /**
   * Waits for the job to finish and returns its result.
   *
   * @throws AnvilError with the reason JOB_FAILED, JOB_CANCELLED, WAIT_TIMEOUT or JOB_NOT_FOUND.
   */
  async waitUntilFinished(options: WaitOptions = {}): Promise<Result> {
    const outcome = await waitForJob(
      this[internal.connection],
      this.queueName,
      this[internal.brokerId],
      options,
    );
    if (outcome.state === STATES.completed)
      return decodePayload(outcome.result, outcome.resultContentType) as Result;
    const reason = `JOB_${api.JobState[outcome.state]}`;
    throw new AnvilError({ code: status.ABORTED, reason, message: outcome.failure });
  }

  /**
   * Returns the error messages of the failed and cancelled children, indexed by each child's `key`.
   */
  async getIgnoredChildrenFailures(): Promise<Record<string, string>> {
    const children = await this[internal.children](true, FAILED);
    return Object.fromEntries(
      children.map(({ key, error, finishReason }) => [
        key,
        error?.message ?? describeReason(finishReason),
      ]),
    );
  }

  override async updateData(data: Data): Promise<void> {
    encodeWithoutLosses(data, "data");
    await super.updateData(data);
  }

  /**
   * Runs a finished job again.
   *
   * @param state Fail unless the job is in this state. Pass "completed" to repeat a completed job.
   */
  async retry(state?: FinishedState, options: RetryOptions = {}): Promise<void> {
    if (state !== undefined) checkFinishedState(state, "state");
    checkRetry(options, "options");
    const { resetAttemptsMade: resetAttempts, restart, force } = options;
    await this[internal.requeue]({
      ifState: state && STATES[state],
      resetAttempts,
      restart,
      force,
    });
  }

  /**
   * Sends a dead letter back to the queue in which it failed, and deletes it. Returns the job that
   * will run.
   *
   * @param options `force` works as in `retry`.
   */
  async redrive(options: { force?: boolean } = {}): Promise<{ id: string; queueName: string }> {
    shape({ force: boolean })(options, "options");
    const response = await this[internal.connection].callOnce("RedriveJob", {
      force: options.force,
      jobId: this[internal.brokerId],
    });
    if (response.alreadyRetried) response.warnings.push(ALREADY_RETRIED);
    warnAboutRetry(`job ${response.jobId}`, response);
    return { id: response.jobId, queueName: response.queue };
  }

  /** Completes a job that came from `worker.getNextJob`. */
  moveToCompleted(result: Result, token?: string): Promise<void> {
    return this[internal.complete](result, token);
  }

  /**
   * Fails the attempt of a job that came from `worker.getNextJob`. The job is retried if it has
   * attempts left.
   */
  moveToFailed(error: Error, token?: string): Promise<void> {
    return this[internal.fail](error, token);
  }

  toJSON() {
    const { token: _, ...fields } = { ...(this as Job<Data, Result, Name>) };
    return fields;
  }
}

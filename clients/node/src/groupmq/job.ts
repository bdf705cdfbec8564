import type { Untyped } from "../common/payloads";
import type { Job as ClientJob } from "../jobs/job";
import { toMaxAttempts } from "./options";

export type Status =
  | "latest"
  | "active"
  | "waiting"
  | "waiting-children"
  | "prioritized"
  | "completed"
  | "failed"
  | "delayed"
  | "paused";

/** The job that a handler receives. Times are in Unix milliseconds. */
export interface ReservedJob<T = Untyped> {
  id: string;
  groupId: string;
  data: T;
  /** Number of attempts that have failed. */
  attempts: number;
  maxAttempts: number;
  timestamp: number;
  orderMs: number;
  /** When the lease would expire if it were not renewed. */
  deadlineAt: number;
}

export function toReservedJob<T>(job: ClientJob<T>, leaseMs: number): ReservedJob<T> {
  const { id, groupId = "", data, attemptsMade: attempts, timestamp, opts } = job;
  const maxAttempts = toMaxAttempts(opts);
  const deadlineAt = (job.processedOn ?? Date.now()) + leaseMs;
  return {
    id,
    groupId,
    data,
    attempts,
    maxAttempts,
    timestamp,
    orderMs: opts.orderMs ?? timestamp,
    deadlineAt,
  };
}

/** The fields of the client's job that a `Job` is built from. */
export type Source<T> = Pick<ClientJob<T>, "id" | "name" | "data" | "timestamp" | "opts"> &
  Partial<ClientJob<T>>;

/** The methods of a queue that a job's own methods call. */
export interface JobActions<T> {
  changeDelay(id: string, delay: number): Promise<boolean>;
  promote(id: string): Promise<unknown>;
  remove(id: string): Promise<unknown>;
  retry(id: string): Promise<unknown>;
  updateData(id: string, data: T): Promise<void>;
}

/**
 * The implementation of `Job`. The queue's type is a parameter, so that this module does not depend
 * on it.
 */
export class JobSnapshot<T, Queue extends JobActions<T>> {
  readonly id: string;
  readonly name: string;
  readonly data: T;
  readonly groupId: string;
  /** Number of attempts that have failed. */
  readonly attemptsMade: number;
  /** `delay` is the time that remained when the job was read. */
  readonly opts: { attempts: number; delay?: number };
  readonly processedOn?: number;
  readonly finishedOn?: number;
  readonly failedReason: string;
  readonly stacktrace?: string;
  readonly returnvalue?: Untyped;
  readonly timestamp: number;
  readonly orderMs?: number;

  /** Jobs are created by `Queue` and `Worker`. */
  constructor(
    readonly queue: Queue,
    source: Source<T>,
    readonly status: Status | "unknown",
  ) {
    const delay = source.timestamp + (source.delay ?? 0) - Date.now();
    this.id = source.id;
    this.name = source.name;
    this.data = source.data;
    this.groupId = source.groupId ?? "";
    this.attemptsMade = (source.attemptsMade ?? 0) - (status === "completed" ? 1 : 0);
    this.opts = {
      attempts: toMaxAttempts(source.opts),
      delay: status === "delayed" && delay > 0 ? delay : undefined,
    };
    this.processedOn = source.processedOn;
    this.finishedOn = source.finishedOn;
    this.failedReason = (source.failedReason || undefined) as string;
    this.stacktrace = source.stacktrace?.at(-1);
    this.returnvalue = status === "completed" ? source.returnvalue : undefined;
    this.timestamp = source.timestamp;
    this.orderMs = source.opts.orderMs;
  }

  /** Returns `status`. Call `queue.getJob` for the current state. */
  async getState(): Promise<Status | "stuck" | "unknown"> {
    return this.status;
  }

  changeDelay(delay: number): Promise<boolean> {
    return this.queue.changeDelay(this.id, delay);
  }

  async promote(): Promise<void> {
    await this.queue.promote(this.id);
  }

  async remove(): Promise<void> {
    await this.queue.remove(this.id);
  }

  async retry(_state?: "completed" | "failed"): Promise<void> {
    await this.queue.retry(this.id);
  }

  updateData(data: T): Promise<void> {
    return this.queue.updateData(this.id, data);
  }

  update(data: T): Promise<void> {
    return this.updateData(data);
  }

  toJSON() {
    const { queue: _, stacktrace, ...fields } = { ...(this as JobSnapshot<T, Queue>) };
    return { ...fields, stacktrace: stacktrace ? [stacktrace] : null, progress: 0 };
  }
}

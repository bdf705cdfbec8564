import type { Attempt } from "../attempts/attempt";
import { notify } from "../common/async";
import type { AnvilError } from "../common/errors";
import * as internal from "../common/internal";
import { toBrokerName } from "../common/names";
import type { Untyped } from "../common/payloads";
import { callable, checkName, shape, text } from "../common/validation";
import type { JobFields, JobProgress } from "../jobs/base";
import { Job } from "../jobs/job";
import { WorkerBase } from "./base";
import { WORKER_FIELDS, type WorkerOptions } from "./options";

/**
 * Runs one job. `signal` is passed only to functions that declare it, and is always available as
 * `job.signal`.
 */
export type Processor<Data = Untyped, Result = Untyped, Name extends string = string> = (
  job: Job<Data, Result, Name>,
  token: string,
  signal: AbortSignal,
) => Result | Promise<Result>;

export interface WorkerEvents<Data, Result, Name extends string> {
  /** The worker has connected or reconnected. */
  ready: [];
  active: [job: Job<Data, Result, Name>];
  /** The broker has stored the progress. */
  progress: [job: Job<Data, Result, Name>, progress: JobProgress];
  /** The broker has stored the result. */
  completed: [job: Job<Data, Result, Name>, result: Result];
  /**
   * The broker has stored a failed attempt. The job may still be retried. If the broker fails a job
   * itself, for example because it stalled, one of the queue's workers emits this with an
   * `AnvilError`.
   */
  failed: [job: Job<Data, Result, Name>, error: Error];
  /** A job's lease expired in some worker. One of the queue's workers emits this. */
  stalled: [jobId: string];
  /**
   * The job was cancelled, timed out or lost its lease, so the processor's outcome does not count.
   */
  interrupted: [job: Job<Data, Result, Name>, error: AnvilError];
  locksRenewed: [renewal: { count: number; jobIds: string[] }];
  /** The worker has a free slot, and the queue has no job for it. */
  drained: [];
  paused: [];
  resumed: [];
  /** The broker is unreachable, and the worker is reconnecting. */
  disconnected: [error: Error];
  /**
   * A listener or the backoff strategy threw, or the worker stopped because of an error that
   * reconnecting cannot fix.
   */
  error: [error: Error];
  closing: [];
  closed: [];
}

const CLAIM_WAIT_MS = 5000;
const checkOptions = shape<WorkerOptions>(WORKER_FIELDS, {
  hints: { backoff: "Set it on the job, or in the queue's defaultJobOptions" },
});

/** Runs a processor for each job in a queue. */
export class Worker<
  Data = Untyped,
  Result = Untyped,
  Name extends string = string,
> extends WorkerBase<Job<Data, Result, Name>, WorkerEvents<Data, Result, Name>> {
  readonly name: string;
  readonly #options: WorkerOptions;

  /** @param processor Use null to take jobs with `getNextJob` instead. */
  constructor(
    name: string,
    processor: Processor<Data, Result, Name> | null,
    options: WorkerOptions = {},
  ) {
    checkName(name, "queue name", "new Worker(queueName, processor, options)");
    if (processor !== null) callable(processor, "processor");
    checkOptions(options, "options");
    super(toBrokerName(name, options.prefix), processor ?? undefined, options);
    this.name = name;
    this.#options = options;
    if (processor && options.autorun !== false)
      this.run().catch((error) => notify(this, "error", error));
  }

  get opts(): WorkerOptions {
    return this.#options;
  }

  /** Starts the worker if necessary, and resolves when it has closed. */
  run(): Promise<void> {
    return this[internal.start]();
  }

  /**
   * Takes one job, which the caller then finishes with one of its `moveTo` methods before the lease
   * expires.
   *
   * @param token Any string. It becomes the job's `token`.
   * @param options Unless `block` is false, this waits up to five seconds if the previous call also
   *   found no job.
   */
  async getNextJob(
    token: string,
    { block = true } = {},
  ): Promise<Job<Data, Result, Name> | undefined> {
    text(token, "token");
    return this[internal.claim](token, block, CLAIM_WAIT_MS);
  }

  protected [internal.toJob](
    brokerId: string,
    fields: JobFields,
    attempt?: Attempt,
  ): Job<Data, Result, Name> {
    return new Job(this, brokerId, fields, attempt);
  }
}

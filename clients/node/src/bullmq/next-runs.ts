import { isDeepStrictEqual } from "node:util";
import { status } from "@grpc/grpc-js";
import { AnvilError, ignoreNotFound } from "../common/errors";
import * as internal from "../common/internal";
import type { Untyped } from "../common/payloads";
import * as api from "../generated/api";
import type { Spec } from "../producer/job-options";
import { findScheduler, readJob } from "../queries/lookup";
import type { Connection } from "../transport/connection";
import { Job, type JobQueue, type JobState } from "./job";
import { readName, readOptions } from "./job-options";

/**
 * Removes a scheduler's waiting run if it was made from an earlier definition, and returns whether
 * it did.
 */
export async function removeOutdatedRun(
  connection: Connection,
  scheduler: api.Scheduler,
  spec: Spec,
): Promise<boolean> {
  const run = await readPendingRun(connection, scheduler);
  if (!run) return false;
  const definitionOf = (job: Spec | api.Job) => [job.name, job.data.toString(), readOptions(job)];
  if (isDeepStrictEqual(definitionOf(run), definitionOf(spec))) return false;
  return removeWaitingRuns(connection, scheduler, run.createdAtMs, run.createdAtMs);
}

/**
 * Removes the run that a deleted scheduler added at a tick, unless it has started.
 *
 * BullMQ removes such a run because it is still delayed. It keeps a run that an upsert or a
 * promotion added at once.
 */
export async function removeDueRun(
  connection: Connection,
  scheduler: api.Scheduler,
): Promise<void> {
  const run = await readPendingRun(connection, scheduler);
  if (run && isFromTick(run, scheduler)) {
    await removeWaitingRuns(connection, scheduler, run.createdAtMs, run.createdAtMs);
  }
  // The next tick can have come after the scheduler was read.
  if (scheduler.nextTickAtMs)
    await removeWaitingRuns(connection, scheduler, scheduler.nextTickAtMs);
}

async function readPendingRun(
  connection: Connection,
  scheduler: api.Scheduler,
): Promise<api.Job | undefined> {
  if (scheduler.lastState !== api.JobState.WAITING) return undefined;
  const run = await readJob(connection, scheduler.lastJobId);
  return run?.starts ? undefined : run;
}

/**
 * A triggered run has the time of its trigger, whereas the ticks of a pattern are at whole seconds.
 */
function isFromTick({ tickAtMs }: api.Job, { spec, lastTickAtMs }: api.Scheduler): boolean {
  const { everyMs = 0, offsetMs = 0 } = spec?.schedule ?? {};
  return tickAtMs <= lastTickAtMs && (tickAtMs - offsetMs) % (everyMs || 1000) === 0;
}

/**
 * Returns whether an edit has left out the new schedule's first time. The broker does that if the
 * date already has a run (rule 6.19), even one that is removed before it starts.
 */
export async function passesOverDate(
  connection: Connection,
  { spec, updatedAtMs, nextTickAtMs }: api.Scheduler,
): Promise<boolean> {
  const request = { schedule: spec?.schedule, afterAtMs: updatedAtMs, count: 1 };
  const [first] = (await connection.call("PreviewSchedule", request)).ticks;
  return first !== undefined && first.atMs < nextTickAtMs;
}

/**
 * Removes the waiting runs that were created in an inclusive period, and returns whether there were
 * any.
 */
async function removeWaitingRuns(
  connection: Connection,
  scheduler: api.Scheduler,
  fromMs: number,
  untilMs?: number,
): Promise<boolean> {
  // Unlike a request for one ID, a filter cannot delete a run that has started or finished in the
  // meantime.
  const filter = {
    queue: scheduler.spec?.job?.queue,
    scheduler: scheduler.name,
    states: [api.JobState.WAITING],
    createdAfterAtMs: fromMs - 1,
    createdBeforeAtMs: untilMs && untilMs + 1,
  };
  const counts = await connection
    .collect("DeleteJobs", { filter }, (page) => [page.deletedCount])
    .catch(ignoreNotFound);
  return counts?.some(Boolean) ?? false;
}

/**
 * A scheduler's next run. BullMQ stores it as a delayed job, whereas the broker creates the job
 * only when it is due.
 */
export class NextRun extends Job<Untyped, Untyped, Untyped> {
  readonly #scheduler: api.Scheduler;

  constructor(queue: JobQueue, scheduler: api.Scheduler) {
    const { name, nextTickAtMs, lastTickAtMs, updatedAtMs } = scheduler;
    const spec = scheduler.spec?.job as api.JobSpec;
    const createdAtMs = Math.min(Math.max(lastTickAtMs, updatedAtMs), nextTickAtMs || Infinity);
    const options = {
      repeatJobKey: name,
      ...readOptions(spec),
      delay: Math.max(0, nextTickAtMs - createdAtMs),
    };
    const fields = { ...spec, state: api.JobState.DELAYED, createdAtMs };
    super(queue, readName(spec), undefined, options, undefined, {
      brokerId: `repeat:${options.repeatJobKey}:${nextTickAtMs}`,
      fields,
    });
    this.#scheduler = scheduler;
  }

  override async getState(): Promise<JobState | "unknown"> {
    return (await this.#reload()) ? "delayed" : "unknown";
  }

  /** Starts the run now instead of at its time. */
  override async promote(): Promise<void> {
    const { name, nextTickAtMs } = this.#scheduler;
    const spec = (await this.#reload())?.spec;
    if (!spec?.schedule) throw this.#error("is not in the delayed state");
    await this[internal.connection].call("TriggerScheduler", {
      name,
      runKey: `promoted-${nextTickAtMs}`,
    });
    const schedule = { ...spec.schedule, startAtMs: nextTickAtMs + 1 };
    await this[internal.connection].call("UpsertScheduler", {
      scheduler: { name, spec: { ...spec, schedule } },
    });
    this.delay = 0;
  }

  override async remove(): Promise<void> {
    throw this.#error(
      "belongs to a job scheduler and cannot be removed directly. Use queue.removeJobScheduler",
    );
  }

  /** Returns the scheduler if this is still its next run. */
  async #reload(): Promise<api.Scheduler | undefined> {
    const { name, nextTickAtMs } = this.#scheduler;
    const current = await findScheduler(this[internal.connection], name);
    return nextTickAtMs && current?.nextTickAtMs === nextTickAtMs ? current : undefined;
  }

  #error(problem: string): AnvilError {
    return new AnvilError({
      code: status.FAILED_PRECONDITION,
      reason: "JOB_STATE",
      message: `Job ${this.id} ${problem}.`,
    });
  }
}

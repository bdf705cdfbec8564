import { isDeepStrictEqual } from "node:util";
import { status } from "@grpc/grpc-js";
import { AnvilError, ignoreNotFound } from "../common/errors";
import * as internal from "../common/internal";
import type { Untyped } from "../common/payloads";
import * as api from "../generated/api";
import type { Spec } from "../producer/job-options";
import { readJob } from "../queries/lookup";
import type { Connection } from "../transport/connection";
import { Job, type JobQueue, type JobState } from "./job";
import { readName, readOptions } from "./job-options";

/** Removes a scheduler's waiting run if it was made from an earlier definition, and returns whether it did. */
export async function removeOutdatedRun(
  connection: Connection,
  scheduler: api.Scheduler,
  spec: Spec,
): Promise<boolean> {
  const { name, lastJobId, lastState } = scheduler;
  const run = lastState === api.JobState.WAITING ? await readJob(connection, lastJobId) : undefined;
  if (!run || run.starts) return false;
  const definitionOf = (job: Spec | api.Job) => [job.name, job.data.toString(), readOptions(job)];
  if (isDeepStrictEqual(definitionOf(run), definitionOf(spec))) return false;
  // Unlike a request for one ID, a filter cannot delete a run that has started or finished in the meantime.
  const filter = {
    ...{ queue: run.queue, scheduler: name, states: [api.JobState.WAITING] },
    ...{ createdAfterAtMs: run.createdAtMs - 1, createdBeforeAtMs: run.createdAtMs + 1 },
  };
  return (await connection.collect("DeleteJobs", { filter }, (page) => [page.deletedCount])).some(Boolean);
}

/** A scheduler's next run. BullMQ stores it as a delayed job, whereas the broker creates the job only when it is due. */
export class NextRun extends Job<Untyped, Untyped, Untyped> {
  readonly #scheduler: api.Scheduler;

  constructor(queue: JobQueue, scheduler: api.Scheduler) {
    const { name, nextTickAtMs, lastTickAtMs, updatedAtMs } = scheduler;
    const spec = scheduler.spec?.job as api.JobSpec;
    const createdAtMs = Math.min(Math.max(lastTickAtMs, updatedAtMs), nextTickAtMs || Infinity);
    const options = { repeatJobKey: name, ...readOptions(spec), delay: Math.max(0, nextTickAtMs - createdAtMs) };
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
    await this[internal.connection].call("TriggerScheduler", { name, runKey: `promoted-${nextTickAtMs}` });
    const schedule = { ...spec.schedule, startAtMs: nextTickAtMs + 1 };
    await this[internal.connection].call("UpsertScheduler", { scheduler: { name, spec: { ...spec, schedule } } });
    this.delay = 0;
  }

  override async remove(): Promise<void> {
    throw this.#error("belongs to a job scheduler and cannot be removed directly. Use queue.removeJobScheduler");
  }

  /** Returns the scheduler if this is still its next run. */
  async #reload(): Promise<api.Scheduler | undefined> {
    const { name, nextTickAtMs } = this.#scheduler;
    const current = (await this[internal.connection].call("GetScheduler", { name }).catch(ignoreNotFound))?.scheduler;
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

import { ignoreNotFound } from "../common/errors";
import { text } from "../common/validation";
import * as api from "../generated/api";
import type { Connection } from "../transport/connection";

const BROKER_ID = /^[0-9A-Z]{26}$/i;
const CUSTOM_ID = /^\P{Cc}+$/u;
const MAX_CUSTOM_ID_BYTES = 255;

/** Returns the job with the broker's ID, or undefined if it has been removed. */
export async function readJob(
  connection: Connection,
  jobId: string,
  view?: api.JobView,
): Promise<api.Job | undefined> {
  return (await connection.call("GetJob", { jobId, view }).catch(ignoreNotFound))?.job ?? undefined;
}

/** Finds a queue's job by the ID that users see, which is either its custom ID or the broker's. */
export async function findJob(
  connection: Connection,
  queue: string,
  id: string,
  view?: api.JobView,
): Promise<api.Job | undefined> {
  text(id, "id");
  const job = BROKER_ID.test(id) ? await readJob(connection, id, view) : undefined;
  if (job?.queue === queue) return job;
  if (!CUSTOM_ID.test(id) || Buffer.byteLength(id) > MAX_CUSTOM_ID_BYTES) return undefined;
  return (
    (await connection.call("GetJob", { queue, customId: id, view }).catch(ignoreNotFound))?.job ??
    undefined
  );
}

/** Returns the scheduler with this name in the broker, or undefined if there is none. */
export async function findScheduler(
  connection: Connection,
  name: string,
): Promise<api.Scheduler | undefined> {
  text(name, "id");
  const response = await connection.call("GetScheduler", { name }).catch(ignoreNotFound);
  return response?.scheduler ?? undefined;
}

/**
 * Returns the state and outcome of each of a job's direct children.
 */
export function readChildren(
  connection: Connection,
  jobId: string,
  omitValues = false,
  states?: api.JobState[],
): Promise<api.ChildValue[]> {
  return connection.collect(
    "GetChildrenValues",
    { jobId, omitValues, states, pageSize: 1000 },
    (page) => page.children,
  );
}

export function isFinished({ state }: { state: api.JobState }): boolean {
  return state >= api.JobState.COMPLETED;
}

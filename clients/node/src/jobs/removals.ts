import { JobView } from "../generated/api";
import { isFinished, readJob } from "../queries/lookup";
import type { Connection } from "../transport/connection";
import { missingFeature } from "../transport/features";

/**
 * Deletes a job. With `keepForParent`, a finished child stays until its parent no longer needs its
 * outcome.
 */
export async function removeJob(
  connection: Connection,
  jobId: string,
  keepForParent: boolean,
): Promise<void> {
  if (keepForParent && !(await connection.supports("child_removal"))) {
    const job = await readJob(connection, jobId, JobView.BASIC);
    if (job?.parentIds.length && isFinished(job)) throw missingFeature("child_removal");
  }
  await connection.call("DeleteJob", { jobId, allowMissing: true, keepForParent });
}

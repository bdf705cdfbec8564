import type { Connection } from "../transport/connection";

/**
 * Deletes a job. With `keepForParent`, a finished child stays until its parent no longer needs its
 * outcome.
 */
export async function removeJob(
  connection: Connection,
  jobId: string,
  keepForParent: boolean,
): Promise<void> {
  await connection.call("DeleteJob", { jobId, allowMissing: true, keepForParent });
}

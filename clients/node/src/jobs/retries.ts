import { Semaphore } from "../common/async";
import { hasReason, ignoreNotFound } from "../common/errors";
import type { Connection } from "../transport/connection";

const takeovers = new Semaphore(1);

/**
 * Retries a job even if a newer job holds its deduplication ID. The retried job then holds the ID
 * instead.
 */
export async function retryDespiteDuplicate(
  connection: Connection,
  queue: string,
  deduplicationId: string | undefined,
  retry: () => Promise<void>,
): Promise<void> {
  try {
    await retry();
  } catch (error) {
    if (!deduplicationId || !hasReason(error, "KEY_HELD")) throw error;
    // Jobs with the same ID are often retried together, and would take it from each other.
    await takeovers.run(async () => {
      await connection
        .call("ReleaseDeduplication", { queue, deduplicationId })
        .catch(ignoreNotFound);
      await retry();
    });
  }
}

/**
 * Retries a job even if a later job of its group may have run, as BullMQ and GroupMQ do. The broker
 * gives that cause only if it has no other objection, so forcing the retry overrides nothing else.
 */
export async function retryDespiteOrder(
  retry: (options: { force?: boolean }) => Promise<void>,
): Promise<void> {
  try {
    await retry({});
  } catch (error) {
    if (!hasReason(error, "JOB_STATE") || error.metadata.needs_force !== "overtaken") throw error;
    await retry({ force: true });
  }
}

import { ignoreNotFound } from "../common/errors";
import { duration } from "../common/validation";
import type { Connection } from "../transport/connection";
import { toDelay } from "./job-options";

/** Keeps all of a queue's workers from starting jobs for this many milliseconds. */
export async function holdQueue(
  connection: Connection,
  queue: string,
  durationMs: number,
): Promise<void> {
  duration(durationMs, "duration");
  const request = { queue, durationMs: toDelay(durationMs) };
  if (await connection.call("RateLimitFor", request).catch(ignoreNotFound)) return;
  // An empty update creates the queue.
  await connection.call("UpdateQueue", { queue, config: {} });
  await connection.call("RateLimitFor", request);
}

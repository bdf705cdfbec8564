// Selects the implementation for scenarios that run against both another package and the layer that
// replaces it.
import assert from "node:assert/strict";
import { setTimeout as sleep } from "node:timers/promises";

/** The test Redis, which is set only for the run against the other package. */
export const redis = process.env.REDIS_PORT
  ? { host: "127.0.0.1", port: Number(process.env.REDIS_PORT) }
  : undefined;

if (!redis && !process.env.ANVILMQ_URL)
  assert.fail("Run these tests with make e2e-node, which starts the servers.");

/** Returns the name of the module under test. PEER_PACKAGE selects another release of the peer. */
export const moduleName = (peer: string) =>
  redis ? (process.env.PEER_PACKAGE ?? peer) : `@anvilmq/client/${peer}`;

/** Waits until `read` returns a value that is deeply equal to `expected`. */
export async function eventually(read: () => unknown, expected: unknown = true): Promise<void> {
  for (const deadline = Date.now() + 30_000; ; await sleep(20)) {
    const actual = await read();
    try {
      return assert.deepEqual(actual, expected);
    } catch (error) {
      if (Date.now() > deadline) throw error;
    }
  }
}

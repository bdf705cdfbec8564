// Connects to a broker whose certificate has expired.
import assert from "node:assert/strict";
import { test } from "node:test";
import { setup } from "../support";

test("an expired certificate has its own remedy", async (t) => {
  const { queue } = setup(t, { connection: { timeout: 3000 } });
  await assert.rejects(queue.add("job", null), /has expired\. Renew the broker's certificate/);
});

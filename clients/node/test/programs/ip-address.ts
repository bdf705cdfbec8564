// Connects to a broker by its IP address. The argument says whether the certificate names it.
import assert from "node:assert/strict";
import { test } from "node:test";
import { setup } from "../support";

test("TLS verifies the broker's IP address", async (t) => {
  if (process.argv[2] === "named") {
    assert.ok((await setup(t).queue.add("job", null)).id);
  } else {
    const { queue } = setup(t, { connection: { timeout: 3000 } });
    await assert.rejects(queue.add("job", null), /127\.0\.0\.1 is not in the cert's list/);
  }
});

// The options that limit how long a producer of the BullMQ or GroupMQ layer waits.
import assert from "node:assert/strict";
import { randomUUID } from "node:crypto";
import { test } from "node:test";
import { setTimeout as sleep } from "node:timers/promises";
import { FlowProducer, Queue } from "@anvilmq/client/bullmq";
import * as groupmq from "@anvilmq/client/groupmq";
import { closeAfter, startProxy, until } from "./support";

test("enableOfflineQueue: false makes producers fail during an outage, and recover after it", async (t) => {
  const proxy = await startProxy(t);
  // Without the option, each call below would outlast the test.
  const connection = { url: proxy.url, enableOfflineQueue: false, timeout: 500_000 };
  const queue = closeAfter(t, new Queue(randomUUID(), { connection }));
  const flows = closeAfter(t, new FlowProducer({ connection }));
  await queue.add("before", {});

  proxy.refuse();
  await assert.rejects(queue.add("during", {}), { reason: "UNAVAILABLE" });
  await assert.rejects(queue.getJobCounts(), { reason: "UNAVAILABLE" });
  await assert.rejects(flows.add({ name: "during", queueName: queue.name }), {
    reason: "UNAVAILABLE",
  });

  proxy.reset();
  await until(() => queue.add("after", {}).catch(() => false));
});

test("commandTimeout limits a call that gets no response", async (t) => {
  const proxy = await startProxy(t);
  proxy.dropResponses();
  const queue = closeAfter(
    t,
    new Queue(randomUUID(), { connection: { url: proxy.url, commandTimeout: 200 } }),
  );
  const outcome = queue.add("job", {}).catch((error: Error) => error.message);
  assert.match(
    String(await Promise.race([outcome, sleep(20_000, "still waiting", { ref: false })])),
    /timed out/,
  );
});

for (const [subject, seconds, create] of [
  [
    "BullMQ's default",
    540,
    (url: string) => new Queue("q", { connection: { url, lazyConnect: true } }),
  ],
  [
    "maxRetriesPerRequest",
    30,
    (url: string) => new Queue("q", { connection: { url, maxRetriesPerRequest: 3 } }),
  ],
  [
    "GroupMQ's default",
    540,
    (url: string) => new groupmq.Queue({ namespace: "q", connection: url }),
  ],
] as const) {
  test(`${subject} limits a call to ${seconds} seconds of an outage`, async (t) => {
    const proxy = await startProxy(t);
    proxy.refuse();
    let now = Date.now();
    t.mock.method(Date, "now", () => now);
    const queue = closeAfter(t, create(proxy.url));
    const outcome = queue.getWaitingCount().catch(() => "rejected");
    await sleep(50);
    now += seconds * 1000 - 100;
    assert.equal(await Promise.race([outcome, sleep(400, "waiting")]), "waiting");
    now += 200;
    assert.equal(
      await Promise.race([outcome, sleep(20_000, "waiting", { ref: false })]),
      "rejected",
    );
  });
}

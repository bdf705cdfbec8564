// The ioredis options that limit how long a producer of the BullMQ layer waits.
import assert from "node:assert/strict";
import { randomUUID } from "node:crypto";
import { test } from "node:test";
import { setTimeout as sleep } from "node:timers/promises";
import { FlowProducer, Queue } from "@anvilmq/client/bullmq";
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
  await assert.rejects(flows.add({ name: "during", queueName: queue.name }), { reason: "UNAVAILABLE" });

  proxy.reset();
  await until(() => queue.add("after", {}).catch(() => false));
});

test("commandTimeout limits a call that gets no response", async (t) => {
  const proxy = await startProxy(t);
  proxy.dropResponses();
  const queue = closeAfter(t, new Queue(randomUUID(), { connection: { url: proxy.url, commandTimeout: 200 } }));
  const outcome = queue.add("job", {}).catch((error: Error) => error.message);
  assert.match(String(await Promise.race([outcome, sleep(20_000, "still waiting", { ref: false })])), /timed out/);
});

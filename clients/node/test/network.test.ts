import assert from "node:assert/strict";
import { once } from "node:events";
import { createServer } from "node:http2";
import type { AddressInfo } from "node:net";
import { test } from "node:test";
import { setTimeout as sleep } from "node:timers/promises";
import { FlowProducer, Queue, QueueEvents } from "@anvilmq/client";
import { closeAfter, numberedJobs, setup, startProxy, until } from "./support";

test("adds are resent after a lost response without creating duplicates", async (t) => {
  const { queue, queueName } = setup(t);
  const proxy = await startProxy(t);
  const producer = closeAfter(t, new Queue(queueName, { connection: proxy.url }));
  const flows = closeAfter(t, new FlowProducer({ connection: proxy.url }));
  await Promise.all([producer.waitUntilReady(), flows.waitUntilReady()]);
  proxy.dropResponses();
  const flow = { queueName, name: "parent", children: [{ queueName, name: "child" }] };
  const jobs = Promise.all([producer.add("job", 0), producer.addBulk(numberedJobs(2))]);
  const trees = Promise.all([flows.add(flow), flows.add(flow), flows.addBulk([flow, flow])]);
  await until(async () => (await queue.getJobs()).length === 11);
  proxy.reset();
  const returned = [
    ...(await jobs).flat(),
    ...(await trees).flat().flatMap(({ job, children }) => [job, children?.[0]?.job]),
  ];
  assert.deepEqual(
    returned.map((job) => job?.id).sort(),
    (await queue.getJobs()).map(({ id }) => id).sort(),
  );
});

test("an outcome is resent after a lost response, and events resume", async (t) => {
  const { queue, work } = setup(t);
  const proxy = await startProxy(t);
  const events = closeAfter(t, new QueueEvents(queue.name, { connection: proxy.url })).on(
    "disconnected",
    () => {},
  );
  await events.waitUntilReady();
  const worker = work(
    (job) => {
      proxy.dropResponses();
      return job.attemptsStarted;
    },
    { connection: proxy.url },
  );
  await (await queue.add("job", null)).waitUntilFinished();
  proxy.reset();
  const [[, result], [event]] = await Promise.all([
    once(worker, "completed"),
    once(events, "completed"),
  ]);
  assert.deepEqual([result, event.returnvalue], [1, 1]);
});

test("a job is aborted when its lease cannot be renewed, and close does not hang", async (t) => {
  const { queue, work } = setup(t);
  const proxy = await startProxy(t);
  await queue.add("job", null, { lockDuration: 1000 });
  const worker = work(
    (job) => {
      proxy.dropResponses();
      return once(job.signal, "abort");
    },
    { concurrency: 2, connection: { url: proxy.url, timeout: 100 } },
  );
  const [job] = await once(worker, "interrupted");
  assert.equal(job.signal.reason.reason, "LEASE_LOST");
  await worker.close();
});

test("calls time out when the broker does not respond", async (t) => {
  const proxy = await startProxy(t);
  const { queue } = setup(t, { connection: { url: proxy.url, timeout: 100 } });
  proxy.dropResponses();
  await assert.rejects(queue.add("job", null), { reason: "UNAVAILABLE", message: /timed out/ });
  await assert.rejects(queue.getJobCounts(), { reason: "DEADLINE_EXCEEDED" });
});

test("a wait keeps its timeout when the broker does not respond", { timeout: 8000 }, async (t) => {
  const proxy = await startProxy(t);
  const job = await setup(t, { connection: proxy.url }).queue.add("job", null);
  proxy.dropResponses();
  await assert.rejects(job.waitUntilFinished({ timeout: 50 }), { reason: "WAIT_TIMEOUT" });
});

test("a worker does not emit drained while the broker's responses are missing", async (t) => {
  const proxy = await startProxy(t);
  const { queue, work } = setup(t);
  await queue.add("job", null);
  const order: string[] = [];
  const worker = work(() => {}, { connection: proxy.url, autorun: false });
  worker.on("completed", () => order.push("completed")).on("drained", () => order.push("drained"));
  await worker.waitUntilReady();
  proxy.dropResponses();
  void worker.run();
  await until(async () => (await queue.getActiveCount()) === 1);
  await sleep(500);
  proxy.reset();
  await until(() => order.includes("completed") && order.includes("drained"));
  assert.deepEqual(order, ["completed", "drained"]);
});

test("a request that a proxy refuses as too large fails with the remedy", async (t) => {
  const proxy = createServer((_, response) => response.writeHead(413).end()).listen(0, "127.0.0.1");
  t.after(() => void proxy.close());
  await once(proxy, "listening");
  const connection = `127.0.0.1:${(proxy.address() as AddressInfo).port}`;
  const queue = closeAfter(t, new Queue("refused", { connection }));
  await assert.rejects(queue.addBulk(numberedJobs(2)), {
    reason: "INVALID_ARGUMENT",
    message: /client_max_body_size/,
  });
});

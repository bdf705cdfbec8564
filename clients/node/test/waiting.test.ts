import assert from "node:assert/strict";
import { randomUUID } from "node:crypto";
import { test } from "node:test";
import * as bullmq from "@anvilmq/client/bullmq";
import { closeAfter, numberedJobs, range, setup, startProxy } from "./support";

// These are more calls than a gateway with the default memory accepts on one connection.
const WAITS = 2000;
// A call that has to queue behind the waits fails with this timeout, because a wait holds its call
// for 30 seconds.
const connection = { timeout: 10_000 };

test("other calls are served while 2,000 waits are pending, and every wait gets its outcome", async (t) => {
  const { queue, work } = setup(t, { connection, defaultJobOptions: { attempts: 1 } });
  const jobs = await queue.addBulk(numberedJobs(WAITS));
  const outcomes = Promise.all(
    jobs.map((job) =>
      job.waitUntilFinished().catch(({ reason, message }) => `${reason} ${message}`),
    ),
  );
  for (const job of jobs.slice(0, 20)) assert.equal(await job.getState(), "waiting");
  await assert.rejects(
    (await queue.add("late", 1, { delay: 600_000 })).waitUntilFinished({ timeout: 50 }),
    {
      reason: "WAIT_TIMEOUT",
    },
  );
  await jobs.at(-1)?.cancel("not needed");
  work((job) => (job.data % 100 ? job.data : Promise.reject(new Error("broken"))), {
    concurrency: 50,
  });
  assert.deepEqual(await outcomes, [
    ...range(WAITS - 1).map((n) => (n % 100 ? n : "JOB_FAILED broken")),
    "JOB_CANCELLED not needed",
  ]);
});

test("many waits survive a broken connection, and end when their job is removed or the queue is closed", async (t) => {
  const proxy = await startProxy(t);
  const { queue } = setup(t, { connection: proxy.url });
  const jobs = await queue.addBulk(numberedJobs(300));
  const reasons = jobs.map((job) => job.waitUntilFinished().catch(({ reason }) => reason));
  await queue.count();
  proxy.reset();
  await jobs[298]?.cancel();
  await jobs[299]?.remove();
  assert.deepEqual(await Promise.all(reasons.slice(298)), ["JOB_CANCELLED", "JOB_NOT_FOUND"]);
  await queue.close();
  assert.deepEqual(new Set(await Promise.all(reasons.slice(0, 298))), new Set(["CLOSED"]));
});

test("the BullMQ layer also serves other calls while 2,000 waits are pending", async (t) => {
  const queue = closeAfter(
    t,
    new bullmq.Queue(randomUUID(), { connection, defaultJobOptions: { removeOnComplete: true } }),
  );
  const events = closeAfter(t, new bullmq.QueueEvents(queue.name));
  await events.waitUntilReady();
  const jobs = await queue.addBulk(numberedJobs(WAITS));
  const results = Promise.all(jobs.map((job) => job.waitUntilFinished(events)));
  for (const job of jobs.slice(0, 20)) assert.equal(await job.getState(), "waiting");
  closeAfter(t, new bullmq.Worker(queue.name, (job) => job.data, { concurrency: 50 }));
  assert.deepEqual(await results, range(WAITS));
});

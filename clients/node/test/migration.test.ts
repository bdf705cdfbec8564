// Code that was written for BullMQ or GroupMQ must either work or fail with a remedy.
import assert from "node:assert/strict";
import type { EventEmitter } from "node:events";
import { test } from "node:test";
import { Queue, QueueEvents, Worker } from "@anvilmq/client";
import { closeAfter, setup, until } from "./support";

test("computed delays are accepted, and due jobs are counted as waiting", async (t) => {
  const { queue } = setup(t);
  for (const delay of [-5, 0.5, 600_000.5]) await queue.add("job", null, { delay });
  await (await queue.add("job", null, { delay: 600_000 })).changeDelay(-0.5);
  await assert.rejects(queue.add("job", null, { delay: NaN }), /options.delay: must be a number/);
  await until(async () => (await queue.getJobs("waiting")).length === 3);
  assert.deepEqual(await queue.getJobCounts("waiting", "delayed"), { waiting: 3, delayed: 1 });
});

test("logs and schedulers can be read in ranges", async (t) => {
  const { queue, work } = setup(t);
  const names = ["a", "b", "c"];
  work((job) => Promise.all(names.map((name) => job.log(name))));
  const job = await queue.add("job", null);
  await job.waitUntilFinished();
  assert.deepEqual(await queue.getJobLogs(job.id, 0, 1, false), { logs: ["c", "b"], count: 3 });
  for (const name of names)
    await queue.upsertJobScheduler(queue.name + name, { pattern: "0 0 1 1 *" }, { name });
  for (const { key } of await queue.getJobSchedulers(1, 1)) await queue.removeJobScheduler(key);
  assert.deepEqual(
    (await queue.getJobSchedulers()).map(({ name }) => name),
    ["a", "c"],
  );
});

test("unsupported events and arguments are rejected", async (t) => {
  const { queueName, flows } = setup(t);
  const events: EventEmitter = closeAfter(t, new QueueEvents(queueName));
  assert.throws(() => events.once("cleaned", () => {}), /cleaned: unsupported.*queue.clean/);
  const { job } = await flows.add({
    queueName,
    name: "parent",
    children: [{ queueName, name: "child" }],
  });
  await assert.rejects(job.remove({ removeChildren: false }), /options.removeChildren/);
  await assert.rejects(job.retry("waiting" as never), /state: must be one of/);
  assert.equal(await job.getState(), "waiting-children");
});

test("GroupMQ's object arguments are rejected with the correct usage", async (t) => {
  const { queue } = setup(t);
  assert.throws(() => new Queue({ namespace: "orders" } as never), /Use new Queue\(name/);
  assert.throws(() => new Worker({ queue } as never, () => {}), /Use new Worker\(queueName/);
  await assert.rejects(queue.add({ groupId: "a" } as never, null), /Use queue.add\(name/);
});

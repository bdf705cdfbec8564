// A feature that a released broker lacks must fail before it has any effect. RELEASE names the
// broker's commit.
import assert from "node:assert/strict";
import { test } from "node:test";
import { Graph, Worker } from "@anvilmq/client";
import * as bullmq from "@anvilmq/client/bullmq";
import { closeAfter, setup, until } from "../support";

const UPGRADE = /Upgrade the broker/;

if (process.env.RELEASE === "88a466e") {
  test("newer options are rejected wherever they appear", async (t) => {
    const { queue, queueName, flows } = setup(t);
    const job = await queue.add("existing", null);
    const plain = { name: "job", data: null };
    const counted = { ...plain, opts: { removeOnComplete: 1 } };
    const child = { ...plain, opts: { parent: { id: job.id, queue: queueName } } };
    const inFlow = (node: typeof plain) => ({ ...node, queueName });
    const graph = new Graph();
    graph.step("a", inFlow(plain));
    for (const call of [
      () => queue.add("job", null, { jobId: "custom" }),
      () => queue.add("job", null, { removeOnFail: false }),
      () => queue.addBulk([plain, counted]),
      () => queue.addBulk([plain, child]),
      () => flows.add({ ...inFlow(plain), children: [inFlow(counted)] }),
      () => flows.addBulk([inFlow(plain), inFlow(child)]),
      () => flows.addGraph(graph),
      () => queue.upsertJobScheduler(queueName, { every: 1000 }, counted),
      () => queue.upsertJobScheduler(queueName, { every: 1000, concurrencyPolicy: "coalesce" }),
      () => queue.upsertJobScheduler(queueName, { pattern: "@daily", excludeDates: ["12-24"] }),
      () =>
        flows.upsertTemplateScheduler("t", { patterns: ["@daily", "@hourly"] }, { template: "t" }),
      () => queue.configure({ groupConcurrency: 2, deadLetterQueue: "dead" }),
      () => queue.setGlobalRateLimit(1, 1000, { strict: true }),
      () => queue.drain(true, { includeStarted: true }),
      () => queue.obliterate({ removeSchedulers: true }),
      () => job.retry("failed"),
      () => job.updateProgress(1),
      () => new Worker(queueName, () => {}, { autorun: false, removeOnComplete: 1 }).run(),
      () =>
        new Worker(queueName, () => {}, { autorun: false, limiter: { max: 1, duration: 1 } }).run(),
    ]) {
      await assert.rejects(call, UPGRADE, String(call));
    }
    const stored = (await queue.getJobs()).map(({ name, attemptsStarted }) => [
      name,
      attemptsStarted,
    ]);
    const settings = [await queue.getJobSchedulersCount(), await queue.getGlobalRateLimit()];
    assert.deepEqual([stored, settings], [[["existing", 0]], [0, null]]);
  });
} else {
  test("the BullMQ layer removes no child whose parent the broker would mishandle", async (t) => {
    const { queueName } = setup(t);
    const queue = closeAfter(t, new bullmq.Queue(queueName));
    const flows = closeAfter(t, new bullmq.FlowProducer());
    const children = ["good", "bad"].map((name) => ({ name, queueName, opts: { jobId: name } }));
    await flows.add({ name: "parent", queueName, children });
    closeAfter(t, new bullmq.Worker(queueName, async (job) => job.name === "bad" && assert.fail()));
    await until(async () => (await queue.getJobCountByTypes("completed", "failed")) === 2);
    const expendable = { name: "child", queueName, opts: { removeOnFail: true } };
    for (const call of [
      () => queue.clean(0, 0, "failed"),
      () => queue.remove("good"),
      () => queue.obliterate(),
      () => flows.add({ name: "parent", queueName, children: [expendable] }),
    ]) {
      await assert.rejects(call, UPGRADE, String(call));
    }
    assert.equal((await queue.getJobs()).length, 3);
  });

  test("the BullMQ layer still reads ranges, and cleans jobs that have no parent", async (t) => {
    const queue = closeAfter(t, new bullmq.Queue(setup(t).queueName));
    const jobs = ["a", "b", "c"].map((name, priority) => ({
      name,
      data: {},
      opts: { priority, delay: 3_600_000 },
    }));
    const [first] = await queue.addBulk(jobs);
    for (const line of ["x", "y"]) await first?.log(line);
    assert.deepEqual(await queue.getJobLogs(first?.id as string, 1, 1), { logs: ["y"], count: 2 });
    assert.deepEqual(
      [await queue.getDelayedCount(Date.now()), (await queue.getDelayed(1, 1))[0]?.name],
      [0, "b"],
    );
    await queue.promoteJobs();
    assert.deepEqual(await queue.getCountsPerPriority([0, 2, 3]), { 0: 1, 2: 1, 3: 0 });
    assert.equal((await queue.clean(0, 0, "prioritized")).length, 2);
  });
}

test("comparing only the key is refused, and a plain key still works", async (t) => {
  const { queue } = setup(t);
  const opts = { idempotencyKey: "key" };
  await assert.rejects(queue.add("job", 1, { ...opts, matchKeyOnly: true }), UPGRADE);
  assert.equal((await queue.add("job", 2, opts)).id, (await queue.add("job", 2, opts)).id);
});

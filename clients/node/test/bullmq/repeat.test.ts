// BullMQ 6 removed these features, so these scenarios run only against BullMQ 5 and the layer.
import assert from "node:assert/strict";
import { createHash } from "node:crypto";
import { type TestContext, test } from "node:test";
import type * as Bull from "bullmq5";
import { eventually, HOUR, record, setup, succeed } from "./support";

const YEARLY = "0 0 1 1 *";

function setup5(t: TestContext) {
  const { queue, work } = setup(t);
  return { queue: queue as unknown as Bull.Queue, work };
}

test("adding a repeatable job twice creates one schedule, which runs up to its limit", async (t) => {
  const { queue, work } = setup5(t);
  await queue.add("tick", { n: 1 }, { repeat: { pattern: YEARLY } });
  await queue.add("tick", { n: 1 }, { repeat: { pattern: YEARLY } });
  assert.deepEqual(
    [(await queue.getRepeatableJobs()).length, await queue.getDelayedCount()],
    [1, 1],
  );
  const runs = record(work(succeed), "completed", (job) => [
    job.name,
    job.data,
    job.opts.attempts,
    job.repeatJobKey,
  ]);
  await queue.add(
    "often",
    { n: 2 },
    { repeat: { every: 200, limit: 2, key: "mine" }, attempts: 3 },
  );
  await eventually(() => runs, Array(2).fill(["often", { n: 2 }, 3, "mine"]));
});

test("an interval starts at its next multiple, unless it starts immediately", async (t) => {
  const { queue, work } = setup5(t);
  const every = 87_600 * HOUR;
  const runs = record(work(succeed), "completed", (job) => job.name);
  await queue.add("later", {}, { repeat: { every } });
  await queue.add("now", {}, { repeat: { every, immediately: true } });
  await eventually(() => runs, ["now"]);
  const later = (await queue.getRepeatableJobs()).find(({ name }) => name === "later");
  assert.deepEqual(
    [later?.next, later?.every],
    [Math.ceil(Date.now() / every) * every, String(every)],
  );
});

test("repeatable jobs are identified by their options, and are removed by those or by key", async (t) => {
  const { queue } = setup5(t);
  const repeat = { pattern: YEARLY, tz: "UTC", endDate: Date.UTC(2095, 0) };
  const job = await queue.add("report", {}, { repeat, jobId: "tenant-1" });
  await queue.add("report", {}, { repeat, jobId: "tenant-2" });
  const key = createHash("md5")
    .update(`report:tenant-1:${repeat.endDate}:UTC:${YEARLY}`)
    .digest("hex");
  const next = Date.UTC(new Date().getUTCFullYear() + 1, 0);
  assert.deepEqual([job.repeatJobKey, job.id], [key, `repeat:${key}:${next}`]);

  assert.equal(await queue.removeRepeatable("report", repeat), false);
  assert.equal(await queue.removeRepeatable("report", repeat, "tenant-2"), true);
  assert.deepEqual(await queue.getRepeatableJobs(), [
    { key, name: "report", ...repeat, every: null, next },
  ]);
  assert.deepEqual(
    [await queue.removeRepeatableByKey(key), await queue.removeRepeatableByKey(key)],
    [true, false],
  );
  assert.equal(await queue.getDelayedCount(), 0);
});

test("debounce is another name for deduplication", async (t) => {
  const { queue } = setup5(t);
  const first = await queue.add("job", {}, { debounce: { id: "key" } });
  assert.deepEqual(
    [(await queue.add("job", {}, { debounce: { id: "key" } })).id, await queue.count()],
    [first.id, 1],
  );
  assert.equal(first.debounceId, "key");
});

test("a discarded job is not retried", async (t) => {
  const { queue, work } = setup5(t);
  const { id } = await queue.add("job", {}, { attempts: 3 });
  work(async (job) => {
    (job as unknown as Bull.Job).discard();
    throw new Error("broken");
  });
  await eventually(() => queue.getFailedCount(), 1);
  assert.equal((await queue.getJob(id as string))?.attemptsMade, 1);
});

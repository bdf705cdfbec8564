// What the GroupMQ guide lists as different. The scenarios that GroupMQ also passes are in
// groupmq/.
import assert from "node:assert/strict";
import { randomUUID } from "node:crypto";
import { test } from "node:test";
import { setTimeout as sleep } from "node:timers/promises";
import { Queue, Worker } from "@anvilmq/client/groupmq";
import { setup } from "./groupmq/support";
import { eventually } from "./peer";

test("only the newest failed jobs are kept, and they hold their IDs", async (t) => {
  const { queue, work } = setup(t, { keepFailed: 1, maxAttempts: 1 });
  for (const jobId of ["old", "new"]) await queue.add({ groupId: "a", data: 1, jobId });
  work(() => assert.fail("rejected"));

  await eventually(async () => (await queue.getFailedJobs(9)).map((job) => job.id), ["new"]);

  const job = await queue.add({ groupId: "a", data: 2, jobId: "new" });
  assert.deepEqual([job.status, job.data], ["failed", 1]);
});

test("values beyond the limits are rejected", async (t) => {
  const { queue } = setup(t);
  await assert.rejects(queue.add({ groupId: "g".repeat(256), data: 0 }), /groupId.*255/);
  await assert.rejects(queue.add({ groupId: "a", data: 0, jobId: "j".repeat(256) }), /jobId.*255/);
  await assert.rejects(queue.add({ groupId: "a", data: "x".repeat(1 << 20) }), {
    reason: "PAYLOAD_TOO_LARGE",
  });
  await assert.rejects(queue.add({ groupId: "a", data: 0, repeat: { every: 99 } }), /every.*100/);
  assert.throws(
    () => new Queue({ namespace: "limits", keepCompleted: 100_001 }),
    /keepCompleted.*100000/,
  );
});

test("a repeating job keeps text that looks like a reference", async (t) => {
  const { queue, work } = setup(t);
  const repeat = { every: 100 };
  const seen: string[] = [];
  work((job) => seen.push(job.data));

  await queue.add({ groupId: "a", data: "echo $(item) $$(run.date)", repeat });

  await eventually(async () => seen[0], "echo $(item) $$(run.date)");
  await queue.removeRepeatingJob("a", repeat);
});

test("a repeating job can have a step that is larger than its field", async (t) => {
  const { queue } = setup(t);
  const repeat = { pattern: "*/90 * * * *" };

  await queue.add({ groupId: "a", data: 0, repeat });

  assert.equal(await queue.removeRepeatingJob("a", repeat), true);
});

test("a lease lasts at least a second", async (t) => {
  const { queue } = setup(t, { jobTimeoutMs: 50 });
  await queue.add({ groupId: "a", data: 0 });
  const before = Date.now();

  const job = await queue.reserve();

  assert.ok(job && job.deadlineAt >= before + 1000);
  await queue.complete(job);
});

test("unknown options and foreign queues are errors", () => {
  assert.throws(
    () => new Queue({ namespace: "typo", keepComplete: 1 } as never),
    /keepComplete: unsupported/,
  );
  assert.throws(
    () => new Worker({ queue: {} as never, handler: async () => {} }),
    /must be a Queue/,
  );
});

test("only the queue that reserved a job can finish it", async (t) => {
  const { queue, namespace } = setup(t);
  const other = new Queue({ namespace });
  t.after(() => other.close());
  await queue.add({ groupId: "a", data: 0 });
  const job = await queue.reserve();
  assert.ok(job);

  await assert.rejects(other.complete(job), /is not reserved/);

  await queue.complete(job);
});

test("an idle worker keeps emitting drained until it closes", async (t) => {
  const queue = new Queue({ namespace: "idle" });
  t.after(() => queue.close());
  const worker = new Worker({ queue, handler: async () => {}, blockingTimeoutSec: 0.02 });
  let drained = 0;
  worker.on("drained", () => drained++);

  await eventually(() => drained >= 3);
  await worker.close();

  const atClose = drained;
  await sleep(100);
  assert.equal(drained, atClose);
});

test("a worker with one slot prefetches jobs on request, and keeps each group in order", async (t) => {
  const { queue } = setup(t);
  const numbers = Array.from({ length: 200 }, (_, n) => n);
  await Promise.all(
    numbers.map((n) => queue.add({ groupId: `g${n % 20}`, data: n, orderMs: n + 1 })),
  );
  const started: number[] = [];
  let completed = 0;
  let mostHeld = 0;
  const handler = async ({ data }: { data: number }) => {
    mostHeld = Math.max(mostHeld, started.push(data) - completed);
  };
  const worker = new Worker<number>({ queue: queue as never, handler, prefetch: 8 });
  t.after(() => worker.close());
  worker.on("completed", () => completed++);

  await eventually(() => completed, numbers.length);

  assert.ok(mostHeld > 2, `the worker held at most ${mostHeld} jobs`);
  const byGroup = (a: number, b: number) => (a % 20) - (b % 20);
  assert.deepEqual(started.sort(byGroup), numbers.sort(byGroup));
});

test("jobs without a group run in parallel, and store results up to the broker's limit", async (t) => {
  const queue = new Queue({ namespace: randomUUID(), orderingDelayMs: 50, keepCompleted: 2 });
  let started = 0;
  const handler = async () => {
    started++;
    await eventually(() => started, 2);
    return "x".repeat(400_000);
  };
  const worker = new Worker({ queue, handler, concurrency: 2 });
  t.after(() => Promise.all([worker.close(), queue.close()]));
  for (const data of [1, 2]) await queue.add({ groupId: undefined, orderMs: Date.now(), data });
  await eventually(
    async () => (await queue.getCompleted()).map(({ returnvalue }) => returnvalue?.length),
    [400_000, 400_000],
  );
});

test("the namespace names the broker's queue, and closing it disconnects the Redis client", async (t) => {
  const redis = { quit: t.mock.fn(async () => {}) };
  const queue = new Queue({ namespace: "new orders", redis });
  await queue.close();
  assert.match(queue.client.brokerName, /^new_orders.[0-9a-f]{12}$/);
  assert.equal(redis.quit.mock.callCount(), 1);
});

test("a job with an oversized result completes without it", async (t) => {
  const { queue, work } = setup(t, { keepCompleted: 1 });
  await queue.add({ groupId: "a", data: 0 });
  work(() => "x".repeat(1 << 20));
  await eventually(
    async () => (await queue.getCompleted()).map(({ returnvalue }) => returnvalue ?? null),
    [null],
  );
});

// Behaviour of the BullMQ layer that the scenarios in bullmq/ cannot check, because BullMQ does not
// share it.
import assert from "node:assert/strict";
import { randomUUID } from "node:crypto";
import { EventEmitter } from "node:events";
import { type TestContext, test } from "node:test";
import {
  type ConnectionOptions,
  FlowProducer,
  Queue,
  QueueEvents,
  Worker,
} from "@anvilmq/client/bullmq";
import { closeAfter, range, until } from "./support";

const redisClient = new EventEmitter() as unknown as ConnectionOptions;
const newQueue = (t: TestContext, connection?: ConnectionOptions) =>
  closeAfter(t, new Queue(randomUUID(), { connection }));

function recordWarnings(t: TestContext): string[] {
  const messages: string[] = [];
  t.mock.method(process, "emitWarning", (message: string) => messages.push(message));
  return messages;
}

test("a retried parent completes without the result of a failed child that was cleaned", async (t) => {
  const queue = newQueue(t);
  const parts = newQueue(t);
  const children = [{ name: "child", queueName: parts.name, opts: { failParentOnFailure: true } }];
  const flows = closeAfter(t, new FlowProducer());
  const { job: parent } = await flows.add({ name: "parent", queueName: queue.name, children });
  closeAfter(t, new Worker(queue.name, (job) => job.getChildrenValues()));
  closeAfter(t, new Worker(parts.name, () => Promise.reject(new Error("broken"))));
  await until(async () => (await parent.getState()) === "failed");
  await until(async () => (await parts.clean(0, 0, "failed")).length === 1);
  await parent.retry();
  await until(async () => (await parent.getState()) === "completed");
  assert.deepEqual((await queue.getJob(parent.id as string))?.returnvalue, {});
});

test("a flow producer deduplicates jobs without children, and names the limit on other flows", async (t) => {
  const queue = newQueue(t);
  const flows = closeAfter(t, new FlowProducer());
  const job = { name: "job", queueName: queue.name, opts: { deduplication: { id: "once" } } };
  const [first] = await flows.addBulk([job]);
  assert.equal((await flows.add(job)).job.id, first?.job.id);
  assert.equal(await queue.getWaitingCount(), 1);
  const tree = {
    name: "parent",
    queueName: queue.name,
    children: [{ name: "child", queueName: queue.name }],
  };
  await assert.rejects(flows.addBulk(range(101).map(() => tree)), /ANVILMQ_MAX_FLOW_BULK/);
});

test("progress is merged only beyond 1,000 unsent values, with one warning", async (t) => {
  const warnings = recordWarnings(t);
  const queue = newQueue(t);
  const events = closeAfter(t, new QueueEvents(queue.name));
  await events.waitUntilReady();
  const values: unknown[] = [];
  events.on("progress", ({ data }) => values.push(data));
  const worker = new Worker(queue.name, (job) => {
    for (const value of range(1500)) void job.updateProgress(value);
  });
  closeAfter(t, worker);
  await queue.add("job", {});
  await until(() => values.at(-1) === 1499);
  assert.deepEqual(values, [...range(999), 1499]);
  assert.equal(warnings.length, 1);
  assert.match(String(warnings[0]), /some values are skipped/);
});

test("replacing a progress value that is too large for its event causes one warning", async (t) => {
  const warnings = recordWarnings(t);
  const job = await newQueue(t).add("job", {});
  await job.updateProgress("x".repeat(2000));
  assert.deepEqual(warnings, []);
  await Promise.all(["a", "b", "c"].map((letter) => job.updateProgress(letter.repeat(2000))));
  assert.equal(warnings.length, 1);
  assert.match(String(warnings[0]), /over 1,024 characters/);
});

test("a job without a lease also reports each value", async (t) => {
  const queue = newQueue(t);
  const events = closeAfter(t, new QueueEvents(queue.name));
  await events.waitUntilReady();
  const values: unknown[] = [];
  events.on("progress", ({ data }) => values.push(data));
  const job = await queue.add("job", {});
  await Promise.all([1, 2, 3].map((value) => job.updateProgress(value)));
  await until(() => values.at(-1) === 3);
  assert.deepEqual(values, [1, 2, 3]);
});

test("IDs can contain colons, also in a flow", async (t) => {
  const queue = newQueue(t);
  const child = { name: "child", queueName: queue.name, opts: { jobId: "retry:order:7:charge" } };
  const parent = {
    name: "parent",
    queueName: queue.name,
    opts: { jobId: "user:7" },
    children: [child],
  };
  await closeAfter(t, new FlowProducer()).add(parent);
  const { unprocessed } = (await (await queue.getJob("user:7"))?.getDependencies()) ?? {};
  assert.deepEqual(unprocessed, [`bull:${queue.name}:retry:order:7:charge`]);
  assert.equal((await queue.getJob("retry:order:7:charge"))?.parent?.id, "user:7");
  await assert.rejects(
    queue.add("job", {}, { jobId: "repeat:7" }),
    /jobId: cannot start with "repeat:"/,
  );
});

test("a Redis client is accepted with one warning if ANVILMQ_URL is set", async (t) => {
  const warnings = recordWarnings(t);
  const queue = newQueue(t, redisClient);
  const events = closeAfter(t, new QueueEvents(queue.name, { connection: redisClient }));
  closeAfter(t, new Worker(queue.name, () => "done", { connection: redisClient }));
  assert.equal(await (await queue.add("job", {})).waitUntilFinished(events), "done");
  assert.deepEqual(warnings, [
    "connection: the Redis client is not used. Jobs are stored in the broker at ANVILMQ_URL.",
  ]);
  assert.equal(Reflect.get(queue, "keys").repeat, `bull:${queue.name}:repeat`);
  assert.match(String(warnings[1]), /stores nothing under these Redis keys/);

  const url = process.env.ANVILMQ_URL;
  t.after(() => Object.assign(process.env, { ANVILMQ_URL: url }));
  delete process.env.ANVILMQ_URL;
  assert.throws(
    () => newQueue(t, redisClient),
    /a Redis client cannot reach the broker.* or set ANVILMQ_URL/,
  );
});

test("the members that expose Redis name the guide", async (t) => {
  const queue = newQueue(t);
  await assert.rejects(
    Reflect.get(queue, "client"),
    /client: unsupported member.*Migrate from BullMQ/,
  );
  assert.throws(() => Reflect.get(queue, "keys"), /keys: unsupported member.*Migrate from BullMQ/);
});

test("H stands for a value in its range that depends on the scheduler's ID", async (t) => {
  const queue = newQueue(t);
  const startDate = Date.UTC(2095, 0) - 1;
  async function nextOf(id: string, pattern: string): Promise<Date> {
    await queue.upsertJobScheduler(id, { pattern, startDate, tz: "UTC" });
    const scheduler = await queue.getJobScheduler(id);
    assert.equal(scheduler?.pattern, pattern);
    await queue.removeJobScheduler(id);
    return new Date(scheduler?.next as number);
  }
  const minutes = new Set<number>();
  for (const id of "abcdef") {
    const next = await nextOf(id, "H H(2-4) * * *");
    assert.ok([2, 3, 4].includes(next.getUTCHours()));
    assert.deepEqual(await nextOf(id, "H H(2-4) * * *"), next);
    assert.ok((await nextOf(id, "H/15 * * * *")).getUTCMinutes() < 15);
    minutes.add(next.getUTCMinutes());
  }
  assert.ok(minutes.size > 1);
});

test("an unknown key in a flow causes a warning, and a long limiter an error with the given value", async (t) => {
  const warnings = recordWarnings(t);
  const queue = newQueue(t);
  const node = { name: "job", queueName: queue.name, label: "mine" };
  await closeAfter(t, new FlowProducer()).add(node);
  assert.deepEqual(warnings, ["flow.label: unknown option, which has no effect"]);
  const limiter = { max: 1, duration: 30 * 86_400_000 };
  assert.throws(
    () => new Worker(queue.name, null, { limiter }),
    /limiter.duration: .* 86400000, got 2592000000/,
  );
});

test("a lazy proxy works if it binds the methods", async (t) => {
  const queue = newQueue(t);
  const get = (_: object, key: string) => {
    const member = Reflect.get(queue, key);
    return typeof member === "function" ? member.bind(queue) : member;
  };
  const lazy = new Proxy({}, { get }) as Queue;
  assert.equal((await lazy.add("job", {})).name, "job");
});

test("a time zone can be an offset of whole hours", async (t) => {
  const queue = newQueue(t);
  await queue.upsertJobScheduler("early", {
    pattern: "0 3 * * *",
    tz: "+02:00",
    startDate: Date.UTC(2095, 0),
  });
  assert.equal((await queue.getJobScheduler("early"))?.next, Date.UTC(2095, 0, 1, 1));
});

// Counts the bytes that each getter of the BullMQ layer transfers. It fills a queue, so it has a broker of its own.
import assert from "node:assert/strict";
import { randomUUID } from "node:crypto";
import { test } from "node:test";
import { FlowProducer, type Job, Queue, Worker } from "@anvilmq/client/bullmq";
import { closeAfter, range, startProxy, until } from "../support";

/** `make e2e-bullmq-long` raises this to 100,000. The default exceeds what the broker examines for one request. */
const JOBS = Number(process.env.GETTER_JOBS ?? 12_000);
const FINISHED = Math.min(JOBS / 20, 2000);
const HOUR = 3_600_000;
const PAYLOAD_BYTES = 500;

test("every getter transfers data in proportion to its result", async (t) => {
  const queue = closeAfter(t, new Queue(randomUUID()));
  const data = "x".repeat(PAYLOAD_BYTES);
  const add = (count: number, opts: object) =>
    queue.addBulk(range(count).map((index) => ({ name: String(index), data, opts })));
  const [logged] = (await add(2 * FINISHED, {})) as [Job];
  const children = range(100).map(() => ({ name: "0", queueName: queue.name }));
  const { job: parent } = await closeAfter(t, new FlowProducer()).add({
    name: "parent",
    queueName: "parents",
    children,
  });
  const large = data.repeat(20);
  const processor = async ({ name, parent }: Job) => (Number(name) % 2 ? Promise.reject(new Error()) : parent && large);
  const worker = new Worker(queue.name, processor, { concurrency: 200 });
  await until(async () => (await queue.getJobCountByTypes("waiting", "active")) === 0);
  await worker.close();
  await Promise.all(range(200).map(() => logged.log(large.slice(0, 1000))));
  await add(JOBS, {});
  await add(FINISHED, { priority: 2 });
  await add(FINISHED, { delay: HOUR });
  await queue.upsertJobScheduler("yearly", { pattern: "0 0 1 1 *" });

  const proxy = await startProxy(t);
  const reader = closeAfter(t, new Queue(queue.name, { connection: proxy.url }));
  const parents = closeAfter(t, new Queue("parents", { connection: proxy.url }));
  const readParent = (await parents.getJob(parent.id)) as Job;
  await reader.getJobLogs(logged.id, 0, 0);
  async function measure<T>(read: () => Promise<T>, allowedBytes = 0): Promise<T> {
    const before = proxy.receivedBytes();
    const result = await read();
    const [bytes, resultBytes] = [proxy.receivedBytes() - before, JSON.stringify(result ?? null).length];
    assert.ok(bytes < 5000 + 3 * resultBytes + allowedBytes, `${read} transferred ${bytes} bytes for ${resultBytes}`);
    return result;
  }

  const middle = FINISHED / 2;
  for (const type of ["waiting", "prioritized", "delayed", "completed", "failed"] as const) {
    for (const [start, end] of [
      [0, 1],
      [-2, -1],
      [middle, middle + 1],
      [-middle - 1, -middle],
    ]) {
      for (const asc of [true, false])
        assert.equal((await measure(() => reader.getJobs(type, start, end, asc))).length, 2);
    }
  }
  const names = async (jobs: Promise<Job[]>) => (await jobs).map(({ name }) => Number(name));
  assert.deepEqual(await measure(() => names(reader.getWaiting(JOBS - 2, -1))), [JOBS - 2, JOBS - 1]);
  assert.deepEqual(await measure(() => names(reader.getWaiting(-1, -1))), [JOBS - 1]);
  assert.deepEqual(await measure(() => reader.getCountsPerPriority([0, 1, 2])), { 0: JOBS, 1: 0, 2: FINISHED });
  assert.equal(await measure(() => reader.getDelayedCount(Date.now() + HOUR / 2)), 0);
  assert.ok((await measure(() => reader.getDelayedCount(Date.now() + HOUR))) >= FINISHED);
  assert.equal((await measure(() => reader.getJobLogs(logged.id, 0, 0, false))).count, 200);
  for (const read of [
    ...[() => reader.getJobCounts(), () => reader.count(), () => reader.getJob(logged.id), () => reader.getMeta()],
    ...[
      () => reader.getJobState(logged.id),
      () => reader.getRanges(["waiting", "failed"], 0, 1),
      () => reader.isPaused(),
    ],
    ...[() => reader.getActive(), () => reader.getWaitingChildren(), () => reader.getWorkers(), () => reader.isMaxed()],
    ...[() => reader.getJobSchedulers(), () => reader.getRepeatableJobs(), () => reader.getRateLimitTtl()],
    ...[() => reader.exportPrometheusMetrics(), () => reader.getDeduplicationJobId("key")],
  ]) {
    await measure<unknown>(read);
  }
  // These read one short entry per minute of the last day, or per child.
  await measure(() => reader.getMetrics("completed", 0, 0), 1440 * 20);
  assert.equal((await measure(() => readParent.getDependenciesCount(), 100 * 300)).processed, 100);
  await measure(() => parents.getDependencies(parent.id, "processed", 0, 0), 100 * 300);
});

// Counts the bytes that each getter of the BullMQ layer transfers. It fills a queue, so it has a
// broker of its own.
import assert from "node:assert/strict";
import { randomUUID } from "node:crypto";
import { test } from "node:test";
import { FlowProducer, type Job, Queue, Worker } from "@anvilmq/client/bullmq";
import * as groupmq from "@anvilmq/client/groupmq";
import { closeAfter, range, startProxy, until } from "../support";

/**
 * A long run sets this to 100,000. The default exceeds what the broker examines for one request.
 */
const JOBS = Number(process.env.GETTER_JOBS ?? 12_000);
const FINISHED = Math.min(JOBS / 20, 2000);
const HOUR = 3_600_000;
const PAYLOAD_BYTES = 500;

function measurer(proxy: { receivedBytes(): number }) {
  return async function measure<T>(read: () => Promise<T>, allowedBytes = 0): Promise<T> {
    const before = proxy.receivedBytes();
    const result = await read();
    const [bytes, resultBytes] = [
      proxy.receivedBytes() - before,
      JSON.stringify(result ?? null).length,
    ];
    assert.ok(
      bytes < 5000 + 3 * resultBytes + allowedBytes,
      `${read} transferred ${bytes} bytes for ${resultBytes}`,
    );
    return result;
  };
}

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
  const processor = async ({ name, parent }: Job) =>
    Number(name) % 2 ? Promise.reject(new Error()) : parent && large;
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
  const measure = measurer(proxy);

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
  assert.deepEqual(await measure(() => names(reader.getWaiting(JOBS - 2, -1))), [
    JOBS - 2,
    JOBS - 1,
  ]);
  assert.deepEqual(await measure(() => names(reader.getWaiting(-1, -1))), [JOBS - 1]);
  assert.deepEqual(await measure(() => reader.getCountsPerPriority([0, 1, 2])), {
    0: JOBS,
    1: 0,
    2: FINISHED,
  });
  assert.equal(await measure(() => reader.getDelayedCount(Date.now() + HOUR / 2)), 0);
  assert.ok((await measure(() => reader.getDelayedCount(Date.now() + HOUR))) >= FINISHED);
  assert.equal((await measure(() => reader.getJobLogs(logged.id, 0, 0, false))).count, 200);
  for (const read of [
    ...[
      () => reader.getJobCounts(),
      () => reader.count(),
      () => reader.getJob(logged.id),
      () => reader.getMeta(),
    ],
    ...[
      () => reader.getJobState(logged.id),
      () => reader.getRanges(["waiting", "failed"], 0, 1),
      () => reader.isPaused(),
    ],
    ...[
      () => reader.getActive(),
      () => reader.getWaitingChildren(),
      () => reader.getWorkers(),
      () => reader.isMaxed(),
    ],
    ...[
      () => reader.getJobSchedulers(),
      () => reader.getRepeatableJobs(),
      () => reader.getRateLimitTtl(),
    ],
    ...[() => reader.exportPrometheusMetrics(), () => reader.getDeduplicationJobId("key")],
  ]) {
    await measure<unknown>(read);
  }
  // This reads one short entry per minute of the last day.
  await measure(() => reader.getMetrics("completed", 0, 0), 1440 * 20);
  assert.equal((await measure(() => readParent.getDependenciesCount())).processed, 100);
  await measure(() => parents.getDependencies(parent.id, "processed", 0, 0));
});

test("getters do not grow with the number of schedulers or workers", async (t) => {
  const queue = closeAfter(t, new Queue(randomUUID()));
  const startOf = (index: number) => Date.now() + (600 - index) * HOUR;
  await Promise.all(
    range(600).map((index) =>
      queue.upsertJobScheduler(`s${index}`, { every: HOUR, startDate: startOf(index) }),
    ),
  );
  await queue.add("late", {}, { delay: 1000 * HOUR });
  await Promise.all(range(60).map(() => closeAfter(t, new Worker(queue.name)).waitUntilReady()));
  const proxy = await startProxy(t);
  const [reader, measure] = [
    closeAfter(t, new Queue(queue.name, { connection: proxy.url })),
    measurer(proxy),
  ];

  assert.equal(await measure(() => reader.getWorkersCount()), 60);
  assert.equal(await measure(() => reader.getJobSchedulersCount()), 600);
  assert.equal((await measure(() => reader.getJobCounts())).delayed, 601);
  assert.equal(await measure(() => reader.count()), 601);
  assert.equal(await measure(() => reader.getDelayedCount(Date.now() + 2.5 * HOUR)), 2);
  await measure(() => reader.exportPrometheusMetrics());
  for (const asc of [true, false]) {
    const all = await queue.getJobSchedulers(0, -1, asc);
    for (const start of [0, 550, -3]) {
      assert.deepEqual(
        await measure(() => reader.getJobSchedulers(start, start + 1, asc)),
        all.slice(start, start + 2),
      );
      assert.equal(
        (await measure(() => reader.getJobs("delayed", start, start + 1, asc))).length,
        2,
      );
    }
  }
});

test("getters do not grow with the number of children", async (t) => {
  const [queueName, proxy] = [randomUUID(), await startProxy(t)];
  const children = range(600).map((index) => ({
    name: "child",
    queueName,
    opts: { delay: (index % 2) * HOUR },
  }));
  const { job } = await closeAfter(t, new FlowProducer()).add({
    name: "parent",
    queueName,
    children,
  });
  // The results fill more than one page.
  closeAfter(t, new Worker(queueName, async () => "x".repeat(20_000), { concurrency: 50 }));
  const [reader, measure] = [
    closeAfter(t, new Queue(queueName, { connection: proxy.url })),
    measurer(proxy),
  ];
  await until(async () => (await reader.getCompletedCount()) === 300);
  const parent = (await reader.getJob(job.id)) as Job;
  const all = await parent.getDependencies();

  assert.deepEqual(await measure(() => parent.getDependenciesCount()), {
    processed: 300,
    unprocessed: 300,
    ignored: 0,
    failed: 0,
  });
  assert.deepEqual(await measure(() => parent.getIgnoredChildrenFailures()), {});
  for (const cursor of [0, 205, 290]) {
    const { processed, nextProcessedCursor } = await measure(() =>
      parent.getDependencies({ processed: { cursor, count: 10 } }),
    );
    assert.deepEqual(
      Object.keys(processed ?? {}),
      Object.keys(all.processed ?? {}).slice(cursor, cursor + 10),
    );
    assert.equal(nextProcessedCursor, (cursor + 10) % 300);
    const { unprocessed } = await measure(() =>
      parent.getDependencies({ unprocessed: { cursor, count: 10 } }),
    );
    assert.deepEqual(unprocessed, all.unprocessed?.slice(cursor, cursor + 10));
    const { items, total } = await measure(() =>
      reader.getDependencies(job.id, "pending", cursor, cursor + 9),
    );
    assert.deepEqual([items.map(({ id }) => id), total], [unprocessed, 300]);
  }
});

test("GroupMQ's getters do not grow with the number of groups or jobs", async (t) => {
  const proxy = await startProxy(t);
  const [queue, measure] = [
    closeAfter(t, new groupmq.Queue({ namespace: randomUUID(), connection: proxy.url })),
    measurer(proxy),
  ];
  await Promise.all(
    range(1100).map((data) =>
      queue.add({ groupId: `g${data}`, data, delay: data < 500 ? HOUR : 0 }),
    ),
  );
  assert.equal(await measure(() => queue.getUniqueGroupsCount()), 1100);
  assert.equal(await measure(() => queue.getGroupJobCount("g700")), 1);
  assert.equal((await measure(() => queue.getJobCounts())).waiting, 1100);
  const jobs = await measure(() => queue.getJobsByStatus(["waiting", "delayed"], 499, 500));
  assert.deepEqual(
    jobs.map(({ data }) => data),
    [499, 500],
  );
});

import assert from "node:assert/strict";
import { randomUUID } from "node:crypto";
import { test } from "node:test";
import { setTimeout as sleep } from "node:timers/promises";
import { redis } from "../peer";
import {
  connection,
  eventually,
  fail,
  gate,
  HOUR,
  hang,
  idOf,
  isBullmq5,
  named,
  names,
  Queue,
  record,
  reload,
  setup,
  succeed,
} from "./support";

test("a queue exposes its names and options, and accepts tuning options", async (t) => {
  const defaultJobOptions = { attempts: 4, priority: 2 };
  const tuning = {
    skipMetasUpdate: true,
    skipVersionCheck: true,
    skipWaitingForReady: false,
    blockingConnection: false,
  };
  const { queue, queueName } = setup(t, {
    prefix: "app",
    defaultJobOptions,
    streams: { events: { maxLen: 100 } },
    ...tuning,
  });
  assert.deepEqual(
    [queue.name, queue.qualifiedName, queue.toKey("1")],
    [queueName, `app:${queueName}`, `app:${queueName}:1`],
  );
  assert.deepEqual(
    [queue.opts.connection, queue.defaultJobOptions, queue.jobsOpts],
    [connection, defaultJobOptions, defaultJobOptions],
  );
  if (!isBullmq5) assert.equal(typeof queue.getBackend(), "object");
  const { opts, prefix } = await reload(queue, await queue.add("job", {}, { priority: 3 }));
  assert.deepEqual([opts.attempts, opts.priority, prefix], [4, 3, "app"]);
  assert.throws(() => new Queue("a:b", { connection }), /cannot contain :/);
  assert.throws(() => new Queue("", { connection }), /must be provided/);
  assert.equal(queue.closing, undefined);
  await queue.close();
  assert.ok(queue.closing);
  const other = new Queue(queueName, { connection });
  assert.equal(await other.count(), 0);
  await other.disconnect();
});

test("names can have braces, spaces and other characters", async (t) => {
  const id = randomUUID();
  for (const name of [`{${id}}`, `mail ${id}`, `mail/${id}`]) {
    const { queue, work } = setup(t, {}, name);
    await queue.add("job", {});
    assert.equal(await queue.count(), 1);
    const seen = record(work(succeed), "completed", (job) => job.queueName);
    await eventually(() => seen, [name]);
  }
});

test("a jobId is held for exactly as long as its job exists", async (t) => {
  const { queue, work } = setup(t);
  const first = await queue.add("job", { n: 1 }, { jobId: "scan" });
  const repeated = await queue.addBulk([
    { name: "other", data: { n: 2 }, opts: { jobId: "scan" } },
  ]);
  assert.deepEqual(
    [first.id, repeated[0]?.id, (await queue.getJob("scan"))?.data],
    ["scan", "scan", { n: 1 }],
  );
  const runs = record(work(succeed), "completed", (job) => job.data.n);
  await eventually(() => runs, [1]);
  await queue.add("job", { n: 3 }, { jobId: "scan" });
  await first.remove();
  for (const n of [4, 5]) {
    await queue.add("job", { n }, { jobId: "scan", removeOnComplete: true });
    await eventually(() => runs.at(-1), n);
  }
  assert.deepEqual(
    [runs, await queue.getJob("scan"), await queue.getJob("missing")],
    [[1, 4, 5], undefined, undefined],
  );
  for (const jobId of ["0", "12"])
    await assert.rejects(queue.add("job", {}, { jobId }), /Id cannot/);
});

test("jobs are counted and listed by state", async (t) => {
  const { queue, queueName, work, flows } = setup(t);
  await queue.addBulk(named("completed1", "completed2", "failed", "active"));
  const worker = work((job) =>
    job.name === "active" ? hang() : job.name === "failed" ? fail() : sleep(3),
  );
  // The broker counts a job as active before it arrives, and a paused worker hands back a job that
  // it has not started.
  const started = record(worker, "active", (job) => job.name);
  await eventually(() => started.at(-1), "active");
  await worker.pause(true);
  await eventually(async () => names(await queue.getActive()), ["active"]);
  await queue.addBulk(named("first", "second"));
  await queue.add("front", {}, { lifo: true });
  await queue.add("low", {}, { priority: 9 });
  const high = await queue.add("high", {}, { priority: 1 });
  await queue.add("later", {}, { delay: 2 * HOUR });
  await queue.add("soon", {}, { delay: HOUR });
  await flows().add({
    name: "parent",
    queueName,
    children: [{ name: "child", queueName: randomUUID() }],
  });
  const counts = {
    active: 1,
    completed: 2,
    delayed: 2,
    failed: 1,
    prioritized: 2,
    waiting: 3,
    "waiting-children": 1,
  };
  const { paused, ...others } = await queue.getJobCounts();
  assert.deepEqual([others, paused], [counts, redis && !isBullmq5 ? undefined : 0]);
  assert.deepEqual(await queue.getJobCounts("wait", "failed"), { wait: 3, failed: 1 });
  const totals = [
    queue.getActiveCount(),
    queue.getCompletedCount(),
    queue.getDelayedCount(),
    queue.getFailedCount(),
    queue.getPrioritizedCount(),
    queue.getWaitingCount(),
    queue.getWaitingChildrenCount(),
  ];
  assert.deepEqual(await Promise.all(totals), Object.values(counts));
  assert.deepEqual(
    [await queue.count(), await queue.getJobCountByTypes("completed", "failed")],
    [8, 3],
  );
  assert.equal(await queue.getDelayedCount(Date.now() + 1.5 * HOUR), isBullmq5 ? 2 : 1);
  assert.deepEqual(await queue.getCountsPerPriority([0, 1, 5]), { 0: 3, 1: 1, 5: 0 });
  const lists = [
    queue.getWaiting(),
    queue.getWaiting(0, 1),
    queue.getPrioritized(),
    queue.getDelayed(),
    queue.getCompleted(),
    queue.getCompleted(1, 1),
    queue.getFailed(),
    queue.getWaitingChildren(),
    queue.getJobs(["failed", "waiting"], 0, 0),
    queue.getWaiting(-1, -1),
  ];
  assert.deepEqual(
    (await Promise.all(lists)).map((jobs) => names(jobs).join()),
    [
      "front,first,second",
      "front,first",
      "high,low",
      "soon,later",
      "completed2,completed1",
      "completed1",
      "failed",
      "parent",
      "failed,second",
      "second",
    ],
  );
  assert.deepEqual(await queue.getRanges(["prioritized"], 0, 0, true), [high.id]);
  assert.deepEqual(
    [await queue.getJobState(idOf(high)), await queue.getJobState("missing")],
    ["prioritized", "unknown"],
  );
});

test("pausing holds jobs back, and the queue emits its own changes", async (t) => {
  const { queue, work } = setup(t);
  const [paused, resumed, waiting] = ["paused", "resumed", "waiting"].map((name) =>
    record(queue, name, (job) => job?.name),
  );
  await queue.pause();
  await queue.add("job", {});
  const worker = work(async () => queue.isPaused());
  const [results, drained] = [
    record(worker, "completed", (_job, result) => result),
    record(worker, "drained"),
  ];
  await eventually(() => drained.length, 1);
  assert.deepEqual(
    [await queue.isPaused(), (await queue.getMeta()).paused, await queue.getWaitingCount()],
    [true, true, 1],
  );
  await queue.resume();
  await eventually(() => results, [false]);
  assert.deepEqual([paused?.length, resumed?.length, waiting], [1, 1, ["job"]]);
});

test("a listener's exception is emitted as an error", async (t) => {
  const { queue } = setup(t);
  const errors = record(queue, "error", (error) => error.message);
  queue.on("waiting", () => assert.fail("bug"));
  await queue.add("job", {});
  assert.deepEqual(errors, ["bug"]);
});

test("progress and logs can be written by ID, and a job can be removed by ID", async (t) => {
  const { queue, work } = setup(t);
  const [progress, removed] = [record(queue, "progress"), record(queue, "removed")];
  const [running, job] = (await queue.addBulk(named("running", "job"))).map(idOf) as [
    string,
    string,
  ];
  await queue.updateJobProgress(job, { step: 1 });
  assert.deepEqual(
    [progress, (await queue.getJob(job))?.progress],
    [[[job, { step: 1 }]], { step: 1 }],
  );
  assert.deepEqual(
    [
      await queue.addJobLog(job, "a"),
      await queue.addJobLog(job, "b"),
      await queue.addJobLog(job, "c", 2),
    ],
    [1, 2, 2],
  );
  assert.deepEqual(await queue.getJobLogs(job), { logs: ["b", "c"], count: 2 });
  assert.deepEqual(await queue.getJobLogs(job, 0, 0, false), { logs: ["c"], count: 2 });
  await assert.rejects(queue.addJobLog("missing", "a"), /Missing key for job missing/);
  work(hang);
  await eventually(() => queue.getJobState(running), "active");
  assert.deepEqual(
    [await queue.remove(running), await queue.remove(job), removed],
    [0, 1, [[job]]],
  );
  assert.deepEqual(await queue.getJobLogs(job), { logs: [], count: 0 });
});

test("drain removes retried jobs and parents, and delayed jobs on request", async (t) => {
  const { queue, queueName, work, flows } = setup(t);
  await queue.addBulk(named("a", "b"));
  const worker = work(fail);
  await eventually(() => queue.getFailedCount(), 2);
  await worker.close();
  await queue.retryJobs({ count: 1 });
  await queue.add("delayed", {}, { delay: HOUR });
  await flows().add({ name: "parent", queueName, children: [{ name: "child", queueName }] });
  assert.equal(await queue.count(), 5);
  await queue.drain();
  assert.deepEqual(names(await queue.getJobs()), ["delayed"]);
  await queue.drain(true);
  assert.equal(await queue.count(), 0);
});

test("clean returns the IDs of old jobs in one state", async (t) => {
  const { queue } = setup(t);
  const cleaned = record(queue, "cleaned");
  const ids = (await queue.addBulk(named("a", "b"))).map(idOf);
  await queue.add("urgent", {}, { priority: 1, jobId: "urgent" });
  await sleep(5);
  assert.deepEqual([await queue.clean(HOUR, 0, "wait"), await queue.clean(0, 0)], [[], []]);
  assert.deepEqual(
    [await queue.clean(0, 1, "waiting"), await queue.clean(0, 0, "wait")].flat().sort(),
    ids.sort(),
  );
  assert.deepEqual(await queue.clean(0, 0, "prioritized"), ["urgent"]);
  assert.deepEqual(cleaned.at(-1), [["urgent"], "prioritized"]);
});

test("retryJobs and promoteJobs select by state and time", async (t) => {
  const { queue, work } = setup(t);
  await queue.add("job", {}, { delay: HOUR });
  const runs = record(work(succeed), "completed", (job) => job.attemptsMade);
  await queue.promoteJobs({ count: 10 });
  await eventually(() => runs, [1]);
  await queue.retryJobs({ state: "completed", timestamp: Date.now() - HOUR });
  await queue.retryJobs();
  assert.equal(await queue.getCompletedCount(), 1);
  await queue.retryJobs({ state: "completed" });
  await eventually(() => runs, [1, 2]);
});

test("obliterate removes jobs and schedulers, and needs force for active jobs", async (t) => {
  const { queue, work } = setup(t);
  await queue.upsertJobScheduler("sync", { every: HOUR });
  work(hang).on("error", () => {});
  await eventually(() => queue.getActiveCount(), 1);
  await assert.rejects(queue.obliterate(), /active/i);
  await queue.obliterate({ force: true, count: 100 });
  assert.deepEqual([await queue.getJobs(), await queue.getJobSchedulersCount()], [[], 0]);
});

test("global concurrency applies across workers", async (t) => {
  const { queue, work } = setup(t);
  await queue.setGlobalConcurrency(2);
  await queue.addBulk(named("a", "b", "c"));
  const { opened, open } = gate();
  for (const name of ["one", "two"]) work(() => opened, { concurrency: 3, name });
  await eventually(() => queue.getWorkersCount(), 2);
  await eventually(() => queue.isMaxed());
  assert.deepEqual(
    (await queue.getWorkers()).map(({ name, rawname }) => [name, rawname?.slice(-6)]).sort(),
    [
      [queue.name, ":w:one"],
      [queue.name, ":w:two"],
    ],
  );
  assert.deepEqual(
    [
      await queue.getActiveCount(),
      await queue.getGlobalConcurrency(),
      (await queue.getMeta()).concurrency,
    ],
    [2, 2, 2],
  );
  await queue.removeGlobalConcurrency();
  assert.deepEqual([await queue.getGlobalConcurrency(), await queue.isMaxed()], [null, false]);
  open();
  await eventually(() => queue.getCompletedCount(), 3);
});

test("a global rate limit allows exactly its maximum", async (t) => {
  const { queue, work } = setup(t);
  await queue.setGlobalRateLimit(2, HOUR);
  assert.deepEqual(await queue.getGlobalRateLimit(), { max: 2, duration: HOUR });
  await queue.addBulk(named("a", "b", "c"));
  work(succeed, { concurrency: 3 });
  await eventually(() => queue.getCompletedCount(), 2);
  assert.ok((await queue.getRateLimitTtl()) > 0.9 * HOUR);
  assert.equal(await queue.getWaitingCount(), 1);
  await queue.removeGlobalRateLimit();
  assert.equal(await queue.getGlobalRateLimit(), null);
});

test("a manual rate limit can be read and removed", async (t) => {
  const { queue } = setup(t);
  assert.equal(await queue.getRateLimitTtl(), -2);
  await queue.rateLimit(HOUR);
  assert.ok((await queue.getRateLimitTtl()) > 0.9 * HOUR);
  assert.deepEqual([await queue.removeRateLimitKey(), await queue.getRateLimitTtl()], [1, -2]);
});

test("a deduplication ID drops jobs until it is released", async (t) => {
  const { queue } = setup(t);
  const options = { deduplication: { id: "sync" } };
  const first = await queue.add("first", {}, { ...options, jobId: "first" });
  assert.equal((await queue.add("dropped", {}, { ...options, jobId: "second" })).id, "first");
  assert.equal((await queue.add("dropped", {}, options)).id, "first");
  assert.deepEqual(
    [
      first.deduplicationId,
      await queue.getDeduplicationJobId("sync"),
      await queue.getDebounceJobId("sync"),
    ],
    ["sync", "first", "first"],
  );
  assert.equal(await queue.removeDeduplicationKey("sync"), 1);
  const second = await queue.add("second", {}, options);
  assert.deepEqual(
    [await first.removeDeduplicationKey(), await second.removeDeduplicationKey()],
    [false, true],
  );
  await queue.add("third", {}, { deduplication: { id: "sync", ttl: HOUR } });
  assert.deepEqual(
    [await queue.removeDebounceKey("sync"), await queue.getDeduplicationJobId("sync")],
    [1, null],
  );
  assert.deepEqual(names(await queue.getWaiting()), ["first", "second", "third"]);
});

test("debouncing keeps the last job, and keepLastIfActive runs it after the active one", async (t) => {
  const { queue, work } = setup(t);
  const debounce = {
    delay: HOUR,
    deduplication: { id: "a", ttl: HOUR, extend: true, replace: true },
  };
  for (const name of ["old", "new"]) await queue.add(name, {}, debounce);
  assert.deepEqual(names(await queue.getDelayed()), ["new"]);
  const { opened, open } = gate();
  const started = record(
    work(() => opened, { concurrency: 3 }),
    "active",
    (job) => job.name,
  );
  const keepLast = { deduplication: { id: "b", keepLastIfActive: true } };
  await queue.add("first", {}, keepLast);
  await eventually(() => started, ["first"]);
  for (const name of ["second", "third"]) await queue.add(name, {}, keepLast);
  open();
  await eventually(() => started, ["first", "third"]);
});

test("failed jobs can be retried although their deduplication ID is in use", async (t) => {
  const { queue, work } = setup(t);
  const worker = work(fail);
  for (const count of [1, 2]) {
    await queue.add("job", {}, { deduplication: { id: "sync" } });
    await eventually(() => queue.getFailedCount(), count);
  }
  await worker.close();
  await queue.retryJobs();
  assert.equal(await queue.getWaitingCount(), 2);
});

test("metrics count finished jobs", async (t) => {
  const { queue, work } = setup(t);
  await queue.addBulk(named("a", "b"));
  work(succeed, { metrics: { maxDataPoints: 10 } });
  await eventually(async () => (await queue.getMetrics("completed")).meta.count, 2);
  const text = await queue.exportPrometheusMetrics({ env: 'a"b' });
  assert.ok(
    text.includes(`bullmq_job_count{queue="${queue.name}", state="completed", env="a\\"b"} 2\n`),
    text,
  );
  assert.ok(
    text.includes(`bullmq_job_completed_total{queue="${queue.name}", env="a\\"b"} 2\n`),
    text,
  );
});

test("harmless settings and maintenance calls are accepted", async (t) => {
  const settings = {
    ...connection,
    tls: false as never,
    enableOfflineQueue: true,
    commandTimeout: 30_000,
  };
  const queue = new Queue(setup(t).queueName, { connection: settings, settings: {} });
  t.after(() => queue.close());
  const { id } = await queue.add("", {}, { prevMillis: 0 });
  await queue.removeDeprecatedPriorityKey();
  await queue.trimEvents(100);
  assert.deepEqual([await queue.removeOrphanedJobs(), (await reload(queue, { id })).name], [0, ""]);
});

test("ranges can count from either end of a list", async (t) => {
  const { queue, work } = setup(t);
  const jobNames = Array.from({ length: 9 }, (_, index) => `job${index}`);
  await queue.addBulk(
    jobNames.map((name, index) => ({ name, data: {}, opts: { delay: HOUR * (9 - index) } })),
  );
  await queue.addBulk(jobNames.map((name) => ({ name, data: {}, opts: { jobId: name } })));
  work(async (job) => {
    for (const line of jobNames) await job.log(line);
    throw new Error("broken");
  });
  await eventually(() => queue.getFailedCount(), 9);
  const newestFirst = jobNames.toReversed();
  for (const [start, end] of [
    [-1, -1],
    [-3, -2],
    [-20, 1],
    [7, -2],
    [2, 3],
    [8, 20],
    [3, 2],
    [-2, -3],
    [0, -20],
  ] as const) {
    const select = (list: string[]) => list.slice(start, end === -1 ? undefined : end + 1);
    assert.deepEqual(
      names(await queue.getFailed(start, end)),
      select(newestFirst),
      `${start} to ${end}`,
    );
    assert.deepEqual(
      names(await queue.getDelayed(start, end)),
      select(newestFirst),
      `${start} to ${end}`,
    );
    assert.deepEqual(await queue.getJobLogs("job0", start, end), {
      logs: select(jobNames),
      count: 9,
    });
  }
});

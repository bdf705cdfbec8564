import assert from "node:assert/strict";
import { describe, test } from "node:test";
import { setTimeout as sleep } from "node:timers/promises";
import { eventually } from "../peer";
import { connectionTo, gate, groupmq, proxy, setup } from "./support";

describe("Worker", { concurrency: 4 }, () => {
  test("each group runs in order and one job at a time, across workers", async (t) => {
    const { queue, work } = setup(t);
    const start = Date.now() - 1000;
    for (const n of [3, 1, 4, 0, 2]) {
      for (const groupId of "abc") await queue.add({ groupId, data: n, orderMs: start + n });
    }
    const seen: Record<string, string> = { a: "", b: "", c: "" };
    for (const name of ["one", "two"]) {
      work(
        async ({ groupId, data }) => {
          seen[groupId] += `(${data}`;
          await sleep(3);
          seen[groupId] += ")";
        },
        { name, concurrency: 2, enableCleanup: true, cleanupIntervalMs: 60_000 },
      );
    }
    assert.equal(await queue.waitForEmpty(), true);
    const ordered = "(0)(1)(2)(3)(4)";
    assert.deepEqual(seen, { a: ordered, b: ordered, c: ordered });
  });

  test("unusual names, IDs and positions are accepted", async (t) => {
    const { queue, work } = setup(t, { namespace: `{my events} ${Math.random()}` });
    for (const [jobId, orderMs] of [
      [3, Number.MAX_SAFE_INTEGER],
      [2, 5.5],
      [1, -1],
    ]) {
      await queue.add({ groupId: 7 as never, jobId: jobId as never, orderMs, data: undefined });
    }
    const seen: unknown[] = [];
    work(({ id, groupId, data }) => seen.push([id, groupId, data]));
    await eventually(
      () => seen,
      ["1", "2", "3"].map((id) => [id, "7", null]),
    );
  });

  test("a result that cannot be stored does not fail the job", async (t) => {
    const { queue, work } = setup(t);
    const results = ["x".repeat(1_100_000), 5n];
    const seen: unknown[] = [];
    work(({ data }) => results[data]).on("completed", (job) => seen.push(job.returnvalue));
    for (const data of [0, 1]) await queue.add({ groupId: "a", data });
    await eventually(() => seen, results);
  });

  test("an ordering delay lets a late job go first", async (t) => {
    const { queue, work } = setup(t, { orderingDelayMs: 300 });
    const seen: number[] = [];
    const orderMs = Date.now() + 1500;
    work((job) => seen.push(job.data));
    await queue.add({ groupId: "a", data: 2, orderMs: orderMs + 1 });
    await queue.add({ groupId: "a", data: 1, orderMs });
    await eventually(() => seen, [1, 2]);
    assert.ok(Date.now() >= orderMs + 300);
  });

  test("the handler and the completed listener get the job's fields", async (t) => {
    const { work } = setup(t, { jobTimeoutMs: 20_000 });
    const [done, finish] = gate();
    const worker = work(
      ({ timestamp, deadlineAt, id, groupId, data, attempts, maxAttempts, orderMs }) => ({
        fields: [id, groupId, data, attempts, maxAttempts, orderMs],
        hasTimes: timestamp <= Date.now() && deadlineAt > timestamp + 15_000,
      }),
    );
    let seen: unknown[] = [];
    worker.on("completed", () => assert.fail("this listener's exception is logged"));
    t.mock.method(console, "error", () => {});
    worker.on("completed", (job) => {
      seen = [
        job.status,
        job.attemptsMade,
        job.returnvalue,
        (job.finishedOn ?? 0) >= (job.processedOn ?? Infinity),
      ];
      finish();
    });
    await worker.add({ groupId: "a", data: undefined, jobId: "one", orderMs: 1_750_000_000_000 });
    await done;
    const fields = ["one", "a", null, 0, 3, 1_750_000_000_000];
    assert.deepEqual(seen, ["completed", 0, { fields, hasTimes: true }, true]);
  });

  test("a failing job is retried with the backoff function, and blocks its group", async (t) => {
    const { queue, work } = setup(t);
    await queue.add({ groupId: "a", data: "bad" });
    await queue.add({ groupId: "a", data: "good" });
    const log: Record<string, unknown[]> = { runs: [], failed: [], errors: [], onError: [] };
    const delays = new Set<number>();
    const worker = work(
      (job) => {
        log.runs?.push(`${job.data} ${job.attempts}`);
        if (job.data === "bad") throw new Error("no");
      },
      {
        backoff: (attempt) => delays.add(attempt).size * 20,
        onError: (error, job) => log.onError?.push([(error as Error).message, job?.attempts]),
      },
    );
    worker.on("failed", (job) =>
      log.failed?.push([job.status, job.failedReason, job.attemptsMade]),
    );
    worker.on("error", (error) => log.errors?.push(error.message));
    await eventually(() => log, {
      runs: ["bad 0", "bad 1", "bad 2", "good 0"],
      failed: [0, 1, 2].map((attempts) => ["failed", "no", attempts]),
      errors: ["no", "no", "no"],
      onError: [0, 1, 2].map((attempts) => ["no", attempts]),
    });
    assert.ok(delays.has(1) && delays.has(2));
    assert.equal(await queue.getFailedCount(), 0);
  });

  test("a job's maxAttempts limits its retries, and the worker's limits its attempts", async (t) => {
    const { queue, work } = setup(t, { keepFailed: 5 });
    await queue.add({ groupId: "low", data: 0, maxAttempts: 1 });
    await queue.add({ groupId: "high", data: 0, maxAttempts: 9 });
    const runs = { low: 0, high: 0 };
    work((job) => Promise.reject(runs[job.groupId as keyof typeof runs]++), {
      maxAttempts: 4,
      backoff: () => 0,
    });
    await eventually(() => queue.getFailedCount(), 2);
    assert.deepEqual(runs, { low: 2, high: 4 });
  });

  test("a job that was reserved and abandoned stalls, and runs again", async (t) => {
    const { queue, work } = setup(t, { jobTimeoutMs: 2000 });
    await queue.add({ groupId: "a", data: 1, jobId: "one" });
    await queue.reserve();
    const events: unknown[] = [];
    // A busy worker keeps GroupMQ from recovering the job while it polls, which emits no event.
    const [released, release] = gate();
    await queue.add({ groupId: "busy", data: 0 });
    const worker = work((job) => (job.data ? events.push("ran") : released), {
      stalledInterval: 100,
      stalledGracePeriod: 0,
      maxStalledCount: 2,
    });
    worker.on("stalled", (jobId, groupId) => {
      events.push([jobId, groupId]);
      release();
    });
    await eventually(() => events, [["one", "a"], "ran"]).finally(release);
  });

  test("the worker reports what it is running, and close waits for it", async (t) => {
    const { queue, work, namespace } = setup(t);
    const [released, release] = gate();
    const worker = work(() => released, {
      logger: { debug() {}, info() {}, warn() {}, error() {} },
    });
    assert.deepEqual(
      [worker.name, worker.isProcessing(), worker.getCurrentJob()],
      [namespace, false, null],
    );
    await queue.add({ groupId: "a", data: 1, jobId: "one" });
    await eventually(() => worker.isProcessing());
    assert.deepEqual([worker.getCurrentJob()?.job.id, worker.getCurrentJobs().length], ["one", 1]);
    const { totalJobsProcessed, isProcessing, jobsInProgressCount, jobsInProgress } =
      worker.getWorkerMetrics();
    assert.deepEqual([totalJobsProcessed, isProcessing, jobsInProgressCount], [1, true, 1]);
    assert.deepEqual(
      jobsInProgress.map(({ jobId, groupId }) => [jobId, groupId]),
      [["one", "a"]],
    );
    const { total, processing, idle, workers } = groupmq.getWorkersStatus([worker]);
    assert.deepEqual([total, processing, idle, workers[0]?.currentJob?.jobId], [1, 1, 0, "one"]);
    const events: string[] = [];
    worker
      .on("completed", () => events.push("completed"))
      .on("closed", () => events.push("closed"));
    const closing = worker.close();
    assert.equal(worker.isClosed, false);
    release();
    await Promise.all([closing, worker.run()]);
    assert.deepEqual([events, worker.isClosed], [["completed", "closed"], true]);
  });

  test("close stops waiting after its timeout, and the job still completes", async (t) => {
    const { queue, work } = setup(t, { keepCompleted: 1 });
    const [released, release] = gate();
    const worker = work(() => released);
    const timedOut: unknown[] = [];
    worker.on("graceful-timeout", (job) => timedOut.push([job.id, job.status]));
    await queue.add({ groupId: "a", data: 1, jobId: "slow" });
    await eventually(() => worker.isProcessing());
    await worker.close(50);
    assert.deepEqual([timedOut, await queue.getActiveCount()], [[["slow", "active"]], 1]);
    release();
    await eventually(() => queue.getCompletedCount(), 1);
  });

  test("the worker reports when it connects and when it loses its connection", async (t) => {
    const { port, drop } = await proxy(t);
    const { work } = setup(t, connectionTo(port));
    const events: string[] = [];
    const worker = work(() => {});
    worker.on("ready", () => events.push("ready")).on("ioredis:close", () => events.push("close"));
    await eventually(() => events, ["ready"]);
    drop();
    await eventually(() => events, ["ready", "close", "ready"]);
  });
});

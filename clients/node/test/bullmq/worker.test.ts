import assert from "node:assert/strict";
import { once } from "node:events";
import { mkdtempSync, rmSync, writeFileSync } from "node:fs";
import { tmpdir } from "node:os";
import { join } from "node:path";
import { test } from "node:test";
import {
  bullmq,
  eventually,
  fail,
  gate,
  HOUR,
  hang,
  idOf,
  isBullmq5,
  named,
  record,
  reload,
  setup,
  succeed,
  Worker,
} from "./support";

test("jobs run once by default, in order of priority, and each outcome is emitted", async (t) => {
  const { queue, work } = setup(t);
  await queue.add("low", {}, { priority: 2 });
  await queue.add("high", {}, { priority: 1 });
  await queue.addBulk(named("bad", "plain"));
  const tuning = {
    stalledInterval: 5000,
    lockRenewTime: 5000,
    runRetryDelay: 100,
    maximumRateLimitDelay: 100,
    skipStalledCheck: true,
  };
  const worker = work((job) => (job.name === "bad" ? fail() : succeed()), tuning);
  const active = record(worker, "active", (job, prev) => `${job.name} ${prev}`);
  const completed = record(worker, "completed", (job, result, prev) => [
    job.returnvalue,
    job.attemptsMade,
    result,
    prev,
  ]);
  const failed = record(worker, "failed", (job, error, prev) => [
    job.failedReason,
    job.stacktrace.length,
    error.message,
    prev,
  ]);
  await once(worker, "drained");
  assert.deepEqual(active, ["bad waiting", "plain waiting", "high waiting", "low waiting"]);
  assert.deepEqual(
    [completed, failed],
    [Array(3).fill(["done", 1, "done", "active"]), [["broken", 1, "broken", "active"]]],
  );
  assert.deepEqual(
    [worker.name, worker.qualifiedName, worker.opts.lockDuration, typeof worker.id],
    [queue.name, queue.qualifiedName, 30_000, "string"],
  );
  await worker.startStalledCheckTimer();
});

test("invalid options are rejected", (t) => {
  const { work } = setup(t);
  assert.throws(() => new Worker("", succeed, { connection: {} }), /name must be provided/);
  const worker = work(succeed);
  assert.throws(() => (worker.concurrency = 0), /concurrency/);
});

test("without autorun, a worker connects and waits for run", async (t) => {
  const { queue, work } = setup(t);
  const job = await queue.add("job", {});
  const worker = work(succeed, { autorun: false });
  await Promise.all([once(worker, "ready"), worker.waitUntilReady()]);
  assert.deepEqual([worker.isRunning(), await job.getState()], [false, "waiting"]);
  const running = worker.run();
  await assert.rejects(worker.run(), /already running/);
  await once(worker, "completed");
  assert.equal(worker.isRunning(), true);
  await Promise.all([worker.close(), running]);
  assert.equal(worker.isRunning(), false);
  await assert.rejects(work(null).run(), /No process function/);
});

test("pause and close wait for the running job and start no other", async (t) => {
  const { queue, work } = setup(t);
  await queue.addBulk(named("a", "b", "c"));
  const gates = { a: gate(), b: gate() };
  const worker = work((job) => gates[job.name as "a"].opened);
  const order: string[] = [];
  for (const name of ["completed", "paused", "resumed", "closing", "closed"] as const)
    worker.on(name, () => order.push(name));
  await once(worker, "active");
  const pausing = worker.pause();
  gates.a.open();
  await pausing;
  assert.deepEqual(
    [worker.isPaused(), worker.isRunning(), await queue.getWaitingCount()],
    [true, false, 2],
  );
  await Promise.all([once(worker, "active"), worker.resume()]);
  const closing = worker.close();
  assert.ok(worker.closing);
  gates.b.open();
  await closing;
  assert.deepEqual(
    [order, await queue.getWaitingCount()],
    [["completed", "paused", "resumed", "closing", "completed", "closed"], 1],
  );
  const other = work(null);
  await other.waitUntilReady();
  await other.disconnect();
});

test("concurrency can be raised and lowered", async (t) => {
  const { queue, work } = setup(t);
  await queue.addBulk(named(..."abcdefgh"));
  const finish: (() => void)[] = [];
  const worker = work(() => new Promise<void>((resolve) => finish.push(resolve)));
  await eventually(() => finish.length, 1);
  worker.concurrency = 3;
  finish.shift()?.();
  await eventually(() => finish.length, 3);
  worker.concurrency = 1;
  for (const resolve of finish.splice(0)) resolve();
  await eventually(async () => [await queue.getCompletedCount(), finish.length], [4, 1]);
  assert.deepEqual([worker.concurrency, await queue.getActiveCount()], [1, 1]);
});

test("a listener's exception is emitted as an error, and the worker continues", async (t) => {
  const { queue, work } = setup(t);
  await queue.addBulk(named("a", "b"));
  const errors = record(
    work(succeed).on("completed", (job) => assert.fail(job.name)),
    "error",
    (error) => error.message,
  );
  await eventually(() => errors, ["a", "b"]);
});

test("an unrecoverable error or too many starts end the retries", async (t) => {
  const { queue, work } = setup(t, { defaultJobOptions: { attempts: 5 } });
  const jobs = await queue.addBulk(named("unrecoverable", "limited"));
  work(
    (job) =>
      job.name === "limited" ? fail() : Promise.reject(new bullmq.UnrecoverableError("stop")),
    {
      maxStartedAttempts: 2,
    },
  );
  await eventually(() => queue.getFailedCount(), 2);
  assert.deepEqual(
    await Promise.all(jobs.map(async (job) => (await reload(queue, job)).attemptsMade)),
    [1, isBullmq5 ? 3 : 2],
  );
});

test("a backoff strategy computes each delay, or ends the retries", async (t) => {
  const { queue, work } = setup(t);
  const calls: unknown[] = [];
  const job = await queue.add("job", {}, { attempts: 5, backoff: { type: "custom" } });
  const backoffStrategy = async (
    attemptsMade: number,
    type?: string,
    error?: Error,
    failed?: { id?: string },
  ) => {
    calls.push([attemptsMade, type, error?.message, failed?.id]);
    return attemptsMade === 1 ? HOUR : -1;
  };
  const delays = record(
    work(fail, { settings: { backoffStrategy } }),
    "failed",
    ({ delay }) => delay,
  );
  await eventually(() => delays, [HOUR]);
  await job.promote();
  await eventually(() => job.getState(), "failed");
  assert.deepEqual(
    calls,
    [1, 2].map((attemptsMade) => [attemptsMade, "custom", "broken", job.id]),
  );
});

test("an exponential backoff doubles", async (t) => {
  const { queue, work } = setup(t);
  const job = await queue.add(
    "job",
    {},
    { attempts: 3, backoff: { type: "exponential", delay: HOUR } },
  );
  const delays = record(work(fail), "failed", ({ delay }) => delay);
  await eventually(() => delays, [HOUR]);
  await job.promote();
  await eventually(() => delays, [HOUR, 2 * HOUR]);
  assert.equal((await reload(queue, job)).delay, 2 * HOUR);
});

test("a limiter is shared by the queue's workers", async (t) => {
  const { queue, work } = setup(t);
  await queue.addBulk(named(..."abcde"));
  for (const concurrency of [1, 4])
    work(succeed, { concurrency, limiter: { max: 3, duration: HOUR } });
  await eventually(() => queue.getCompletedCount(), 3);
  assert.ok((await queue.getRateLimitTtl(3)) > 0.9 * HOUR);
  assert.equal(await queue.getWaitingCount(), 2);
});

test("a processor can limit the rate without using an attempt", async (t) => {
  const { queue, work } = setup(t);
  await queue.add("job", {});
  const starts: number[] = [];
  const worker = work(
    async (job) => {
      if (starts.push(Date.now()) === 3) return job.attemptsMade;
      await worker.rateLimit(200);
      throw starts.length === 1 ? Worker.RateLimitError() : new bullmq.RateLimitError();
    },
    { limiter: { max: 100, duration: 100 } },
  );
  assert.equal((await once(worker, "completed"))[1], 0);
  assert.ok((starts[2] as number) - (starts[0] as number) >= 390);
});

test("a job's signal can be aborted", async (t) => {
  const { queue, work } = setup(t);
  const [first] = await queue.addBulk(named("a", "b"));
  let started = 0;
  const worker = work(
    async (_job, _token, signal) => {
      started++;
      await once(signal as AbortSignal, "abort");
      throw new Error(signal?.reason);
    },
    { concurrency: 2 },
  );
  const failures = record(worker, "failed", (job, error) => `${job.name} ${error.message}`);
  await eventually(() => started, 2);
  assert.deepEqual(
    [worker.cancelJob("missing"), worker.cancelJob(idOf(first), "one")],
    [false, true],
  );
  worker.cancelAllJobs("all");
  await eventually(() => failures, ["a one", "b all"]);
});

test("after a forced close, a job stalls and then runs again or fails", async (t) => {
  await Promise.all(
    [0, 1].map(async (maxStalledCount) => {
      const { queue, work, listen } = setup(t);
      const options = { lockDuration: 2000, stalledInterval: 100, maxStalledCount };
      const job = await queue.add("job", {});
      const stalledEvents = record(await listen(), "stalled", ({ jobId }) => jobId);
      const worker = work(succeed, { ...options, lockDuration: 30_000, autorun: false });
      await worker.waitUntilReady();
      const crashing = work(hang, options);
      await once(crashing, "active");
      await crashing.close(true);
      void worker.run();
      const stalled = record(worker, "stalled");
      const outcomes = record(worker, maxStalledCount ? "completed" : "failed", (ended) => [
        ended.id,
        ended.stalledCounter,
        ended.attemptsMade,
        ended.failedReason,
      ]);
      await eventually(
        () => outcomes,
        [[job.id, 1, 1, maxStalledCount ? undefined : "job stalled more than allowable limit"]],
      );
      await eventually(() => [stalled, stalledEvents], [[[job.id, "active"]], [job.id]]);
    }),
  );
});

test("locks are renewed until the job is taken away, unless renewal is skipped", async (t) => {
  const [renewing, skipping] = [setup(t), setup(t)];
  const [job] = await Promise.all([renewing.queue.add("job", {}), skipping.queue.add("job", {})]);
  const worker = renewing.work(hang, { lockDuration: 3000 }).on("error", () => {});
  const [renewed, lost] = [record(worker, "locksRenewed"), record(worker, "lockRenewalFailed")];
  const stalled = record(
    skipping
      .work(hang, { lockDuration: 1000, stalledInterval: 100, skipLockRenewal: true })
      .on("error", () => {}),
    "stalled",
  );
  await eventually(() => renewed[0], [{ count: 1, jobIds: [job.id] }]);
  await renewing.queue.obliterate({ force: true });
  await eventually(() => [lost[0], stalled.length], [[[job.id]], 1]);
});

for (const useWorkerThreads of [false, true]) {
  test(`a processor file runs in another ${useWorkerThreads ? "thread" : "process"}`, async (t) => {
    const { queue, work } = setup(t, { defaultJobOptions: { attempts: 2 } });
    const [good, bad, exit, postponed] = (
      await queue.addBulk(named("good", "unrecoverable", "exit", "postponed"))
    ).map(idOf);
    const env = { ...process.env, GREETING: "hello" };
    work(join(__dirname, "processor.js"), {
      useWorkerThreads,
      workerForkOptions: { env },
      workerThreadsOptions: { env },
    });
    await eventually(() => queue.getJobCounts("completed", "failed", "delayed"), {
      completed: 1,
      failed: 2,
      delayed: 1,
    });
    const [completed, unrecoverable, exited, delayed] = await Promise.all(
      [good, bad, exit, postponed].map((id) => reload(queue, { id })),
    );
    assert.deepEqual(
      [completed?.returnvalue, completed?.progress, completed?.data],
      [
        { greeting: "hello", isSameProcess: useWorkerThreads, queueName: queue.name },
        50,
        { edited: true },
      ],
    );
    assert.deepEqual((await queue.getJobLogs(good as string)).logs, ["started"]);
    assert.deepEqual(
      [unrecoverable?.failedReason, unrecoverable?.attemptsMade, delayed?.attemptsMade],
      ["stop", 1, 0],
    );
    assert.match(exited?.failedReason as string, /Unexpected exit code: 3/);
  });
}

test("a processor can release its deduplication ID", async (t) => {
  const { queue, work } = setup(t);
  const deduplication = { id: "page" };
  await queue.add("first", {}, { deduplication });
  const worker = work(async (job) => {
    const released = await job.removeDeduplicationKey();
    if (job.name === "first") await queue.add("second", {}, { deduplication });
    return [job.name, job.deduplicationId, released];
  });
  const results = record(worker, "completed", (_job, result) => result);
  await eventually(
    () => results,
    [
      ["first", "page", true],
      ["second", "page", true],
    ],
  );
});

test("a processor file that fails to load is loaded again for the next job", async (t) => {
  const { queue, work } = setup(t);
  const directory = mkdtempSync(join(tmpdir(), "processor-"));
  t.after(() => rmSync(directory, { recursive: true }));
  const file = join(directory, "processor.cjs");
  // Creating the directory succeeds only once.
  writeFileSync(
    file,
    `if (require("node:fs").mkdirSync(__dirname + "/loaded", { recursive: true })) throw new Error("not ready");
    module.exports = async () => "done";`,
  );
  await queue.addBulk(named("a", "b", "c"));
  work(file);
  await eventually(() => queue.getJobCounts("completed", "failed"), { completed: 2, failed: 1 });
});

test("a worker that pauses without waiting is still running, and can limit a queue that has no job", async (t) => {
  const { queue, work } = setup(t);
  const worker = work(hang);
  await worker.waitUntilReady();
  await worker.rateLimit(HOUR);
  await queue.removeRateLimitKey();
  await queue.add("job", {});
  await eventually(() => queue.getActiveCount(), 1);
  await worker.pause(true);
  assert.deepEqual([worker.isPaused(), worker.isRunning()], [true, true]);
});

test("a circular result fails the attempt, and the job is retried", async (t) => {
  const { queue, work } = setup(t);
  const job = await queue.add("loop", {}, { attempts: 3 });
  let runs = 0;
  work(async () => {
    const result: { self?: unknown } = {};
    if (++runs < 3) result.self = result;
    return result as never;
  });
  await eventually(async () => /completed|failed/.test(await job.getState()));
  assert.deepEqual([runs, await job.getState()], [3, "completed"]);
});

import assert from "node:assert/strict";
import { test } from "node:test";
import { setTimeout as sleep } from "node:timers/promises";
import type * as Bull from "bullmq";
import {
  bullmq,
  eventually,
  fail,
  HOUR,
  hang,
  idOf,
  isBullmq5,
  Job,
  named,
  names,
  record,
  reload,
  setup,
  succeed,
} from "./support";

test("a job's fields are plain properties, also in the processor", async (t) => {
  const { queue, work } = setup(t);
  const timestamp = Date.now() - 1000;
  await queue.add(
    "copy",
    { user: 7 },
    { delay: 10, priority: 2, attempts: 3, backoff: 5, removeOnFail: 9, timestamp },
  );
  const seen: Record<string, unknown>[] = [];
  work(
    async (job, token) =>
      void seen.push({ ...job, hasToken: Boolean(token) && job.token === token }),
    {
      name: "copier",
    },
  );
  await eventually(() => seen.length, 1);
  const {
    name,
    data,
    opts,
    priority,
    delay,
    progress,
    attemptsMade,
    attemptsStarted,
    stalledCounter,
    failedReason,
    stacktrace,
    returnvalue,
    finishedOn,
    processedBy,
    queueQualifiedName,
    hasToken,
  } = seen[0] ?? {};
  assert.deepEqual(
    {
      name,
      data,
      priority,
      delay,
      progress,
      attemptsMade,
      attemptsStarted,
      stalledCounter,
      failedReason,
      stacktrace,
      returnvalue,
      finishedOn,
      processedBy,
      queueQualifiedName,
      hasToken,
    },
    {
      name: "copy",
      data: { user: 7 },
      priority: 2,
      delay: 0,
      progress: 0,
      attemptsMade: 0,
      attemptsStarted: 1,
      stalledCounter: 0,
      failedReason: undefined,
      stacktrace: [],
      returnvalue: null,
      finishedOn: undefined,
      processedBy: "copier",
      queueQualifiedName: queue.qualifiedName,
      hasToken: true,
    },
  );
  assert.deepEqual(JSON.parse(JSON.stringify(opts)), {
    delay: 10,
    priority: 2,
    attempts: 3,
    backoff: { type: "fixed", delay: 5 },
    removeOnFail: 9,
    timestamp,
  });
  assert.ok(
    seen[0]?.timestamp === timestamp && (seen[0].processedOn as number) >= timestamp + 1000,
  );
});

test("the static methods store and load jobs without the queue's defaults", async (t) => {
  const { queue } = setup(t, { defaultJobOptions: { attempts: 5 } });
  const job = await Job.create(queue, "job", undefined, { delay: HOUR });
  const stored = (await Job.fromId(queue, idOf(job))) as Bull.Job;
  assert.deepEqual(
    [stored.data, stored.opts.attempts, stored.delay, job.delay, stored instanceof Job],
    [{}, 0, HOUR, HOUR, true],
  );
  assert.deepEqual(
    [stored.asJSON().data, stored.toJSON().name, JSON.parse(JSON.stringify(stored)).id],
    ["{}", "job", job.id],
  );
  assert.deepEqual(names(await Job.createBulk(queue, named("a", "b"))), ["a", "b"]);
  assert.equal(await Job.addJobLog(queue, idOf(job), "line"), 1);
});

test("options with a clear meaning are accepted, and others are rejected", async (t) => {
  const { queue } = setup(t);
  const nulls = { delay: null, priority: null, backoff: null, removeOnFail: null } as object;
  for (const opts of [
    nulls,
    { attempts: 0 },
    { attempts: 2, backoff: { type: "exponential", delay: 0.5, jitter: 0.5 } },
    { failParentOnFailure: true },
    { sizeLimit: 2 },
  ]) {
    await queue.add("job", {}, opts);
  }
  for (const opts of [
    { sizeLimit: 1 },
    { priority: 1.5 },
    { priority: bullmq.PRIORITY_LIMIT + 1 },
    { deduplication: { id: "" } },
    { backoff: { type: "fixed", jitter: 2 } },
    { failParentOnFailure: true, removeDependencyOnFailure: true },
  ]) {
    await assert.rejects(queue.add("job", {}, opts));
  }
  assert.equal(await queue.getWaitingCount(), 5);
});

test("a waiting job can be edited, promoted and removed", async (t) => {
  const { queue } = setup(t);
  const job = await queue.add("job", { n: 1 }, { delay: HOUR });
  await job.updateData({ n: 2 });
  await job.updateProgress(40);
  await job.changeDelay(2 * HOUR);
  assert.deepEqual(
    [job.delay, await job.isDelayed(), await queue.getDelayedCount(Date.now() + 1.5 * HOUR)],
    [2 * HOUR, true, isBullmq5 ? 1 : 0],
  );
  await job.promote();
  await assert.rejects(job.promote(), /delayed/i);
  await assert.rejects(job.changeDelay(5), /not in the delayed state/);
  assert.deepEqual([job.delay, await job.isWaiting()], [0, true]);
  await job.changePriority({ priority: 3 });
  const { data, progress, priority } = await reload(queue, job);
  assert.deepEqual(
    [data, progress, priority, await job.getState()],
    [{ n: 2 }, 40, 3, "prioritized"],
  );
  await job.remove({ removeChildren: false });
  assert.equal(await job.getState(), "unknown");
  await assert.rejects(job.updateProgress(1));
});

test("logs are counted, limited and cleared", async (t) => {
  const { queue } = setup(t);
  const job = await queue.add("job", {}, { keepLogs: 3 });
  assert.deepEqual(
    await Promise.all(["a", "b", "c", "d"].map((line) => job.log(line))),
    [1, 2, 3, 3],
  );
  assert.deepEqual((await queue.getJobLogs(idOf(job))).logs, ["b", "c", "d"]);
  await job.clearLogs(1);
  assert.deepEqual((await queue.getJobLogs(idOf(job))).logs, ["d"]);
  await job.clearLogs();
  assert.deepEqual(
    [await job.log("e"), await queue.getJobLogs(idOf(job))],
    [1, { logs: ["e"], count: 1 }],
  );
});

test("awaited progress and logs are stored, also from a listener", async (t) => {
  const { queue, work } = setup(t);
  const job = await queue.add("job", {});
  const stored: unknown[] = [];
  const worker = work(async (running) => {
    await running.updateProgress(40);
    await running.log("loading");
    stored.push(
      (await reload(queue, job)).progress,
      (await queue.getJobLogs(idOf(job))).logs,
      await job.isActive(),
    );
    await assert.rejects(job.remove(), /locked by another worker/);
    throw new Error("broken");
  }).on("failed", (failed, error) => failed?.log(error.message));
  const progress = record(worker, "progress", (running, value) => [running.id, value]);
  await eventually(async () => (await queue.getJobLogs(idOf(job))).logs, ["loading", "broken"]);
  assert.deepEqual([stored, progress], [[40, ["loading"], true], [[job.id, 40]]]);
});

test("an attempt sees the errors of earlier ones", async (t) => {
  const { queue, work } = setup(t);
  const job = await queue.add("job", {}, { attempts: 3, stackTraceLimit: 2 });
  const seen: unknown[] = [];
  work(async ({ attemptsMade, failedReason, stacktrace }) => {
    seen.push([attemptsMade, failedReason, stacktrace?.length]);
    throw new Error(`error ${attemptsMade}`);
  });
  await eventually(() => job.isFailed());
  assert.deepEqual(seen, [
    [0, undefined, 0],
    [1, "error 0", 1],
    [2, "error 1", 2],
  ]);
  const { failedReason, stacktrace, attemptsMade, finishedOn } = await reload(queue, job);
  assert.deepEqual(
    [
      failedReason,
      stacktrace?.map((stack) => stack.split("\n")[0]),
      attemptsMade,
      typeof finishedOn,
    ],
    ["error 2", ["Error: error 1", "Error: error 2"], 3, "number"],
  );
});

test("retry applies only to the given state, and keeps counting attempts", async (t) => {
  const { queue, work } = setup(t);
  const job = await queue.add("job", {});
  const attempts: number[] = [];
  work(({ attemptsMade }) => (attempts.push(attemptsMade) === 1 ? fail() : succeed()));
  await eventually(() => job.isFailed());
  await assert.rejects(job.retry("completed"), /not in the completed state/);
  await job.retry();
  await eventually(() => job.isCompleted());
  await assert.rejects(job.retry(), /not in the failed state/);
  await job.retry("completed", { resetAttemptsMade: true });
  await eventually(() => attempts, [0, 1, 0]);
});

test("finished jobs are kept by count and age, or as the worker says", async (t) => {
  for (const [jobOptions, workerOptions, kept] of [
    [{}, {}, ["c", "b", "a"]],
    [{ removeOnComplete: true, removeOnFail: true }, {}, []],
    [{ removeOnComplete: 2, removeOnFail: { count: 2, age: 3600, limit: 10 } }, {}, ["c", "b"]],
    [{}, { removeOnComplete: { count: 1 }, removeOnFail: { count: 1 } }, ["c"]],
    [
      { removeOnComplete: false, removeOnFail: false },
      { removeOnComplete: { count: 0 }, removeOnFail: { count: 0 } },
      ["c", "b", "a"],
    ],
  ] as const) {
    const { queue, work } = setup(t, { defaultJobOptions: jobOptions });
    await queue.addBulk(
      [..."abc"].flatMap((name) => [true, false].map((data) => ({ name, data }))),
    );
    const failures = record(
      work((job) => sleep(2).then(job.data ? succeed : fail), workerOptions),
      "failed",
    );
    await eventually(() => failures.length, 3);
    assert.deepEqual(
      [names(await queue.getCompleted()), names(await queue.getFailed())],
      [kept, kept],
    );
  }
});

test("waitUntilFinished returns the result, the error or a timeout", async (t) => {
  const { queue, work, listen } = setup(t);
  const events = await listen();
  await events.waitUntilReady();
  const [good, bad, slow] = (await queue.addBulk(named("good", "bad", "slow"))) as [
    Bull.Job,
    Bull.Job,
    Bull.Job,
  ];
  const removed = await queue.add("good", {}, { removeOnComplete: true, lifo: true });
  const outcomes = Promise.all([
    good.waitUntilFinished(events),
    removed.waitUntilFinished(events),
    assert.rejects(bad.waitUntilFinished(events), { message: "broken" }),
  ]);
  await assert.rejects(slow.waitUntilFinished(events, 100), /timed out before finishing/);
  // Each wait first reads its job, which must not have been removed by then.
  assert.equal(await removed.getState(), "waiting");
  work((job) => (job.name === "slow" ? hang() : job.name === "bad" ? fail() : succeed()));
  assert.deepEqual(await outcomes, ["done", "done", undefined]);
  assert.equal(await good.waitUntilFinished(events), "done");
  await assert.rejects(bad.waitUntilFinished(events), { message: "broken" });
  await assert.rejects(removed.waitUntilFinished(events), /Missing key for job/);
});

test("a processor can postpone its job without using an attempt", async (t) => {
  const { queue, work } = setup(t);
  const job = await queue.add("job", { step: 0 });
  const worker = work(async (running, token) => {
    await running.updateData({ step: running.data.step + 1 });
    if (running.data.step === 3) return [running.attemptsMade, running.attemptsStarted];
    if (running.data.step === 1) await running.moveToWait(token);
    else await running.moveToDelayed(Date.now() + HOUR, token);
    throw running.data.step === 1 ? new bullmq.WaitingError() : new bullmq.DelayedError();
  });
  const [results, failures] = [
    record(worker, "completed", (_job, result) => result),
    record(worker, "failed"),
  ];
  await eventually(() => job.isDelayed());
  await job.promote();
  await eventually(() => results, [[0, 3]]);
  assert.deepEqual(failures, []);
});

test("jobs can be taken and finished by hand", async (t) => {
  const { queue, work } = setup(t);
  const worker = work(null, { drainDelay: 0.05, lockDuration: 20_000 });
  assert.deepEqual(
    [await worker.getNextJob("token", { block: false }), await worker.getNextJob("token")],
    [undefined, undefined],
  );
  const added = await queue.add("a", {}, { attempts: 2, backoff: HOUR });
  await queue.addBulk(named("b", "c"));
  await assert.rejects(
    added.moveToCompleted("early", "token"),
    /Missing lock|not in the active state/,
  );
  const first = await worker.getNextJob("token");
  assert.deepEqual(
    [first.token, await first.extendLock("token", 20_000), await first.extendLock("other", 20_000)],
    ["token", 1, 0],
  );
  await assert.rejects(
    first.moveToFailed(new Error("broken"), "other"),
    /Lock mismatch|Missing lock/,
  );
  await added.moveToFailed(new Error("broken"), "token");
  assert.deepEqual(
    [await added.getState(), added.attemptsMade, added.failedReason],
    ["delayed", 1, "broken"],
  );
  const second = await worker.getNextJob("token");
  const [next, nextId] = (await second.moveToCompleted("result", "token")) as [
    Bull.JobJson,
    string,
  ];
  assert.deepEqual(
    [next.name, await queue.getJobState(nextId), (await reload(queue, second)).returnvalue],
    ["c", "active", "result"],
  );
  await Job.fromJSON(worker, next, nextId).moveToCompleted("last", "token", false);
  assert.equal(await queue.getCompletedCount(), 2);
  if (!isBullmq5)
    assert.deepEqual(
      Job.fromJSON(queue, (await reload(queue, second)).asJSON()).returnvalue,
      "result",
    );
});

test("a job that is due can be postponed or promoted until a worker takes it", async (t) => {
  const { queue } = setup(t);
  const [postponed, promoted] = [
    await queue.add("a", {}, { delay: 1 }),
    await queue.add("b", {}, { delay: 1 }),
  ];
  await bullmq.delay(20);
  await postponed.changeDelay(HOUR);
  await promoted.promote();
  assert.deepEqual([await postponed.getState(), await promoted.getState()], ["delayed", "waiting"]);
});

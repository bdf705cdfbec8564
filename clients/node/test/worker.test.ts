import assert from "node:assert/strict";
import { once } from "node:events";
import { test } from "node:test";
import { setTimeout as sleep } from "node:timers/promises";
import { QueueEvents, UnrecoverableError, Worker } from "@anvilmq/client";
import { closeAfter, numberedJobs, range, setup, until } from "./support";

const blockEventLoop = (ms: number) =>
  Atomics.wait(new Int32Array(new SharedArrayBuffer(4)), 0, 0, ms);

for (const concurrency of [3, 1100]) {
  test(`a worker runs each job once and fills exactly ${concurrency} slots`, async (t) => {
    const { queue, work } = setup(t);
    await queue.addBulk(numberedJobs(1200));
    const finished: number[] = [];
    let [running, peak] = [0, 0];
    const full = until(() => peak >= concurrency);
    work(
      async () => {
        peak = Math.max(peak, ++running);
        await full;
        running--;
      },
      { concurrency },
    ).on("completed", (job) => finished.push(job.data));
    await until(() => finished.length >= 1200);
    assert.deepEqual(
      finished.sort((a, b) => a - b),
      range(1200),
    );
    assert.equal(peak, concurrency);
  });
}

test("a retried job reports its events, progress, logs and result", async (t) => {
  const { queue, work } = setup(t);
  const events = closeAfter(t, new QueueEvents(queue.name));
  const seen: string[] = [];
  for (const name of [
    "added",
    "waiting",
    "active",
    "retrying",
    "delayed",
    "progress",
    "completed",
  ] as const) {
    events.on(name, () => seen.push(name));
  }
  await events.waitUntilReady();
  const { id } = await queue.add("job", 20, { backoff: 10 });
  work(async (job) => {
    if (job.attemptsMade === 0) {
      await job.updateData(21);
      throw new Error("first attempt");
    }
    for (const line of range(1200)) void job.log(`${line}`);
    await job.updateProgress({ done: true });
    return job.data * 2;
  });
  assert.deepEqual((await once(events, "completed"))[0], {
    jobId: id,
    name: "job",
    returnvalue: 42,
  });
  assert.deepEqual(seen, [
    "added",
    "waiting",
    "active",
    "retrying",
    "delayed",
    "active",
    "progress",
    "completed",
  ]);
  const job = await queue.getJob(id);
  assert.deepEqual([job?.attemptsMade, job?.progress, job?.returnvalue], [2, { done: true }, 42]);
  assert.match(String(job?.stacktrace), /first attempt\n\s+at /);
  const { logs } = await queue.getJobLogs(id);
  assert.deepEqual([logs.length, logs.slice(101)], [1000, range(1200).slice(301).map(String)]);
});

test("any thrown value or unusable result fails only its own job", async (t) => {
  const { queue, work } = setup(t, { defaultJobOptions: { attempts: 2, backoff: 0 } });
  const cases: [() => unknown, RegExp, number][] = [
    [() => Promise.reject(new UnrecoverableError("stop")), /stop/, 1],
    [() => Promise.reject(), /undefined/, 2],
    [() => Promise.reject(new Error("bad \ud800\0 text")), /bad .* text/, 2],
    [() => 1n, /result: must be serializable/, 1],
    [() => "x".repeat(1_100_000), /result: .* return a reference$/, 1],
    [() => "x".repeat(5 << 20), /result: too large/, 1],
  ];
  work((job) => cases[job.data]?.[0]());
  for (const [index, [, message, attempts]] of cases.entries()) {
    const job = await queue.add("job", index);
    await assert.rejects(job.waitUntilFinished(), { reason: "JOB_FAILED", message });
    assert.equal((await queue.getJob(job.id))?.attemptsMade, attempts);
  }
});

test("a group runs in order of orderMs", async (t) => {
  const { queue, work } = setup(t);
  for (const orderMs of [3, 1, 2]) await queue.add("job", orderMs, { groupId: "g", orderMs });
  const order: number[] = [];
  work((job) => order.push(job.data), { concurrency: 3 });
  await until(() => order.length === 3);
  assert.deepEqual(order, [1, 2, 3]);
});

test("cancellation and timeouts abort the signal", async (t) => {
  const { queue, work } = setup(t);
  const reasons: string[] = [];
  const job = await queue.add("job", null);
  await once(
    work((_job, _token, signal) =>
      once(signal, "abort").then(() => reasons.push(signal.reason.reason)),
    ),
    "active",
  );
  await job.cancel("not needed");
  await assert.rejects(job.waitUntilFinished(), { reason: "JOB_CANCELLED", message: "not needed" });
  await queue.add("job", null, { timeout: 1000, attempts: 1 });
  await until(() => reasons.length === 2);
  assert.deepEqual(reasons, ["CANCEL_REQUESTED", "ATTEMPT_TIMEOUT"]);
});

test("a timed-out processor blocks its group until it stops", async (t) => {
  const { queue, work } = setup(t);
  const trial = await queue.add("trial", null, { groupId: "a", timeout: 1000, attempts: 1 });
  const paid = await queue.add("paid", null, { groupId: "a" });
  const events: string[] = [];
  work(
    async (job, _token, signal) => {
      if (job.name === "trial") {
        await once(signal, "abort");
        await sleep(1000);
        events.push(await trial.getState());
      }
      events.push(job.name);
    },
    { concurrency: 2 },
  );
  // Without the worker's report, the broker would wait for 30 seconds.
  await paid.waitUntilFinished({ timeout: 25_000 });
  assert.deepEqual(events, ["active", "trial", "paid"]);
  assert.equal(await trial.getState(), "failed");
});

for (const inStep of [false, true]) {
  test(`a success after the timeout completes the job, in a step: ${inStep}`, async (t) => {
    const { queue, work } = setup(t);
    const job = await queue.add("charge", null, { timeout: 1000, attempts: 3 });
    let charges = 0;
    async function charge() {
      charges++;
      await once(worker, "interrupted");
      return "paid";
    }
    const worker: Worker = work((job) => (inStep ? job.step("charge", charge) : charge()));
    const completed = once(worker, "completed");
    assert.equal(await job.waitUntilFinished(), "paid");
    await completed;
    assert.equal(charges, 1);
  });
}

test("a step that outlasts the timeout is saved, and the next one waits for the retry", async (t) => {
  const { queue, work } = setup(t);
  const job = await queue.add("order", null, { timeout: 1000, attempts: 2, backoff: 1 });
  const effects: string[] = [];
  const worker: Worker = work(async (job) => {
    await job.step("charge", async () => {
      effects.push("charge");
      await once(worker, "interrupted");
    });
    await job.step("ship", () => effects.push(`ship in attempt ${job.attemptsStarted}`));
  });
  await job.waitUntilFinished();
  assert.deepEqual(effects, ["charge", "ship in attempt 2"]);
});

test("a processor that has seen the timeout may have returned early, so it fails", async (t) => {
  const { queue, work } = setup(t);
  const job = await queue.add("export", null, { timeout: 1000, attempts: 1 });
  const worker: Worker = work(async (job) => {
    await once(worker, "interrupted");
    return job.signal.aborted ? "half of the rows" : "all rows";
  });
  await assert.rejects(job.waitUntilFinished(), { reason: "JOB_FAILED" });
});

test("a cancellation overrides a success after the timeout", async (t) => {
  const { queue, work } = setup(t);
  const job = await queue.add("charge", null, { timeout: 1000 });
  const worker: Worker = work(async () => {
    await once(worker, "interrupted");
    await job.cancel();
    return "paid";
  });
  await assert.rejects(job.waitUntilFinished(), { reason: "JOB_CANCELLED" });
});

for (const [description, wait] of [
  ["awaits", sleep],
  ["blocks the event loop", blockEventLoop],
] as const) {
  test(`leases are kept while a processor ${description}`, async (t) => {
    const { queue, work } = setup(t, { defaultJobOptions: { lockDuration: 5000 } });
    const jobs = await queue.addBulk(numberedJobs(2));
    work(
      async (job) => {
        if (job.data === 0) await wait(6500);
        await sleep(300);
        return job.attemptsStarted;
      },
      { concurrency: 2 },
    );
    assert.deepEqual(await Promise.all(jobs.map((job) => job.waitUntilFinished())), [1, 1]);
  });
}

test("prefetched jobs are released when a slow job occupies the only slot", async (t) => {
  const { queue, work } = setup(t);
  await queue.addBulk(numberedJobs(100));
  await new Promise<void>((resolve) =>
    work(async (job) => {
      if (job.data < 20) return;
      resolve();
      await once(job.signal, "abort");
    }),
  );
  work(() => {});
  await until(async () => (await queue.getJobCounts()).completed === 99);
  assert.ok(
    (await queue.getJobs("completed")).some(
      (job) => job.attemptsStarted > 1 && job.attemptsMade === 1,
    ),
  );
});

test("a worker does not prefetch from a queue with a strict rate limit", async (t) => {
  const { queue, work } = setup(t);
  await queue.setGlobalRateLimit(1000, 1000, { strict: true });
  await queue.addBulk(numberedJobs(60));
  // The short jobs before this one make the worker ask for extra jobs.
  const worker = work((job) => job.data === 30 && queue.getActiveCount());
  const counts: unknown[] = [];
  worker.on("completed", (_job, count) => counts.push(count));
  await until(() => counts.length === 60);
  // The previous job may still be waiting for its acknowledgement.
  assert.ok((counts[30] as number) <= 2, `${counts[30]} jobs were active`);
});

test("close finishes the running job and starts no others", async (t) => {
  const { queue, work } = setup(t);
  await queue.addBulk(numberedJobs(3));
  const worker = work(() => sleep(100));
  await once(worker, "active");
  await worker.close();
  assert.deepEqual(await queue.getJobCounts("completed", "waiting"), { completed: 1, waiting: 2 });
});

test("a forced close aborts a hung job and returns it without using an attempt", async (t) => {
  const { queue, work } = setup(t);
  await queue.add("job", null);
  const worker = work(() => new Promise(() => {}));
  const [job] = await once(worker, "active");
  await Promise.all([worker.close(), worker.close(true)]);
  assert.equal(job.signal.aborted, true);
  assert.deepEqual(
    (await queue.getJobs("waiting")).map(({ attemptsMade }) => attemptsMade),
    [0],
  );
});

test("an invalid queue name stops the worker with an error", async () => {
  await assert.rejects(
    new Worker("bad name", () => {}, { autorun: false }).run(),
    /Error: queue name: /,
  );
});

test("an ordering delay holds back only the jobs with a recent orderMs", async (t) => {
  const { queue, work } = setup(t);
  await queue.configure({ orderingDelayMs: 600_000 });
  await queue.add("recent", null, { groupId: "a" });
  await queue.add("old", null, { groupId: "b", orderMs: 1 });
  assert.equal(await new Promise((resolve) => work((job) => resolve(job.name))), "old");
});

test("a stack trace includes nested errors but not their properties", async (t) => {
  const { queue, work } = setup(t);
  const refused = Object.assign(new Error("connection refused"), { authorization: "secret" });
  const error = new Error("fetch failed", { cause: new AggregateError([refused]) });
  refused.cause = error;
  work(() => Promise.reject(error));
  const job = await queue.add("job", null, { attempts: 1 });
  await assert.rejects(job.waitUntilFinished(), { message: "fetch failed" });
  const stack = String((await queue.getJob(job.id))?.stacktrace);
  assert.deepEqual(stack.match(/(?<=Caused by: ).*/g), [
    "AggregateError",
    "Error: connection refused",
  ]);
  assert.doesNotMatch(stack, /secret/);
});

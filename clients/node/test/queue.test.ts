import assert from "node:assert/strict";
import { once } from "node:events";
import { test } from "node:test";
import { inspect } from "node:util";
import { type AnvilError, Graph, type JobsOptions, Queue, Worker } from "@anvilmq/client";
import * as bullmq from "@anvilmq/client/bullmq";
import { closeAfter, numberedJobs, range, setup, until } from "./support";

test("concurrent adds keep their order, and close waits for them", async (t) => {
  const { queue } = setup(t);
  const producer = new Queue(queue.name);
  const adds = range(1200).map((data) => producer.add("job", data));
  await producer.close();
  const stored = await queue.getJobs("waiting", 0, -1, true);
  assert.deepEqual(
    stored.map(({ data }) => data),
    range(1200),
  );
  assert.deepEqual(
    stored.map(({ id }) => id),
    (await Promise.all(adds)).map(({ id }) => id),
  );
  assert.deepEqual(
    (await queue.getJobs([], 1, 2)).map(({ data }) => data),
    [1198, 1197],
  );
  await assert.rejects(producer.add("job", 0), { reason: "CLOSED" });
});

test("an invalid job names its option and does not affect the rest of its batch", async (t) => {
  const { queue } = setup(t);
  const invalid: [object, RegExp][] = [
    [{ jobId: 1 }, /options.jobId: must be a non-empty/],
    [{ atempts: 1 }, /options.atempts: unsupported.*attempts/],
    [{ attempts: 5000 }, /options.attempts: must be an integer from 1 to 1000,/],
    [{ lockDuration: 1 }, /Error: lockDuration: /],
    [{ priority: 2 ** 32 }, /options.priority: must be an integer/],
    [{ delay: "5" }, /options.delay: must be a number/],
    [{ groupId: "\ud800" }, /options.groupId: must be/],
    [{ orderMs: 5 }, /orderMs.*groupId/],
    [{ runAt: new Date("never") }, /options.runAt: must be a date/],
    [{ backoff: { delay: 1 } }, /options.backoff.type/],
    [{ removeOnComplete: { count: -1 } }, /options.removeOnComplete.count/],
    [{ deduplication: { id: "a", extend: true } }, /extend and replace/],
  ];
  await Promise.all([
    queue.add("first", null),
    ...invalid.map(([options, message]) =>
      assert.rejects(queue.add("job", null, options), message),
    ),
    assert.rejects(queue.add("job", 1n), /data: must be serializable/),
    assert.rejects(queue.add("job", "x".repeat(2 << 20)), { reason: "PAYLOAD_TOO_LARGE" }),
    queue.add("last", null),
  ]);
  assert.deepEqual(await queue.getJobCounts("waiting"), { waiting: 2 });
});

test("constructors reject unsupported options and do not expose the token", (t) => {
  assert.throws(
    () => new Queue("q", { connection: { port: 1 } as object }),
    /connection.port: unsupported.*url/,
  );
  assert.throws(() => new Queue("q", { connection: "not a URL" }), /connection.url: must be/);
  assert.throws(() => new Queue("q", { connection: { caFile: "ca.pem" } }), /require TLS/);
  assert.throws(
    () => new Worker("q", () => {}, { limiter: {} } as object),
    /limiter.max: is required/,
  );
  assert.doesNotMatch(
    inspect(closeAfter(t, new Queue("q", { connection: { token: "secret" } }))),
    /secret/,
  );
});

test("a failed bulk add reports exactly the jobs that were stored", async (t) => {
  const { queue } = setup(t);
  const jobs = [...numberedJobs(1005), { name: "bad", data: 0, opts: { lockDuration: 1 } }];
  await assert.rejects(
    queue.addBulk(jobs),
    (error: AnvilError) => error.addedJobIds?.length === 1000,
  );
  assert.deepEqual(await queue.getJobCounts("waiting"), { waiting: 1000 });
  assert.deepEqual(await queue.addBulk([]), []);
});

test("options override the defaults and are stored", async (t) => {
  const { queue } = setup(t, { defaultJobOptions: { attempts: 7, priority: 1 } });
  const options = {
    priority: 2,
    groupId: "g",
    orderMs: Date.now(),
    headers: { a: "é" },
    labels: { b: "c" },
  };
  const { id } = await queue.add("job", { text: "😀" }, options);
  const job = await queue.getJob(id);
  assert.deepEqual([job?.opts, job?.data], [{ attempts: 7, ...options }, { text: "😀" }]);
  assert.equal(await setup(t).queue.getJob(id), undefined);
  assert.equal(await queue.getJob("42"), undefined);
});

test("idempotency and deduplication keep the first or the last job", async (t) => {
  for (const [options, kept] of [
    [{ deduplication: { id: "a" } }, 1],
    [{ deduplication: { id: "a", ttl: 60_000 } }, 1],
    [{ deduplication: { id: "a", ttl: 60_000, extend: true, replace: true } }, 2],
    [{ deduplication: { id: "a", keepLastIfActive: true } }, 2],
  ] as const) {
    const { queue } = setup(t);
    for (const data of [1, 2]) await queue.add("job", data, options);
    assert.deepEqual(
      (await queue.getJobs()).map(({ data }) => data),
      [kept],
    );
  }
  const { queue } = setup(t, { defaultJobOptions: { idempotencyKey: "key" } });
  assert.equal((await queue.add("job", 1)).id, (await queue.add("job", 1)).id);
  await assert.rejects(queue.add("job", 2), { reason: "IDEMPOTENCY_KEY_REUSED" });
});

test("a queue can be limited, cleaned, drained and obliterated", async (t) => {
  const { queue } = setup(t);
  await queue.setGlobalConcurrency(3);
  await queue.setGlobalRateLimit(5, 1000);
  assert.equal(await queue.getGlobalConcurrency(), 3);
  assert.deepEqual(await queue.getGlobalRateLimit(), { max: 5, duration: 1000 });
  await queue.addBulk(numberedJobs(1100));
  const delayed = await queue.add("job", 0, { delay: 600_000 });
  assert.equal(await queue.clean(0, 1050, "waiting"), 1050);
  await queue.drain();
  assert.deepEqual(await queue.getJobCounts("waiting", "delayed"), { waiting: 0, delayed: 1 });
  await queue.obliterate();
  assert.equal(await delayed.getState(), "unknown");
});

test("a scheduler creates jobs and cannot be changed through another queue", async (t) => {
  const { queue, work } = setup(t);
  await queue.upsertJobScheduler("report", { every: 100, limit: 1 }, { data: 7 });
  assert.deepEqual(await new Promise((resolve) => work((job) => resolve([job.name, job.data]))), [
    "report",
    7,
  ]);
  await assert.rejects(
    queue.upsertJobScheduler("report", { pattern: "never" }),
    /Error: pattern: /,
  );
  const other = setup(t).queue;
  await assert.rejects(other.upsertJobScheduler("report", { every: 100 }), {
    reason: "NAME_CONFLICT",
  });
  assert.equal(await other.removeJobScheduler("report"), false);
  assert.equal(await queue.removeJobScheduler("report"), true);
  assert.deepEqual(await queue.getJobSchedulers(), []);
});

test("a scheduled job knows its tick and the previous one", async (t) => {
  const { queue, work } = setup(t);
  await queue.upsertJobScheduler(queue.name, { every: 100, limit: 1 });
  const [tick, previous] = await new Promise<({ at: Date; date: string } | undefined)[]>(
    (resolve) => work((job) => resolve([job.tick, job.previousTick])),
  );
  assert.equal(Number(tick?.at) - Number(previous?.at), 100);
  assert.equal(tick?.date, tick?.at.toISOString().slice(0, 10));
  assert.equal(previous?.date, previous?.at.toISOString().slice(0, 10));
});

test("a trigger that does not complete a tick emits the broker's warning", async (t) => {
  const { queue } = setup(t);
  const warn = t.mock.method(process, "emitWarning", () => {});
  await queue.upsertJobScheduler(queue.name, { every: 100, concurrencyPolicy: "forbid" });
  await until(async () => (await queue.getJobCounts("waiting")).waiting);
  await until(async () => {
    await queue.triggerJobScheduler(queue.name);
    return warn.mock.callCount() > 0;
  });
  await queue.removeJobScheduler(queue.name);
  assert.match(String(warn.mock.calls[0]?.arguments[0]), new RegExp(`tick of ${queue.name}`));
});

test("a scheduler follows a business calendar", async (t) => {
  const { queue } = setup(t);
  const calendar = {
    patterns: ["0 18 * * SAT", "0 9 * * SAT"],
    everyWeeks: 2,
    excludeDates: ["2140-01-11", "12-24"],
    businessDay: 1,
    startDate: Date.parse("2140-01-09T00:00:00Z"),
  };
  const { next, pattern, patterns, everyWeeks, excludeDates, businessDay, startDate } =
    await queue.upsertJobScheduler("payroll", calendar);
  assert.equal(next, Date.parse("2140-01-12T09:00:00Z"));
  assert.equal(pattern, undefined);
  assert.deepEqual({ patterns, everyWeeks, excludeDates, businessDay, startDate }, calendar);
  for (const [repeat, message] of [
    [{ pattern: "@daily", patterns: ["@daily"] }, /only one of pattern and patterns/],
    [{ pattern: "@daily", businessDay: 0 }, /repeat.businessDay: must be/],
    [{ pattern: "@daily", everyWeeks: 2 }, /everyWeeks: needs a first week; set startDate/],
    [{ pattern: "@daily", excludeDates: ["03/04/2027"] }, /excludeDates\[0\]: must be YYYY-MM-DD/],
    [{ pattern: "0 18 LW * *" }, /write L and set businessDay to -1/],
  ] satisfies [object, RegExp][]) {
    await assert.rejects(queue.upsertJobScheduler("payroll", repeat), message);
  }
});

test("a scheduler waits for another", async (t) => {
  t.mock.method(process, "emitWarning", () => {});
  const { queue } = setup(t);
  const [report, missing] = [`${queue.name}-report`, `${queue.name}-import`];
  const stored = await queue.upsertJobScheduler(report, { every: 200, after: [missing] });
  assert.deepEqual(stored.after, { [missing]: "all" });
  await until(async () => (await queue.getJobScheduler(report))?.awaitedInput !== undefined);
  const { awaitedInput = "", iterationCount } = (await queue.getJobScheduler(report)) ?? {};
  assert.match(awaitedInput, new RegExp(`^scheduler ${missing}, which does not exist`));
  assert.equal(iterationCount, 0);

  const after = { [missing]: "latest" } as const;
  assert.deepEqual((await queue.upsertJobScheduler(report, { every: 200, after })).after, after);
  for (const [repeat, message] of [
    [{ every: 200, after: missing }, /repeat.after: must be an array of IDs or an object/],
    [{ every: 200, after: { sync: true } }, /repeat.after.sync: must be one of all, latest/],
    [{ every: 200, after: [report] }, /cannot run after itself/],
  ] as [object, RegExp][]) {
    await assert.rejects(queue.upsertJobScheduler(report, repeat), message);
  }
  await queue.removeJobScheduler(report);
});

test("waiting for a job can time out or be aborted", async (t) => {
  const job = await setup(t).queue.add("job", null);
  await assert.rejects(job.waitUntilFinished({ timeout: 20 }), { reason: "WAIT_TIMEOUT" });
  await assert.rejects(job.waitUntilFinished({ signal: AbortSignal.timeout(20) }), {
    name: "TimeoutError",
  });
});

test("dead letters are sent back one at a time or all at once", async (t) => {
  const { queue, work } = setup(t);
  const dead = setup(t).queue;
  let isBroken = true;
  work(async (job) => (isBroken ? assert.fail("down") : job.data));
  await queue.configure({ deadLetterQueue: dead.name });
  const jobs = await queue.addBulk(
    ["a", "b", "c"].map((name) => ({ name, data: name, opts: { attempts: 1 } })),
  );
  await until(async () => (await dead.getJobCountByTypes("waiting")) === 3);
  isBroken = false;
  const letter = (await dead.getJobs()).find(({ name }) => name === "a");
  assert.deepEqual(await letter?.redrive(), { id: jobs[0]?.id, queueName: queue.name });
  await assert.rejects(async () => jobs[1]?.redrive(), { reason: "JOB_STATE" });
  assert.deepEqual(await dead.redriveJobs({ failedIn: "other" }), { redriven: 0, skipped: 0 });
  assert.deepEqual(await dead.redriveJobs({ name: "b" }), { redriven: 1, skipped: 0 });
  assert.deepEqual(await dead.redriveJobs({ failedIn: queue.name }), { redriven: 1, skipped: 0 });
  assert.deepEqual(await Promise.all(jobs.map((job) => job.waitUntilFinished())), ["a", "b", "c"]);
  assert.deepEqual(await dead.getJobs(), []);
});

for (const route of ["by ID", "by filter"]) {
  test(`a retry ${route} warns that a cancelled job's processor returned`, async (t) => {
    const { queue, work } = setup(t);
    const job = await queue.add("charge", {});
    const worker = work(async () => void (await job.cancel()));
    await until(async () => (await job.getState()) === "cancelled");
    await worker.close();
    const warned = once(process, "warning");
    if (route === "by ID") await job.retry();
    else await closeAfter(t, new bullmq.Queue(queue.name)).retryJobs();
    const [warning] = await warned;
    assert.match(warning.message, /returned without an error: charge/);
  });
}

test("a job that has not started expires", async (t) => {
  const { queue } = setup(t);
  await assert.rejects(queue.add("job", null, { expiresAfter: 0 }), /options.expiresAfter/);
  const job = await queue.add("job", null, { expiresAfter: 50 });
  await assert.rejects(job.waitUntilFinished(), { reason: "JOB_CANCELLED", message: /expire/ });
});

test("a repeated call returns the first job, whatever the order of keys and the default options", async (t) => {
  const { queue, queueName, flows } = setup(t, { defaultJobOptions: { attempts: 5 } });
  const defaultJobOptions = { attempts: 8 };
  const layers = [
    new Queue(queueName, { defaultJobOptions }),
    new bullmq.Queue(queueName, { defaultJobOptions }),
  ];
  type Add = (
    data: object,
    opts: JobsOptions,
    isFirst: boolean,
  ) => Promise<{ id?: string | undefined }>;
  const calls: Add[] = [
    ...layers.map((layer): Add => {
      const redeployed = closeAfter(t, layer) as Queue;
      return (data, opts, isFirst) => (isFirst ? queue : redeployed).add("job", data, opts);
    }),
    async (data, opts) =>
      (
        await flows.add({
          name: "root",
          queueName,
          opts,
          children: [{ name: "child", queueName, data }],
        })
      ).job,
    (data, opts) => {
      const graph = new Graph("graph", opts);
      graph.step("only", { queueName, data });
      return flows.addGraph(graph);
    },
  ];
  for (const [index, add] of calls.entries()) {
    const opts = { idempotencyKey: `key-${index}` };
    const { id } = await add({ a: 1, b: { c: [1, 2], d: 3 } }, opts, true);
    assert.equal((await add({ b: { d: 3, c: [1, 2] }, a: 1 }, opts, false)).id, id);
    const other = { a: 1, b: { c: [2, 1], d: 3 } };
    await assert.rejects(add(other, opts, false), /which had another payload/);
    await assert.rejects(
      add({ a: 1, b: { c: [1, 2], d: 3 } }, { ...opts, labels: { size: "1" } }, false),
      /other options/,
    );
    assert.equal((await add(other, { ...opts, matchKeyOnly: true }, false)).id, id);
  }
});

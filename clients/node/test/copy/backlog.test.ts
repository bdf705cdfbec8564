import assert from "node:assert/strict";
import { test } from "node:test";
import { setTimeout as sleep } from "node:timers/promises";
import { Queue } from "@anvilmq/client";
import * as bullmq from "bullmq";
import * as bullmq5 from "bullmq5";
import { eventually } from "../peer";
import { rpc } from "../support";
import { connection, copy, drain, queues, take } from "./support";

const HOUR = 3_600_000;

test("jobs keep their IDs, payloads, options and order", async (t) => {
  const { name, source, target } = await queues(t);
  await source.add("abandoned", {});
  await take(name, async () => {});
  await source.add("low", {}, { priority: 9 });
  await (await source.add("raised", {}, { priority: 20 })).changePriority({ priority: 2 });
  const opts = {
    jobId: "order-7",
    attempts: 4,
    backoff: { type: "custom", delay: 50 },
    removeOnComplete: 10,
  };
  await source.add("first", { text: "é", list: [1, null] }, opts);
  await source.add("second", {});
  await source.add("urgent", {}, { lifo: true });

  const { status, stdout, stderr } = await copy(name);

  assert.equal(status, 0, stderr);
  assert.match(stdout, /jobs: 6 copied, 0 already present, 0 skipped/);
  assert.match(stderr, /6 of 6 jobs/);
  const job = await target.getJob("order-7");
  assert.deepEqual(
    [job?.data, job?.opts],
    [{ text: "é", list: [1, null] }, (await source.getJob("order-7"))?.opts],
  );
  assert.equal((await target.getJob("1"))?.name, "abandoned");
  const names = (await drain(name, 6)).map((job) => job.name);
  assert.deepEqual(names, ["abandoned", "urgent", "first", "second", "raised", "low"]);
});

test("delayed and failed jobs keep their due times, errors and attempts", async (t) => {
  const { name, source, target } = await queues(t);
  await source.add("failed", {}, { jobId: "rejected" });
  await take(name, (job, token) => job.moveToFailed(new Error("no stock"), token, false));
  await source.add("retried", {}, { jobId: "retried", attempts: 2, backoff: HOUR });
  await take(name, (job, token) => job.moveToFailed(new Error("timeout"), token, false));
  await (await source.add("moved", {}, { jobId: "moved", delay: 9 * HOUR })).changeDelay(2 * HOUR);

  assert.equal((await copy(name)).status, 0);

  const [failed, retried, moved] = await Promise.all(
    ["rejected", "retried", "moved"].map((id) => target.getJob(id)),
  );
  assert.deepEqual(
    [await failed?.getState(), failed?.failedReason, failed?.attemptsMade],
    ["failed", "no stock", 1],
  );
  assert.match(failed?.stacktrace?.[0] ?? "", /backlog\.test/);
  const hours = [retried, moved].map((job) => Math.round((job?.delay ?? 0) / HOUR));
  assert.deepEqual([hours, retried?.attemptsMade], [[1, 2], 1]);
  await Promise.all([failed?.retry(), retried?.promote()]);
  assert.equal((await drain(name, 2)).length, 2);
});

test("a repeated copy adds only new jobs, even after the earlier ones have run and been removed", async (t) => {
  const { name, source, target } = await queues(t);
  const job = await source.add("old", {}, { jobId: "reused", removeOnComplete: true });
  await copy(name);
  await drain(name, 1);
  await job.updateData({ changed: true });
  assert.match((await copy(name)).stdout, /jobs: 0 copied, 1 already present/);

  await job.remove();
  await source.add("old", {}, { jobId: "reused" });

  assert.match((await copy(name)).stdout, /jobs: 1 copied, 0 already present/);
  assert.equal(await target.getWaitingCount(), 1);
});

test("a dry run writes nothing", async (t) => {
  const { name, source, target } = await queues(t);
  await source.add("job", {});
  await source.add("large", "x".repeat(2 << 20));
  await source.upsertJobScheduler("hourly", { every: HOUR });

  const { status, stdout } = await copy(name, "--dry-run");

  assert.equal(status, 3);
  assert.match(stdout, /jobs: 1 to copy, 1 skipped\n.* schedulers: 1 to copy, 0 skipped/);
  assert.deepEqual([await target.count(), await target.getJobSchedulersCount()], [0, 0]);
});

test("whatever cannot be copied is reported", async (t) => {
  const { name, source, target, redis } = await queues(t);
  await source.add("done", {});
  await take(name, (job, token) => job.moveToCompleted(1, token, false));
  const flows = new bullmq.FlowProducer({ connection });
  const children = [{ name: "child", queueName: name, opts: { jobId: "child" } }];
  await flows.add({ name: "parent", queueName: name, opts: { jobId: "parent" }, children });
  await flows.close();
  for (const jobId of ["taken", "corrupt"]) await source.add("job", {}, { jobId });
  await redis.hset(source.toKey("corrupt"), "data", "{");
  await target.add("job", {}, { jobId: "taken" });
  await source.add("job", "x".repeat(2 << 20), { jobId: "large" });
  await source.add("job", {}, { jobId: "patient", backoff: 1000 * HOUR });
  await source.add("job", {}, { jobId: "limited", timeout: 5000 } as object);
  const noted = await source.add(
    "job",
    {},
    { jobId: "noted", deduplication: { id: "window", ttl: HOUR } },
  );
  await Promise.all([
    noted.log("started"),
    noted.updateProgress(5),
    source.setGlobalConcurrency(3),
    source.pause(),
  ]);

  const { status, stdout } = await copy(name);

  assert.equal(status, 3);
  for (const line of [
    /jobs: 2 copied, 0 already present, 6 skipped/,
    /Skipped jobs: part of a flow.* \((child, parent|parent, child)\)/,
    /Skipped jobs: another job has the same ID \(taken\)/,
    /Skipped jobs: the stored JSON is invalid \(corrupt\)/,
    /Skipped jobs: the payload exceeds 1048576 bytes \(large\)/,
    /Skipped jobs: .*backoff.* \(patient\)/,
    /Not copied: deduplication \(noted\)\n.*logs \(noted\)\n.*progress \(noted\)/,
    /Not copied: completed jobs.*runs again\n.*the pause.*\n.*global concurrency of 3/,
  ]) {
    assert.match(stdout, line);
  }
});

test("a copied job still blocks its duplicates", async (t) => {
  const { name, source, target } = await queues(t, "shop");
  await source.add("sync", {}, { deduplication: { id: "customer-1" } });

  await copy(name, "--prefix", "shop");

  await target.add("sync", {}, { deduplication: { id: "customer-1" } });
  assert.deepEqual(
    [await target.count(), await target.getDeduplicationJobId("customer-1")],
    [1, "1"],
  );
});

test("schedulers continue with their next run, also after the application upserts them", async (t) => {
  const { name, source, target } = await queues(t);
  const template = { name: "report", data: { full: true }, opts: { attempts: 2 } };
  const daily = { pattern: "30 4 * * *", tz: "Asia/Tokyo" };
  await source.upsertJobScheduler("hourly", { every: HOUR, limit: 5 });
  await take(name, (job, token) => job.moveToCompleted(1, token, false));
  await source.upsertJobScheduler("daily", daily, template);
  const nextRuns = (schedulers: { key: string; next?: number }[]) =>
    schedulers.map((s) => [s.key, s.next]).sort();
  const expected = nextRuns(await source.getJobSchedulers());

  assert.match((await copy(name)).stdout, /jobs: 0 copied.*\n.* schedulers: 2 copied/);

  assert.deepEqual(nextRuns(await target.getJobSchedulers()), expected);
  assert.deepEqual((await target.getJobScheduler("daily"))?.template, {
    data: template.data,
    opts: template.opts,
  });
  await target.upsertJobScheduler("hourly", { every: HOUR, limit: 5 });
  await target.upsertJobScheduler("daily", daily, template);
  assert.deepEqual(nextRuns(await target.getJobSchedulers()), expected);
  assert.deepEqual(await target.getJobCounts("waiting", "delayed"), { waiting: 0, delayed: 2 });
});

test("an overdue scheduled run is added once, and counts toward the limit", async (t) => {
  const { name, source, target } = await queues(t);
  await source.upsertJobScheduler("tick", { every: 200, limit: 3 });
  await sleep(250);

  await copy(name);
  await drain(name, 3);
  assert.match((await copy(name)).stdout, /schedulers: 0 copied, 1 already present/);

  await sleep(500);
  assert.deepEqual(await target.getJobCounts("completed", "waiting"), { completed: 3, waiting: 0 });
});

test("BullMQ 5's paused jobs are copied", async (t) => {
  const { name } = await queues(t);
  const source = new bullmq5.Queue(name, { connection });
  t.after(() => source.close());
  await source.addBulk(["first", "second"].map((name) => ({ name, data: {} })));
  await source.pause();

  assert.match((await copy(name)).stdout, /jobs: 2 copied/);

  const names = (await drain(name, 2)).map((job) => job.name);
  assert.deepEqual(names, ["first", "second"]);
});

for (const reader of ["bullmq", "bullmq5"]) {
  test(`${reader} reads repeatable jobs, and adding them again changes nothing`, async (t) => {
    const { name, target, redis } = await queues(t);
    const source = new bullmq5.Queue(name, { connection });
    t.after(() => source.close());
    const jobs = {
      nightly: {
        repeat: { pattern: "30 4 1 1 *", tz: "Asia/Tokyo" },
        jobId: "tenant-1",
        attempts: 2,
      },
      yearly: { repeat: { every: 8760 * HOUR, limit: 5 } },
      keyed: { repeat: { pattern: "0 0 2 1 *", key: "my-key" } },
      old: { repeat: { pattern: "0 0 3 1 *" } },
    };
    // BullMQ keeps using a key in the format of its older releases.
    const oldKey = "old::::0 0 3 1 *";
    await redis.zadd(source.toKey("repeat"), 1, oldKey);
    for (const [jobName, options] of Object.entries(jobs))
      await source.add(jobName, { jobName }, options);
    const { key: _, ...old } =
      (await source.getRepeatableJobs()).find(({ key }) => key === oldKey) ?? assert.fail();
    const expected = (await source.getRepeatableJobs()).filter(({ key }) => key !== oldKey);

    assert.match(
      (await copy(name, "--package", reader)).stdout,
      /jobs: 0 copied.*\n.* schedulers: 4 copied/,
    );

    const data = (await target.getDelayed()).map((job) => job.data.jobName).sort();
    assert.deepEqual(data, Object.keys(jobs).sort());
    for (const [jobName, options] of Object.entries(jobs))
      await target.add(jobName, { jobName }, options);
    const copied = await target.getRepeatableJobs();
    assert.deepEqual(
      copied.filter((job) => job.name !== "old"),
      expected,
    );
    assert.deepEqual(
      copied.filter((job) => job.name === "old").map(({ key, ...others }) => others),
      [old],
    );
    assert.deepEqual(await target.getJobCounts("waiting", "delayed"), { waiting: 0, delayed: 4 });
  });
}

test("an incomplete scheduler is left in Redis", async (t) => {
  const { name, source, redis } = await queues(t);
  await redis.zadd(source.toKey("repeat"), 1, "orphan");

  const { status } = await copy(name, "--redis", `redis://${connection.host}:${connection.port}`);

  assert.deepEqual([status, await redis.zcard(source.toKey("repeat"))], [0, 1]);
});

test("connected workers stop the copy", async (t) => {
  const { name, source } = await queues(t);
  const worker = new bullmq.Worker(name, async () => {}, { connection });
  t.after(() => worker.close());
  await eventually(() => source.getWorkersCount(), 1);

  const { status, stderr } = await copy(name);

  assert.equal(status, 1);
  assert.match(stderr, /workers are connected/);
  assert.equal((await copy(name, "--ignore-workers")).status, 0);
});

test("mistakes are explained", async (t) => {
  const { name } = await queues(t);
  const mistakes: [args: string[], status: number, message: RegExp][] = [
    [[], 2, /name at least one queue/],
    [[name, "--force"], 2, /Unknown option/],
    [[name, "--redis", "localhost"], 2, /set --redis or REDIS_URL/],
    [[name, "--prefix", "other"], 1, /Redis has no queue other:/],
    [[name, "--package", "./dist/bullmq"], 1, /is not BullMQ/],
    [[name, "--package", "./missing"], 1, /was not found/],
    [
      [name, "--redis", `redis://reader:wrong@${connection.host}:${connection.port}`],
      1,
      /cannot connect.*WRONGPASS/,
    ],
  ];
  for (const [args, expected, message] of mistakes) {
    const { status, stderr } = await copy(...args);
    assert.match(stderr, message);
    assert.equal(status, expected);
  }
});

test("a repeated copy restores a removed scheduler, and --verbose lists every skipped job", async (t) => {
  const { name, source, target } = await queues(t);
  await source.upsertJobScheduler("yearly", { pattern: "0 0 1 1 *" });
  for (let n = 0; n < 12; n++)
    await source.add("job", {}, { jobId: `patient-${n}`, backoff: 1000 * HOUR });
  assert.equal((await copy(name)).stdout.match(/patient-/g)?.length, 10);
  assert.ok(await target.removeJobScheduler("yearly"));
  assert.equal((await copy(name, "--verbose")).stdout.match(/patient-/g)?.length, 12);
  assert.equal(await target.getJobSchedulersCount(), 1);
});

test("a copied job has a receipt that lasts for 30 days", async (t) => {
  const { name, source } = await queues(t);
  await source.add("job", {});
  await copy(name);
  const queue = new Queue(name);
  t.after(() => queue.close());
  const { jobs } = await rpc<{ jobs: { jobId: string }[] }>(queue, "ListJobs", {
    filter: { queue: name },
  });
  const { job } = await rpc<{ job?: { policy?: { receiptTtlMs: number } } }>(queue, "GetJob", {
    jobId: jobs[0]?.jobId,
  });
  assert.equal(job?.policy?.receiptTtlMs, 30 * 24 * HOUR);
});

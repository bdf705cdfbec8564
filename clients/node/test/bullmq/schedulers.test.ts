import assert from "node:assert/strict";
import { test } from "node:test";
import { setTimeout as sleep } from "node:timers/promises";
import { eventually, gate, HOUR, isBullmq5, names, record, setup, succeed } from "./support";

const YEARLY = "0 0 1 1 *";

test("an interval runs at once, repeats up to its limit and uses its template", async (t) => {
  const { queue, work } = setup(t, { defaultJobOptions: { attempts: 2 } });
  const runs = record(work(succeed), "completed", (job) => [
    job.name,
    job.data,
    job.opts.attempts,
    job.priority,
    job.repeatJobKey,
  ]);
  const job = await queue.upsertJobScheduler(
    "my sync",
    { every: 200, limit: 3 },
    { name: "sync", data: { n: 1 }, opts: { priority: 4 } },
  );
  assert.deepEqual([job.name, job.repeatJobKey], ["sync", "my sync"]);
  await eventually(() => runs.length >= 3);
  await sleep(500);
  assert.deepEqual(runs, Array(3).fill(["sync", { n: 1 }, 2, 4, "my sync"]));
});

test("repeating an upsert adds no run and keeps the next one", async (t) => {
  const { queue, work } = setup(t);
  const runs = record(work(succeed), "completed", (job) => [job.name, job.data]);
  await queue.upsertJobScheduler("hourly", { every: HOUR });
  await eventually(() => runs, [["hourly", {}]]);
  assert.deepEqual(
    [(await queue.getJobScheduler("hourly"))?.iterationCount, await queue.getDelayedCount()],
    [2, 1],
  );
  const next = (await queue.getJobScheduler("hourly"))?.next as number;
  assert.ok(next > Date.now() + 0.9 * HOUR);
  await queue.upsertJobScheduler("hourly", { every: HOUR });
  await queue.upsertJobScheduler("hourly", { every: HOUR, endDate: Date.now() + 9 * HOUR });
  assert.deepEqual(
    [
      (await queue.getJobScheduler("hourly"))?.next,
      await queue.getJobCountByTypes("waiting", "active", "completed"),
    ],
    [next, 1],
  );
});

test("a pattern runs at once only with immediately", async (t) => {
  const { queue, work } = setup(t);
  await queue.upsertJobScheduler("later", { pattern: YEARLY });
  await queue.upsertJobScheduler("now", { pattern: YEARLY, immediately: true });
  const runs = record(work(succeed), "completed", (job) => job.name);
  await eventually(() => runs, ["now"]);
  if (isBullmq5) return;
  const [run] = await queue.getCompleted();
  assert.equal((await setup(t).queue.add("copy", {}, { ...run?.opts, jobId: "copy" })).id, "copy");
});

test("the next run is a delayed job, which can be promoted but not removed", async (t) => {
  const { queue, work } = setup(t);
  const job = await queue.upsertJobScheduler(
    "report",
    { pattern: YEARLY, tz: "UTC" },
    { data: { n: 1 } },
  );
  await queue.add("sooner", {}, { delay: 600_000 });
  const year = new Date().getUTCFullYear();
  const id = `repeat:report:${Date.UTC(year + 1, 0)}`;
  assert.deepEqual(
    [job.id, await job.getState(), await queue.getJobState(id), (await queue.getJob(id))?.data],
    [id, "delayed", "delayed", { n: 1 }],
  );
  assert.deepEqual(names(await queue.getDelayed()).sort(), ["report", "sooner"]);
  await assert.rejects(job.remove(), /belongs to a job scheduler/);
  await queue.drain(true);
  assert.deepEqual(
    [await queue.getDelayedCount(), await queue.getDelayedCount(Date.now())],
    [1, isBullmq5 ? 1 : 0],
  );
  const runs = record(work(succeed), "completed", ({ data }) => data);
  await queue.promoteJobs();
  await eventually(() => runs, [{ n: 1 }]);
  assert.equal((await queue.getJobScheduler("report"))?.next, Date.UTC(year + 2, 0));
  await queue.removeJobScheduler("report");
  assert.equal(await queue.getDelayedCount(), 0);
});

test("runs do not accumulate while the queue is paused", async (t) => {
  const { queue } = setup(t);
  await queue.pause();
  await queue.upsertJobScheduler("digest", { every: 100 });
  await sleep(600);
  assert.equal(await queue.count(), 1);
});

test("schedulers are described, listed and removed within their own queue", async (t) => {
  const [{ queue }, { queue: other }] = [setup(t), setup(t)];
  const [startDate, endDate] = [Date.UTC(2090, 5), Date.UTC(2095, 0)];
  const template = { data: { n: 1 }, opts: { attempts: 2 } };
  await queue.upsertJobScheduler(
    "report",
    { pattern: YEARLY, tz: "Asia/Tokyo", startDate, endDate: new Date(endDate) },
    template,
  );
  await other.upsertJobScheduler("report", { every: HOUR, startDate });
  await queue.upsertJobScheduler("offset", { every: HOUR, offset: 5000 });
  const next = Date.UTC(2090, 11, 31, 15);
  assert.deepEqual(await queue.getJobScheduler("report"), {
    key: "report",
    name: "report",
    pattern: YEARLY,
    tz: "Asia/Tokyo",
    startDate,
    endDate,
    next,
    offset: 0,
    iterationCount: 1,
    template,
  });
  assert.equal((await other.getJobScheduler("report"))?.next, startDate);
  assert.equal(((await queue.getJobScheduler("offset"))?.next as number) % HOUR, 5000);
  assert.deepEqual(
    (await queue.getJobSchedulers()).map(({ key }) => key),
    ["report", "offset"],
  );
  assert.deepEqual(
    (await queue.getJobSchedulers(0, 0, true)).map(({ key }) => key),
    ["offset"],
  );
  assert.deepEqual(
    [await queue.removeJobScheduler("report"), await queue.removeJobScheduler("report")],
    [true, false],
  );
  assert.deepEqual(
    [await queue.getJobScheduler("report"), await other.getJobSchedulersCount()],
    [undefined, 1],
  );
});

test("contradictory schedules are rejected", async (t) => {
  const { queue } = setup(t);
  await assert.rejects(
    queue.upsertJobScheduler("a", { pattern: YEARLY, every: HOUR }),
    /Both .pattern and .every/,
  );
  await assert.rejects(queue.upsertJobScheduler("a", {}), /Either .pattern or .every/);
  await assert.rejects(
    queue.upsertJobScheduler("a", { every: HOUR, endDate: 1000 }),
    /End date must be greater/,
  );
  await assert.rejects(queue.upsertJobScheduler("a", { pattern: "never" }));
  assert.equal(await queue.getJobSchedulersCount(), 0);
});

test("an upsert replaces the run that is waiting", async (t) => {
  const { queue, work } = setup(t);
  for (const hours of [1, 2, 3])
    await queue.upsertJobScheduler("interval", { every: hours * HOUR }, { data: hours });
  for (const data of ["old", "new", "new"])
    await queue.upsertJobScheduler("payload", { every: HOUR }, { data });
  await queue.upsertJobScheduler("pattern", { every: HOUR }, { data: "unwanted" });
  await queue.upsertJobScheduler("pattern", { pattern: YEARLY });
  assert.equal(await queue.getWaitingCount(), 2);
  const runs = record(work(succeed), "completed", ({ data }) => data);
  await eventually(() => runs.sort(), [3, "new"]);
});

test("the options of a run can be passed back to an upsert", async (t) => {
  const { queue } = setup(t);
  const repeat = { pattern: YEARLY, key: "copy", jobId: "copy", prevMillis: 1 };
  await queue.upsertJobScheduler("copy", repeat);
  assert.equal((await queue.getJobScheduler("copy"))?.pattern, YEARLY);
});

test("an upsert with the same interval keeps the next run, whatever its startDate", async (t) => {
  const { queue } = setup(t);
  const startDate = Date.now() + HOUR;
  await queue.upsertJobScheduler("sync", { every: HOUR, startDate });
  await queue.upsertJobScheduler("sync", { every: HOUR, startDate: startDate + 1000 });
  await queue.upsertJobScheduler("sync", { every: HOUR, offset: 5 });
  await queue.upsertJobScheduler("sync", { every: HOUR });
  const scheduler = await queue.getJobScheduler("sync");
  assert.deepEqual(
    [scheduler?.next, scheduler?.iterationCount, await queue.getWaitingCount()],
    [startDate, 1, 0],
  );
});

test("removing a scheduler removes its due run, but not a run that the upsert added", async (t) => {
  const { queue, work } = setup(t);
  const busy = gate();
  await queue.add("long", {});
  const runs = record(
    work(() => busy.opened),
    "active",
    (job) => job.name,
  );
  await eventually(() => runs, ["long"]);
  await queue.upsertJobScheduler("at once", { every: HOUR });
  const due = await queue.upsertJobScheduler("due", { pattern: "* * * * * *" });
  await sleep(due.delay + 1100);
  await queue.removeJobScheduler("at once");
  await queue.removeJobScheduler("due");
  busy.open();
  await eventually(() => queue.getJobCountByTypes("waiting", "delayed", "active"), 0);
  assert.deepEqual(runs, ["long", "at once"]);
});

test("time zones in any case, offsets and macros give the same times", async (t) => {
  const { queue } = setup(t);
  // This is a Saturday.
  const startDate = Date.UTC(2095, 0, 1, 12);
  const cases: [repeat: object, next: string][] = [
    [{ pattern: "0 3 * * *", tz: "utc" }, "2095-01-02T03:00"],
    [{ pattern: "0 3 * * *", tz: "europe/berlin" }, "2095-01-02T02:00"],
    [{ pattern: "0 3 * * *", tz: "asia/kolkata" }, "2095-01-01T21:30"],
    [{ pattern: "0 3 * * *", tz: "UTC-5" }, "2095-01-02T08:00"],
    [{ pattern: "0 3 * * THU", tz: "UTC", offset: -1 }, "2095-01-06T03:00"],
  ];
  // BullMQ 5's cron parser lacks these macros.
  if (!isBullmq5) {
    cases.push([{ pattern: "@weekdays", tz: "UTC" }, "2095-01-03T00:00"]);
    cases.push([{ pattern: "@weekends", tz: "UTC" }, "2095-01-02T00:00"]);
  }
  for (const [index, [repeat, next]] of cases.entries()) {
    await queue.upsertJobScheduler(`s${index}`, { ...repeat, startDate });
    assert.deepEqual(
      [repeat, (await queue.getJobScheduler(`s${index}`))?.next],
      [repeat, Date.parse(`${next}Z`)],
    );
  }
});

test("only one of two concurrent removals reports that it removed the scheduler", async (t) => {
  const { queue } = setup(t);
  await queue.upsertJobScheduler("hourly", { every: HOUR });
  const results = await Promise.all([
    queue.removeJobScheduler("hourly"),
    queue.removeJobScheduler("hourly"),
  ]);
  assert.deepEqual(results.sort(), [false, true]);
});

test("a new interval does not lose the run that is waiting today", async (t) => {
  const { queue } = setup(t);
  const upsert = (days: number, data: string) =>
    queue.upsertJobScheduler(
      "report",
      { every: days * 24 * HOUR, startDate: Date.now() + 1000 },
      { data },
    );
  const waitingData = async () =>
    (await queue.getJobs(["waiting", "delayed"])).map((job) => job.data);
  await upsert(1, "old");
  await sleep(1500);
  await upsert(2, "new");
  await sleep(1500);
  const { next = 0 } = (await queue.getJobScheduler("report")) ?? {};
  const isDueToday = next < Date.now() || (await queue.getWaitingCount()) === 1;
  assert.deepEqual([isDueToday, (await waitingData()).includes("old")], [true, false]);
});

import assert from "node:assert/strict";
import { describe, test } from "node:test";
import { eventually } from "../peer";
import { groupmq, setup } from "./support";

const HOUR = 3_600_000;

describe("Queue", { concurrency: 4 }, () => {
  test("options are reported, and tuning options are accepted", async (t) => {
    const tuning = { logger: false, autoBatch: { size: 2, maxWaitMs: 1 }, reserveScanLimit: 5 };
    const { queue, namespace, client } = setup(t, {
      jobTimeoutMs: 5000,
      maxAttempts: 4,
      ...tuning,
    });
    assert.deepEqual(
      [queue.name, queue.rawNamespace, queue.namespace],
      [namespace, namespace, `groupmq:${namespace}`],
    );
    assert.deepEqual(
      [queue.jobTimeoutMs, queue.maxAttemptsDefault, queue.orderingDelayMs],
      [5000, 4, 0],
    );
    assert.equal(queue.redis, client);
    assert.equal((await queue.add({ groupId: "a", data: 1 })).opts.attempts, 4);
    assert.deepEqual([await queue.cleanup(), await queue.promoteDelayedJobs()], [0, 0]);
  });

  test("an added job can be read back", async (t) => {
    const { queue } = setup(t);
    const added = await queue.add({
      groupId: "a",
      data: { n: 1 },
      orderMs: 1_800_000_000_000,
      maxAttempts: 5,
    });
    for (const job of [added, await queue.getJob(added.id)]) {
      const { id, timestamp, ...fields } = job.toJSON();
      assert.deepEqual(fields, {
        name: "groupmq",
        data: { n: 1 },
        groupId: "a",
        orderMs: 1_800_000_000_000,
        attemptsMade: 0,
        opts: { attempts: 5, delay: undefined },
        status: "waiting",
        processedOn: undefined,
        finishedOn: undefined,
        failedReason: undefined,
        stacktrace: null,
        returnvalue: undefined,
        progress: 0,
      });
      assert.deepEqual([id, job.queue, await job.getState()], [added.id, queue, "waiting"]);
      assert.ok(Math.abs(timestamp - Date.now()) < 60_000);
    }
    await assert.rejects(queue.getJob("missing"), /Job missing not found/);
  });

  test("a jobId is held until its job is removed", async (t) => {
    const { queue, work } = setup(t);
    await queue.add({ groupId: "a", data: "first", jobId: "one" });
    const repeated = await queue.add({ groupId: "b", data: "second", jobId: "one" });
    assert.deepEqual([repeated.id, repeated.data, repeated.groupId], ["one", "first", "a"]);
    const seen: string[] = [];
    work((job) => seen.push(job.data));
    assert.equal(await queue.waitForEmpty(), true);
    await queue.add({ groupId: "a", data: "third", jobId: "one" });
    await eventually(() => seen, ["first", "third"]);
  });

  test("counts and lists include delayed jobs among the waiting ones", async (t) => {
    const { queue } = setup(t);
    await queue.add({ groupId: "a", data: 1, jobId: "active" });
    assert.equal((await queue.reserve())?.id, "active");
    await queue.add({ groupId: "a", data: 2, jobId: "waiting" });
    const delayed = await queue.add({
      groupId: "b",
      data: 3,
      jobId: "delayed",
      runAt: new Date(Date.now() + HOUR),
    });
    assert.ok(delayed.status === "delayed" && (delayed.opts.delay as number) > HOUR / 2);
    const none = { completed: 0, failed: 0, paused: 0, prioritized: 0, "waiting-children": 0 };
    assert.deepEqual(await queue.getJobCounts(), { active: 1, waiting: 2, delayed: 1, ...none });
    const counts = [queue.getActiveCount(), queue.getWaitingCount(), queue.getDelayedCount()];
    assert.deepEqual(await Promise.all(counts), [1, 2, 1]);
    assert.deepEqual(
      [await queue.getActiveJobs(), await queue.getDelayedJobs()],
      [["active"], ["delayed"]],
    );
    assert.deepEqual((await queue.getWaitingJobs()).sort(), ["delayed", "waiting"]);
    assert.deepEqual((await queue.getUniqueGroups()).sort(), ["a", "b"]);
    const groups = [
      queue.getUniqueGroupsCount(),
      queue.getGroupJobCount("a"),
      queue.getGroupJobCount("none"),
    ];
    assert.deepEqual(await Promise.all(groups), [2, 1, 0]);
    assert.deepEqual(
      [await queue.isJobProcessing("active"), await queue.isJobProcessing("waiting")],
      [true, false],
    );
    const listed = await queue.getJobsByStatus(["delayed", "active"], 0, 1);
    assert.deepEqual(
      listed.map((job) => [job.id, job.status]),
      [
        ["active", "active"],
        ["delayed", "delayed"],
      ],
    );
    assert.equal(await groupmq.waitForQueueToEmpty(queue, 100), false);
  });

  test("jobs can be edited, promoted and removed", async (t) => {
    const { queue, work } = setup(t);
    const add = (groupId: string, delay = HOUR) => queue.add({ groupId, data: groupId, delay });
    const [a, b, c, d, e] = [
      await add("a"),
      await add("b"),
      await add("c"),
      await add("d"),
      await add("e", 0),
    ];
    await a.updateData("a2");
    await b.update("b2");
    await queue.updateData(c.id, "c2");
    await assert.rejects(queue.updateData("missing", 1), /Job missing not found/);
    await e.remove();
    assert.deepEqual([await queue.remove(d.id), await queue.remove(d.id)], [true, false]);
    await a.promote();
    assert.deepEqual([await b.changeDelay(100), await queue.promote(c.id)], [true, true]);
    assert.equal(await queue.changeDelay("missing", 1), false);
    const seen: string[] = [];
    work((job) => seen.push(job.data));
    await eventually(() => seen.toSorted(), ["a2", "b2", "c2"]);
  });

  test("the newest finished jobs are kept, and can be cleaned", async (t) => {
    const { queue, work } = setup(t, { keepCompleted: 2, keepFailed: 2, maxAttempts: 1 });
    for (const data of [1, -1, 2, -2, 3])
      await queue.add({ groupId: "a", data, jobId: `job${data}` });
    work(async ({ data }) => {
      // GroupMQ orders the jobs that finish in the same millisecond by their IDs.
      await new Promise((resolve) => setTimeout(resolve, 5));
      if (data < 0) throw new Error(`rejected ${data}`);
      return data * 10;
    });
    await eventually(
      async () => (await queue.getCompletedJobs()).map((job) => job.returnvalue),
      [30, 20],
    );
    assert.deepEqual([await queue.getCompletedCount(), await queue.getFailedCount()], [2, 2]);
    const [{ processedOn = 0, finishedOn = 0, ...completed } = {}] = await queue.getCompleted(1);
    assert.deepEqual(completed, {
      id: "job3",
      groupId: "a",
      data: 3,
      returnvalue: 30,
      attempts: 0,
      maxAttempts: 1,
    });
    assert.ok(processedOn > 0 && finishedOn >= processedOn);
    const [failed] = await queue.getFailed();
    assert.deepEqual(
      [failed?.id, failed?.failedReason, failed?.attempts],
      ["job-2", "rejected -2", 1],
    );
    assert.match((await queue.getFailedJobs())[0]?.stacktrace ?? "", /rejected -2/);
    assert.deepEqual(
      [await queue.clean(HOUR, 9, "completed"), await queue.clean(-1000, 1, "completed")],
      [0, 1],
    );
    assert.equal(await queue.clean(-1000, 9, "failed"), 2);
    await queue.add({ groupId: "b", data: 0, delay: HOUR });
    assert.deepEqual(
      [await queue.clean(0, 9, "delayed"), await queue.clean(-2 * HOUR, 9, "delayed")],
      [0, 1],
    );
  });

  test("a failed job can be retried", async (t) => {
    const { queue, work } = setup(t, { keepFailed: 5 });
    const job = await queue.add({ groupId: "a", data: 1 });
    let runs = 0;
    work(() => (++runs === 1 ? Promise.reject(new Error("once")) : "done"), { maxAttempts: 1 });
    await eventually(() => queue.getFailedCount(), 1);
    await job.retry();
    await eventually(() => runs, 2);
  });

  test("a failed job can be retried after a later job of its group", async (t) => {
    const { queue, work } = setup(t, { keepFailed: 5 });
    const runs: string[] = [];
    work((job) => (runs.push(job.data) === 1 ? Promise.reject(new Error("once")) : "done"), {
      maxAttempts: 1,
    });
    const job = await queue.add({ groupId: "a", data: "first" });
    await queue.add({ groupId: "a", data: "second" });
    await eventually(() => runs, ["first", "second"]);
    await job.retry();
    await eventually(() => runs, ["first", "second", "first"]);
  });

  test("maintenance calls leave a waiting job alone", async (t) => {
    const { queue } = setup(t);
    await queue.add({ groupId: "a", data: 0 });
    await queue.startPromoter();
    await queue.stopPromoter();
    assert.deepEqual(
      [await queue.checkStalledJobs(Date.now(), 0, 1), await queue.getWaitingCount()],
      [[], 1],
    );
  });

  test("a paused queue starts no jobs", async (t) => {
    const { queue } = setup(t);
    await queue.pause();
    await queue.add({ groupId: "a", data: 1 });
    assert.deepEqual([await queue.isPaused(), await queue.reserveBlocking(0.1)], [true, null]);
    await queue.resume();
    assert.deepEqual([await queue.isPaused(), (await queue.reserveBlocking(5))?.data], [false, 1]);
  });

  test("jobs can be reserved and finished without a worker", async (t) => {
    const { queue } = setup(t, { keepCompleted: 5 });
    for (const jobId of ["a1", "a2", "b1", "c1"])
      await queue.add({ groupId: jobId[0] as string, data: 0, jobId });
    const batch = (await queue.reserveBatch(9)).sort((x, y) => x.id.localeCompare(y.id));
    assert.deepEqual(
      batch.map(({ id }) => id),
      ["a1", "b1", "c1"],
    );
    const [a, b, c] = batch as [(typeof batch)[0], (typeof batch)[0], (typeof batch)[0]];
    assert.equal(await queue.heartbeat(a), 1);
    const now = Date.now();
    await queue.completeWithMetadata(b, "result", {
      processedOn: now,
      finishedOn: now,
      attempts: 0,
      maxAttempts: 3,
    });
    assert.equal((await queue.getJob("b1")).returnvalue, "result");
    assert.equal(await queue.deadLetter(c.id, c.groupId), 1);
    assert.equal(await queue.retry(a.id), 1);
    const again = await queue.reserve();
    assert.deepEqual([again?.id, again?.attempts], ["a1", 1]);
    await queue.completeWithMetadata(a, null, {
      processedOn: now,
      finishedOn: now,
      attempts: 1,
      maxAttempts: 3,
    });
    assert.deepEqual([await queue.heartbeat(a), (await queue.reserve())?.id], [0, "a2"]);
    await queue.complete({ id: "a2", groupId: "a" });
    assert.equal(await queue.isJobProcessing("a2"), false);
  });

  test("repeating jobs run until they are removed", async (t) => {
    const { queue, work } = setup(t);
    const seen: string[] = [];
    work((job) => seen.push(`${job.groupId} ${job.data}`));
    const job = await queue.add({ groupId: "a", data: "interval", repeat: { every: 150 } });
    assert.deepEqual(
      [job.id.startsWith("repeat:"), job.groupId, job.opts.attempts],
      [true, "a", 3],
    );
    await queue.add({ groupId: "b", data: "cron", repeat: { pattern: "* * * * * *" } });
    await eventually(
      () => seen.filter((run) => run === "a interval").length > 1 && seen.includes("b cron"),
    );
    assert.equal(await queue.removeRepeatingJob("a", { every: 151 }), false);
    assert.equal(await queue.removeRepeatingJob("a", { every: 150 }), true);
    assert.equal(await queue.removeRepeatingJob("a", { every: 150 }), false);
    assert.equal(await queue.removeRepeatingJob("b", { pattern: "* * * * * *" }), true);
    await assert.rejects(
      queue.add({ groupId: "c", data: 0, repeat: { pattern: "not a pattern" } }),
    );
  });

  test("Bull Board's adapter shows the queue", async (t) => {
    const { queue, namespace } = setup(t);
    const options = {
      displayName: "Orders",
      description: "By customer",
      readOnlyMode: true,
      prefix: "",
      delimiter: "",
    };
    const adapter = new groupmq.BullBoardGroupMQAdapter(queue, options);
    await queue.add({ groupId: "a", data: 7 });
    assert.deepEqual([adapter.getName(), adapter.getDisplayName()], [namespace, "Orders"]);
    assert.equal((await adapter.getJobCounts()).waiting, 1);
    assert.equal((await adapter.getJobs(["waiting"], 0, 9))[0]?.toJSON().data, 7);
  });
});

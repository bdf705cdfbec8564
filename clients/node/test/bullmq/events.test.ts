import assert from "node:assert/strict";
import type { EventEmitter } from "node:events";
import { test } from "node:test";
import { connection, eventually, fail, HOUR, QueueEvents, record, setup, succeed } from "./support";

/** Collects the given events in order, each as its name and its first argument. */
function trace(events: object, ...names: string[]): unknown[] {
  const seen: unknown[] = [];
  for (const name of names) (events as EventEmitter).on(name, (args) => seen.push([name, args]));
  return seen;
}

test("a job's events carry its ID and its previous state", async (t) => {
  const { queue, work, listen } = setup(t);
  const events = await listen({ blockingTimeout: 1000 });
  const seen = trace(
    events,
    "added",
    "waiting",
    "active",
    "progress",
    "completed",
    "failed",
    "retries-exhausted",
    "duplicated",
    "removed",
  );
  const drained = record(events, "drained", (id) => typeof id);
  const jobId = "one";
  const job = await queue.add("job", {}, { jobId });
  await queue.add("job", {}, { jobId });
  work((running) =>
    running.attemptsMade ? running.updateProgress({ n: 1 }).then(succeed) : fail(),
  );
  await eventually(() => drained, ["string"]);
  await job.retry();
  await eventually(() => drained.length, 2);
  await job.remove();
  await eventually(
    () => seen,
    [
      ["added", { jobId, name: "job" }],
      ["waiting", { jobId }],
      ["duplicated", { jobId }],
      ["active", { jobId, prev: "waiting" }],
      ["failed", { jobId, failedReason: "broken", prev: "active" }],
      ["retries-exhausted", { jobId, attemptsMade: "1" }],
      ["waiting", { jobId, prev: "failed" }],
      ["active", { jobId, prev: "waiting" }],
      ["progress", { jobId, data: { n: 1 } }],
      ["completed", { jobId, returnvalue: "done", prev: "active" }],
      ["removed", { jobId, prev: "completed" }],
    ],
  );
});

test("pauses, delays, parents and deduplication are reported", async (t) => {
  const { queue, queueName, listen, flows } = setup(t);
  const events = await listen();
  const seen = trace(events, "paused", "resumed", "waiting-children");
  const delays = record(events, "delayed", ({ jobId, delay }) => [
    jobId,
    Math.round((delay - Date.now()) / HOUR),
  ]);
  const deduplicated = record(events, "deduplicated", ({ jobId, deduplicationId }) => [
    jobId,
    deduplicationId,
  ]);
  await queue.pause();
  await queue.resume();
  const { id } = await queue.add("job", {}, { delay: HOUR, deduplication: { id: "sync" } });
  await queue.add("job", {}, { deduplication: { id: "sync" } });
  const { job } = await flows().add({
    name: "parent",
    queueName,
    children: [{ name: "child", queueName }],
  });
  await eventually(
    () => [seen, delays, deduplicated],
    [
      [
        ["paused", {}],
        ["resumed", {}],
        ["waiting-children", { jobId: job.id }],
      ],
      [[id, 1]],
      [[id, "sync"]],
    ],
  );
});

test("a listener can catch up, and gets the results of removed jobs", async (t) => {
  const { queue, work, listen } = setup(t);
  const completions = record(
    work(async (job) => job.data),
    "completed",
  );
  for (const n of [1, 2]) await queue.add("job", n, { removeOnComplete: true });
  await eventually(() => completions.length, 2);
  const all = record(await listen(), "completed", ({ returnvalue }, id) => ({
    returnvalue,
    id,
  })) as {
    returnvalue: number;
    id: string;
  }[];
  await eventually(() => all.map(({ returnvalue }) => returnvalue), [1, 2]);
  const later = record(
    await listen({ lastEventId: all[0]?.id }),
    "completed",
    ({ returnvalue }) => returnvalue,
  );
  await eventually(() => later, [2]);
});

test("without autorun, events start with run, and a listener's exception is emitted as an error", async (t) => {
  const { queue, listen } = setup(t);
  const events = await listen({ autorun: false });
  const errors = record(
    events.on("added", () => assert.fail("bug")),
    "error",
    (error) => error.message,
  );
  await Promise.all([events.waitUntilReady(), queue.add("job", {})]);
  assert.deepEqual(
    [errors, events.name, events.qualifiedName, events.opts.connection],
    [[], queue.name, queue.qualifiedName, connection],
  );
  const running = events.run();
  await assert.rejects(events.run(), /already running/);
  await eventually(() => errors, ["bug"]);
  await Promise.all([events.close(), events.closing, running]);
  const other = new QueueEvents(queue.name, { connection, autorun: false });
  await other.waitUntilReady();
  await other.disconnect();
});

import assert from "node:assert/strict";
import { once } from "node:events";
import type { AddressInfo } from "node:net";
import { type TestContext, test } from "node:test";
import type { Queue } from "@anvilmq/client";
import { AnvilMQAdapter } from "@anvilmq/client/bull-board";
import { createBullBoard } from "@bull-board/api";
import { ExpressAdapter } from "@bull-board/express";
import express from "express";
import { closeAfter, setup } from "./support";

async function startBoard(t: TestContext, queue: Queue) {
  const serverAdapter = new ExpressAdapter();
  createBullBoard({ queues: [new AnvilMQAdapter(queue)], serverAdapter });
  const server = closeAfter(t, express().use(serverAdapter.getRouter()).listen(0, "127.0.0.1"));
  await once(server, "listening");
  const base = `http://127.0.0.1:${(server.address() as AddressInfo).port}/api/queues/${queue.name}/`;
  async function request(method: string, path: string, body?: object) {
    const headers = { "content-type": "application/json" };
    const response = await fetch(new URL(path, base), {
      method,
      headers,
      body: JSON.stringify(body),
    });
    const text = await response.text();
    assert.ok(response.ok, `${path}: ${response.status} ${text}`);
    return JSON.parse(text || "null");
  }
  const list = async (status: string) =>
    (await request("GET", `/api/queues?activeQueue=${queue.name}&status=${status}`)).queues[0];
  return { request, list };
}

test("Bull Board lists a failed job, pauses the queue and retries the job", async (t) => {
  const { queue, work } = setup(t);
  const { request, list } = await startBoard(t, queue);
  assert.deepEqual((await list("latest")).jobs, []);
  work(async (job) => {
    await job.log("sending");
    if (job.attemptsStarted === 1) throw new Error("mailbox full");
    return "sent";
  });
  const job = await queue.add("mail", { user: 1 }, { attempts: 1 });
  await assert.rejects(job.waitUntilFinished());
  const { counts, jobs } = await list("failed");
  const { hasWorkers } = await request("GET", "/api/queues/has-workers");
  assert.deepEqual(
    [counts.failed, hasWorkers[queue.name], jobs[0].data, jobs[0].failedReason],
    [1, true, { user: 1 }, "mailbox full"],
  );
  assert.deepEqual(await request("GET", `${job.id}/logs`), ["sending"]);
  await request("PUT", "pause");
  await request("PUT", `${job.id}/retry`);
  const paused = await list("waiting");
  assert.deepEqual([paused.isPaused, paused.jobs[0].id], [true, job.id]);
  await request("PUT", "resume");
  await job.waitUntilFinished();
  assert.equal((await request("GET", job.id)).job.returnValue, "sent");
  assert.equal((await request("GET", "metrics")).completed.meta.count, 1);
});

test("Bull Board retries an overtaken job of a group", async (t) => {
  const { queue, work } = setup(t);
  const { request } = await startBoard(t, queue);
  const first = await queue.add("job", "first", { groupId: "a", attempts: 1 });
  const second = await queue.add("job", "second", { groupId: "a" });
  const worker = work(({ data }) => assert.equal(data, "second"));
  await second.waitUntilFinished();
  await worker.close();
  await request("PUT", `${first.id}/retry`);
  assert.equal(await first.getState(), "waiting");
});

test("Bull Board adds, edits, promotes and removes a job, and retries cancelled jobs", async (t) => {
  const { queue } = setup(t);
  const { request, list } = await startBoard(t, queue);
  const { id } = (
    await request("POST", "add", { name: "job", data: {}, options: { delay: 600_000 } })
  ).job;
  assert.equal((await list("delayed")).jobs[0].delay, 600_000);
  await request("PATCH", `${id}/update-data`, { jobData: { edited: true } });
  await request("PATCH", `${id}/priority`, { priority: 4 });
  await request("PATCH", `${id}/delay`, { runAt: Date.now() + 900_000 });
  await request("PUT", `${id}/promote`);
  const [job] = await queue.getJobs("waiting");
  assert.deepEqual([job?.data, job?.opts.priority], [{ edited: true }, 4]);
  await job?.cancel();
  const [cancelled] = (await list("failed")).jobs;
  assert.deepEqual(
    [cancelled.processedOn, cancelled.failedReason],
    [cancelled.finishedOn, "the job was cancelled"],
  );
  assert.equal((await request("PUT", "retry/failed")).retried, 1);
  await request("PUT", `${id}/clean`);
  assert.deepEqual(await queue.getJobs(), []);
});

test("Bull Board shows the whole flow of a child", async (t) => {
  const { queue, queueName, flows } = setup(t);
  const { request } = await startBoard(t, queue);
  const tree = await flows.add({
    queueName,
    name: "parent",
    children: [{ queueName, name: "child" }],
  });
  const { flowRoot } = await request("GET", `${tree.children?.[0]?.job.id}/flow`);
  assert.deepEqual(
    [flowRoot.id, flowRoot.state, flowRoot.children[0].name],
    [tree.job.id, "waiting-children", "child"],
  );
});

test("Bull Board creates a scheduler, and rejects an invalid pattern", async (t) => {
  const { queue } = setup(t);
  const { request } = await startBoard(t, queue);
  const create = (pattern: string) =>
    request("POST", "job-schedulers", { id: "digest", name: "mail", data: 7, repeat: { pattern } });
  await assert.rejects(create("never"), /400/);
  await create("0 0 1 1 *");
  const { name, pattern, template } = (await queue.getJobScheduler("digest")) ?? {};
  assert.deepEqual([name, pattern, template?.data], ["mail", "0 0 1 1 *", 7]);
});

test("Bull Board edits a schedule without changing its job, and runs it", async (t) => {
  const { queue } = setup(t);
  const { request } = await startBoard(t, queue);
  await queue.upsertJobScheduler(
    "yearly",
    { pattern: "0 0 1 1 *" },
    { data: 7, opts: { attempts: 9 } },
  );
  await request("PATCH", "job-schedulers/yearly", { pattern: "0 0 2 1 *" });
  await assert.rejects(request("PATCH", "job-schedulers/yearly", { pattern: "never" }), /400/);
  assert.equal((await request("GET", "/api/job-schedulers")).schedulers[0].pattern, "0 0 2 1 *");
  await request("PUT", "job-schedulers/yearly/run");
  assert.deepEqual(
    (await queue.getJobs()).map((job) => [job.data, job.opts.attempts]),
    [[7, 9]],
  );
});

test("Bull Board rejects an invalid job, retries duplicates and empties a queue of retried jobs", async (t) => {
  const { queue, work } = setup(t);
  const { request } = await startBoard(t, queue);
  await assert.rejects(
    request("POST", "add", { name: "job", data: {}, options: { attempts: -1 } }),
    /400.*options.attempts/,
  );
  await assert.rejects(
    request("POST", "add", { name: "x".repeat(200), data: {}, options: {} }),
    /400.*name/,
  );
  const worker = work(() => Promise.reject(new Error("broken")));
  for (let count = 0; count < 3; count++) {
    await assert.rejects(
      (
        await queue.add("job", {}, { attempts: 1, deduplication: { id: "sync" } })
      ).waitUntilFinished(),
    );
  }
  await worker.close();
  await request("PUT", "retry/failed");
  assert.deepEqual(await queue.getJobCounts("waiting", "failed"), { waiting: 3, failed: 0 });
  await request("PUT", "empty");
  assert.equal(await queue.count(), 0);
});

// Starts the application, uses it and its Bull Board over HTTP, and shuts it down.
import "reflect-metadata";
import assert from "node:assert/strict";
import { setTimeout as sleep } from "node:timers/promises";
import { NestFactory } from "@nestjs/core";
import { AppModule } from "./app.mjs";

const app = await NestFactory.create(AppModule, { logger: ["error", "warn"] });
await app.listen(0, "127.0.0.1");
const base = await app.getUrl();

async function request(method: string, path: string, body?: object) {
  const headers = { "content-type": "application/json" };
  const response = await fetch(base + path, { method, headers, body: JSON.stringify(body) });
  const text = await response.text();
  assert.ok(response.ok, `${path}: ${response.status} ${text}`);
  return JSON.parse(text || "null");
}

async function waitForHistory(line: string): Promise<void> {
  for (
    const deadline = Date.now() + 30_000;
    !(await request("GET", "/history")).includes(line);
    await sleep(20)
  ) {
    assert.ok(Date.now() < deadline, `timed out waiting for: ${line}`);
  }
}

const board = (method: string, path: string, body?: object) =>
  request(method, `/board/api/queues/mail/${path}`, body);
const list = async (status: string) =>
  (await request("GET", `/board/api/queues?activeQueue=mail&status=${status}`)).queues[0];

assert.deepEqual(await request("POST", "/mail", { to: "nobody" }), { id: "mail-nobody" });
await waitForHistory("mail-nobody failed: invalid address");
const { counts, jobs } = await list("failed");
const { hasWorkers } = await request("GET", "/board/api/queues/has-workers");
assert.deepEqual(
  [counts.failed, hasWorkers.mail, jobs[0].data, jobs[0].failedReason, jobs[0].opts.attempts],
  [1, true, { to: "nobody" }, "invalid address", 3],
);
assert.deepEqual(await board("GET", "mail-nobody/logs"), ["running send"]);
await board("PATCH", "mail-nobody/update-data", { jobData: { to: "a@example.com" } });
await board("PUT", "retry/failed");
await waitForHistory("mail-nobody completed: sent to a@example.com");

await request("POST", "/digest", { to: "b@example.com" });
await waitForHistory("digest completed: sent to b@example.com");
const { flowRoot } = await board("GET", "part/flow");
assert.deepEqual(
  [flowRoot.id, flowRoot.children[0].id, flowRoot.children[0].state],
  ["digest", "part", "completed"],
);

await board("PATCH", "job-schedulers/yearly", { pattern: "0 0 2 1 *" });
const [scheduler] = (await request("GET", "/board/api/job-schedulers")).schedulers;
assert.deepEqual(
  [scheduler.id, scheduler.pattern, scheduler.template.data],
  ["yearly", "0 0 2 1 *", { to: "all@example.com" }],
);

await board("PUT", "pause");
await board("POST", "add", { name: "send", data: { to: "c@example.com" }, options: {} });
await board("PUT", "job-schedulers/yearly/run");
const paused = await list("waiting");
assert.deepEqual([paused.isPaused, paused.jobs.length], [true, 2]);
await board("PUT", "empty");
assert.equal((await list("latest")).counts.waiting, 0);
await board("GET", "metrics");

await app.close();
console.log("passed");

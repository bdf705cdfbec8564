// Options and methods that the client offers beside its released defaults. test/bullmq covers the
// code that they share.
import assert from "node:assert/strict";
import { spawn } from "node:child_process";
import { once } from "node:events";
import { type AddressInfo, createServer } from "node:net";
import { hostname } from "node:os";
import { test } from "node:test";
import { setTimeout as sleep } from "node:timers/promises";
import { inspect } from "node:util";
import { FlowProducer, Queue, QueueEvents, Worker } from "@anvilmq/client";
import * as bullmq from "@anvilmq/client/bullmq";
import * as groupmq from "@anvilmq/client/groupmq";
import { closeAfter, numberedJobs, setup, until } from "./support";

const HOUR = 3_600_000;

/** Runs a program with the client's classes in scope, and returns its exit code or signal. */
async function runProgram(source: string, env: object = {}): Promise<number | string> {
  const program = `const { Queue, Worker } = require("@anvilmq/client"); ${source}`;
  const [code, signal] = await once(
    spawn(process.execPath, ["-e", program], { env: { ...process.env, ...env }, stdio: "ignore" }),
    "exit",
  );
  return code ?? signal;
}

test("a prefix and a jobId identify a job for queues, workers, flows and events", async (t) => {
  const { queue, queueName, work } = setup(t, { prefix: "{app}" });
  const events = closeAfter(t, new QueueEvents(queueName, { prefix: "app" }));
  const flows = closeAfter(t, new FlowProducer({ prefix: "app" }));
  await events.waitUntilReady();
  const flow = {
    queueName,
    name: "parent",
    opts: { jobId: "root", failParentOnFailure: true },
    children: [{ queueName, name: "a" }],
  };
  await Promise.all([flows.add(flow), flows.add(flow)]);
  await queue.add("b", null, { jobId: "b", parent: { id: "root", queue: queue.brokerName } });
  assert.equal(queue.brokerName, `app:${queueName}`);
  assert.deepEqual(
    (await flows.getFlow({ id: "root", queueName }))?.children?.map(({ job }) => job.name),
    ["a", "b"],
  );
  const completed: string[] = [];
  events.on("completed", ({ jobId }) => completed.push(jobId));
  work((job) => (job.id === "root" ? job.getChildrenValues() : job.name), { prefix: "app" });
  assert.deepEqual(await (await queue.getJob("root"))?.waitUntilFinished(), { 0: "a", b: "b" });
  await until(() => completed.includes("root"));
});

test("retry, drain and obliterate keep their released meaning unless an option changes it", async (t) => {
  const { queue, work } = setup(t);
  const job = await queue.add("job", undefined);
  const worker = work(({ data }) => ({ data }));
  assert.deepEqual(await job.waitUntilFinished(), { data: null });
  await worker.close();
  await assert.rejects(job.retry("failed"), { reason: "JOB_STATE" });
  await assert.rejects(job.retry(), /has completed, so a retry would repeat its work/);
  await job.retry(undefined, { force: true });
  await queue.drain();
  assert.deepEqual(await queue.getJobCounts("wait", "paused", "prioritized"), {
    wait: 1,
    paused: 0,
    prioritized: 0,
  });
  await queue.drain(false, { includeStarted: true });
  assert.equal(await job.getState(), "unknown");
  await queue.upsertJobScheduler(queue.name, { every: HOUR, concurrencyPolicy: "coalesce" });
  await queue.obliterate();
  assert.equal(await queue.getJobSchedulersCount(), 1);
  await queue.obliterate({ removeSchedulers: true });
  assert.equal(await queue.getJobSchedulersCount(), 0);
});

test("a strict rate limit does not refill within its window", async (t) => {
  const { queue, work } = setup(t);
  await queue.setGlobalRateLimit(10, HOUR, { strict: true });
  await queue.addBulk(numberedJobs(11));
  work(() => {});
  await until(async () => (await queue.getCompletedCount()) === 10);
  assert.ok((await queue.getRateLimitTtl()) > 0.9 * HOUR);
});

test("a failed job is followed up in the dead-letter queue", async (t) => {
  const [{ queue, work }, deadLetters] = [setup(t), setup(t)];
  await queue.configure({ deadLetterQueue: deadLetters.queueName, deadLetterJob: "review" });
  await assert.rejects(
    queue.configure({ deadLetterQueue: "not a name" }),
    /deadLetterQueue: must be/,
  );
  await queue.add("job", { n: 1 }, { attempts: 1 });
  work(() => Promise.reject(new Error("broken")));
  const [job] = await once(
    deadLetters.work(() => {}),
    "completed",
  );
  assert.deepEqual([job.name, job.data], ["review", { n: 1 }]);
});

test("a worker is listed with its pod name before it runs", async (t) => {
  const { queue, work } = setup(t);
  const worker = work(() => {}, { autorun: false });
  await worker.waitUntilReady();
  assert.ok(worker.id.toLowerCase().startsWith(hostname().toLowerCase().slice(0, 5)), worker.id);
  assert.deepEqual(
    (await queue.getWorkers()).map(({ id, addr }) => [id, addr]),
    [[worker.id, hostname()]],
  );
});

test("awaited reports survive a crash, and another worker emits the job's failure", async (t) => {
  const { queue, work } = setup(t);
  const { id } = await queue.add("job", null, { lockDuration: 3000, maxStalledCount: 0 });
  const processor =
    'async (job) => { await job.log("loading"); await job.updateProgress(40); process.kill(process.pid, "SIGKILL"); }';
  assert.equal(await runProgram(`new Worker("${queue.name}", ${processor});`), "SIGKILL");
  const [job, error] = await once(
    work(() => {}),
    "failed",
  );
  assert.deepEqual(
    [job.id, job.progress, error.reason, (await queue.getJobLogs(id)).logs],
    [id, 40, "STALLED", ["loading"]],
  );
});

test("a listener's exception ends the process only if nothing listens for errors", async (t) => {
  const { queueName } = setup(t);
  const program = `const worker = new Worker("${queueName}", () => {}).on("ready", () => null.field);`;
  assert.equal(await runProgram(program), 1);
  assert.equal(await runProgram(`${program} worker.on("error", () => worker.close());`), 0);
});

test("an error that is only named like the client's signals fails the attempt", async (t) => {
  const { queue, work } = setup(t);
  work(() => Promise.reject(Object.assign(new Error("429"), { name: "RateLimitError" })));
  await assert.rejects((await queue.add("job", null, { attempts: 1 })).waitUntilFinished(), {
    message: "429",
  });
});

test("a missing backoff strategy is reported, and the job is still retried", async (t) => {
  const { queue, work } = setup(t);
  const job = await queue.add("job", null, { backoff: { type: "custom" } });
  const errors: string[] = [];
  work(({ attemptsMade, failedReason }) =>
    attemptsMade ? failedReason : Promise.reject(new Error("broken")),
  ).on("error", ({ message }) => errors.push(message));
  assert.equal(await job.waitUntilFinished(), "broken");
  assert.match(errors.join(), /Unknown backoff strategy custom/);
});

test("a local broker is not reached through an HTTP proxy", async (t) => {
  let connections = 0;
  const proxy = closeAfter(
    t,
    createServer((socket) => socket.destroy(void connections++)).listen(0, "127.0.0.1"),
  );
  await once(proxy, "listening");
  const env = {
    https_proxy: `http://127.0.0.1:${(proxy.address() as AddressInfo).port}`,
    grpc_proxy: "",
    no_proxy: "",
    no_grpc_proxy: "",
  };
  const program =
    'const queue = new Queue("proxied", { connection: { timeout: 10000 } }); queue.count().then(() => queue.close());';
  assert.deepEqual([await runProgram(program, env), connections], [0, 0]);
});

test("logging a client or a job shows no token", async (t) => {
  const options = { connection: { token: "secret-token" }, autorun: false };
  const { connection } = options;
  const clients = [
    new Queue("q", { connection }),
    new Worker("q", null, options),
    new FlowProducer({ connection }),
    new bullmq.Queue("q", { connection }),
    new bullmq.QueueEvents("q", options),
  ];
  for (const client of clients)
    assert.doesNotMatch(inspect(closeAfter(t, client), { depth: 8 }), /secret-token/);
});

test("the BullMQ layer rejects what it cannot honour, and names the alternative", async (t) => {
  const create = (options: object) => () => new bullmq.Queue("q", options);
  assert.throws(
    create({ connection: { host: "cache", password: "secret" } }),
    /connection.password: .*Use token/,
  );
  assert.throws(
    create({ connection: { host: "localhost", tls: { ca: "x" } } }),
    /connection.tls: .*anvilmqs/,
  );
  assert.throws(
    create({ connection: { url: "redis://cache:6379" } }),
    /connection.url: must be host:port/,
  );
  assert.throws(
    create({ settings: { repeatStrategy() {} } }),
    /repeatStrategy: .*Use a cron pattern/,
  );
  const queue = closeAfter(
    t,
    create({ connection: { password: "", db: 0, maxRetriesPerRequest: null } })(),
  );
  await assert.rejects(
    queue.add("job", {}, { group: { id: "a" } } as object),
    /group: .*Use groupId/,
  );
  await assert.rejects(queue.clean(0, -1), /limit: must be/);
  await assert.rejects(
    queue.addBulk([{ name: "job", data: {}, opts: { priority: 0.5 } }]),
    /jobs\[0\].opts.priority/,
  );
});

test("the BullMQ layer generates long IDs, enforces attemptTimeout and warns about unknown options", async (t) => {
  const warn = t.mock.method(process, "emitWarning", () => {});
  const queue = closeAfter(t, new bullmq.Queue(setup(t).queueName, {}));
  const job = await queue.add("job", {}, { attemptTimeout: 1000, colour: "red" } as object);
  assert.match(job.id ?? "", /^\w{26}$/);
  assert.match(String(warn.mock.calls[0]?.arguments[0]), /colour/);
  closeAfter(
    t,
    new bullmq.Worker(
      queue.name,
      (_job, _token, signal) => once(signal as AbortSignal, "abort"),
      {},
    ),
  );
  await until(() => job.isFailed());
  assert.match((await queue.getJob(job.id ?? ""))?.failedReason ?? "", /timeout/);
});

test("a scheduler rejects a reference in its data, unless it is escaped", async (t) => {
  const { queue, queueName, work } = setup(t);
  const upsert = (day: string) =>
    queue.upsertJobScheduler(queueName, { every: 1000, limit: 1 }, { data: { day } });
  await assert.rejects(upsert("$(run.date)"), /would stay as text.*job\.tick /);
  await assert.rejects(upsert("$(run.previousDate)"), /would stay as text.*job\.previousTick /);
  const seen: [string, Date | undefined][] = [];
  work((job) => seen.push([job.data.day, job.tickAt]));
  await assert.rejects(upsert("$(steps.list.result.files)"), /would stay as text/);
  await upsert("$$(run.date) $(date) $(steps.sh) $$(flow.sh) $$");
  await until(() => seen.length);
  assert.equal(seen[0]?.[0], "$(run.date) $(date) $(steps.sh) $$(flow.sh) $$");
  assert.ok(seen[0]?.[1] instanceof Date);
  await queue.removeJobScheduler(queueName);
});

test("only the BullMQ layer accepts Quartz's numeric weekdays", async (t) => {
  const { queue, queueName } = setup(t);
  const repeat = { pattern: "0 0 9 ? * 2-6" };
  await assert.rejects(queue.upsertJobScheduler(queueName, repeat), /Write weekdays as names/);
  const layer = closeAfter(t, new bullmq.Queue(queueName));
  await layer.upsertJobScheduler("report", repeat, { data: "$(run.date)" });
  assert.equal(await layer.removeJobScheduler("report"), true);
});

test("a payload is rejected if JSON would lose its contents, until it is converted", async (t) => {
  const { queue, queueName } = setup(t);
  const ids = new Set([1, 2]);
  await assert.rejects(queue.add("job", { ids }), /"ids" is a Set, which would arrive as \{\}/);
  await assert.rejects(queue.addBulk([{ name: "job", data: new Map() }]), /the value is a Map/);
  const flows = closeAfter(t, new FlowProducer());
  const data = { amount: Number.NaN };
  await assert.rejects(flows.add({ name: "job", queueName, data }), /"amount" is NaN/);
  const job = await queue.add("job", { ids: Array.from(ids), amount: null, rest: {} });
  await assert.rejects(job.updateData({ ids }), /is a Set/);
  await assert.rejects(job.sendSignal("paid", Infinity), /the value is Infinity/);
  assert.deepEqual((await queue.getJob(job.id))?.data, { ids: [1, 2], amount: null, rest: {} });
});

test("the layers store a Set and NaN as their originals do", async (t) => {
  const { queueName } = setup(t);
  const data = { ids: new Set([1]), amount: Number.NaN };
  const layer = closeAfter(t, new bullmq.Queue(queueName));
  const job = await layer.add("job", data);
  await job.updateData(data);
  assert.deepEqual((await layer.getJob(job.id ?? ""))?.data, { ids: {}, amount: null });
  const groups = closeAfter(t, new groupmq.Queue({ namespace: queueName }));
  const grouped = await groups.add({ groupId: "a", data });
  assert.deepEqual((await groups.getJob(grouped.id)).data, { ids: {}, amount: null });
});

test("the BullMQ layer ignores the timeout option of Bull", async (t) => {
  const layer = closeAfter(t, new bullmq.Queue(setup(t).queueName));
  const job = await layer.add("job", {}, { timeout: 1 });
  closeAfter(t, new bullmq.Worker(layer.name, () => sleep(300), {}));
  await until(async () => ["completed", "failed"].includes(await job.getState()));
  assert.equal(await job.getState(), "completed");
});

test("retryJobs skips an overtaken job of a group, unless includeOvertaken is set", async (t) => {
  const { queue, work } = setup(t);
  const first = await queue.add("job", "first", { groupId: "a", attempts: 1 });
  const second = await queue.add("job", "second", { groupId: "a" });
  const worker = work(({ data }) => assert.equal(data, "second"));
  await second.waitUntilFinished();
  await worker.close();
  await assert.rejects(first.retry(), /a later job of group 'a' may have run/);
  const warned = once(process, "warning");
  assert.deepEqual(await queue.retryJobs(), { skipped: 1 });
  assert.match((await warned)[0].message, /set includeOvertaken/);
  assert.deepEqual(await queue.retryJobs({ includeOvertaken: true }), { skipped: 0 });
  assert.equal(await first.getState(), "waiting");
});

for (const method of ["retry", "retryJobs"])
  test(`${method} of the BullMQ layer runs an overtaken job of a group`, async (t) => {
    const { queue, queueName, work } = setup(t);
    const first = await queue.add("job", "first", { groupId: "a", attempts: 1 });
    const second = await queue.add("job", "second", { groupId: "a" });
    const worker = work(({ data }) => assert.equal(data, "second"));
    await second.waitUntilFinished();
    await worker.close();
    const layer = closeAfter(t, new bullmq.Queue(queueName));
    if (method === "retry") await (await layer.getJob(first.id))?.retry();
    else await layer.retryJobs();
    assert.equal(await first.getState(), "waiting");
  });

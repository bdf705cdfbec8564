// How long a job's calls and a closing worker wait while the worker cannot reach the broker.
import assert from "node:assert/strict";
import { AsyncResource } from "node:async_hooks";
import { randomUUID } from "node:crypto";
import { EventEmitter, once } from "node:events";
import { type TestContext, test } from "node:test";
import { setTimeout as sleep } from "node:timers/promises";
import { setFlagsFromString } from "node:v8";
import { runInNewContext } from "node:vm";
import { type Job, Queue, type Worker, type WorkerOptions } from "@anvilmq/client";
import * as groupmq from "@anvilmq/client/groupmq";
import { closeAfter, setup, startProxy, until } from "./support";

const LEASE_MS = 3_600_000;
/** Long enough for the worker to treat the lost session as an outage. */
const OUTAGE_MS = 1500;

/** Returns a function that moves the clock of the calls' timeouts forward. */
function controlTimeouts(t: TestContext): (ms: number) => void {
  const { now } = Date;
  let offsetMs = 0;
  t.mock.method(Date, "now", () => now() + offsetMs);
  return (ms) => {
    offsetMs += ms;
  };
}

function outcomeOf(call: Promise<unknown>): Promise<string> {
  return call.then(
    () => "returned",
    () => "rejected",
  );
}

function outcomeSoFar(outcome: Promise<string>): Promise<string> {
  return Promise.race([outcome, sleep(OUTAGE_MS, "waiting")]);
}

/** Starts a job whose worker connects through a proxy, and returns a way to make its calls. */
async function startJob(t: TestContext, connection: WorkerOptions["connection"] & object = {}) {
  let isRunning = true;
  // This must run before the proxy closes, or the worker would wait to report its job.
  t.after(async () => {
    isRunning = false;
    proxy.reset();
    await worker.close();
  });
  const proxy = await startProxy(t);
  const { queue, work } = setup(t);
  const calls: ((job: Job) => void)[] = [];
  const processor = async (job: Job) => {
    while (isRunning) {
      calls.shift()?.(job);
      await sleep(10);
    }
  };
  const worker = work(processor, {
    connection: { ...connection, url: proxy.url },
    lockDuration: LEASE_MS,
  });
  await Promise.all([once(worker, "active"), queue.add("job", 1)]);
  async function callInJob(call: (job: Job) => Promise<unknown>) {
    return new Promise<{ outcome: Promise<string> }>((resolve) => {
      calls.push((job) => resolve({ outcome: outcomeOf(call(job)) }));
    });
  }
  async function cutOff() {
    proxy.refuse();
    await once(worker, "disconnected");
    await sleep(OUTAGE_MS);
  }
  const other = closeAfter(t, new Queue(randomUUID(), { connection: proxy.url }));
  return { proxy, other, callInJob, cutOff };
}

test("a write that was never sent waits for as long as the lease lasts", async (t) => {
  const skip = controlTimeouts(t);
  const { proxy, other, callInJob, cutOff } = await startJob(t);
  await cutOff();
  const { outcome } = await callInJob(() => other.add("added", 1));
  await sleep(100);
  skip(700_000);
  assert.equal(await outcomeSoFar(outcome), "waiting");
  proxy.reset();
  assert.equal(await outcome, "returned");
  assert.equal(await other.getWaitingCount(), 1);
});

for (const [outageMs, expected] of [
  [40_000, "returned"],
  [700_000, "rejected"],
] as const) {
  test(`an add whose response was lost has ${expected} after ${outageMs} ms`, async (t) => {
    const skip = controlTimeouts(t);
    const { proxy, other, callInJob, cutOff } = await startJob(t);
    const direct = closeAfter(t, new Queue(other.name));
    await other.add("first", 1);
    proxy.dropResponses();
    const { outcome } = await callInJob(() => other.add("second", 1));
    await until(async () => (await direct.getWaitingCount()) === 2);
    await cutOff();
    skip(outageMs);
    if (expected === "rejected") await outcome;
    else assert.equal(await outcomeSoFar(outcome), "waiting");
    proxy.reset();
    assert.equal(await outcome, expected);
    assert.equal(await direct.getWaitingCount(), 2);
  });
}

test("a timeout that the user set still applies during an outage", async (t) => {
  const skip = controlTimeouts(t);
  const { proxy, callInJob, cutOff } = await startJob(t, { timeout: 20_000 });
  const connection = { url: proxy.url, timeout: 20_000 };
  const impatient = closeAfter(t, new Queue(randomUUID(), { connection }));
  await cutOff();
  const add = await callInJob(() => impatient.add("added", 1));
  const update = await callInJob((job) => job.updateData(2));
  await sleep(100);
  skip(21_000);
  assert.deepEqual(await Promise.all([add.outcome, update.outcome]), ["rejected", "rejected"]);
});

test("a call to another broker times out while the worker is connected", async (t) => {
  const skip = controlTimeouts(t);
  const { callInJob } = await startJob(t);
  const unreachable = await startProxy(t);
  unreachable.refuse();
  const queue = closeAfter(t, new Queue(randomUUID(), { connection: unreachable.url }));
  const { outcome } = await callInJob(() => queue.add("added", 1));
  await sleep(100);
  skip(31_000);
  assert.equal(await outcome, "rejected");
});

test("a call from a shared limiter waits only if it is bound to the processor", async (t) => {
  const skip = controlTimeouts(t);
  const limiter = new AsyncResource("limiter");
  const { proxy, other, callInJob, cutOff } = await startJob(t);
  const separate = closeAfter(t, new Queue(other.name, { connection: proxy.url }));
  await cutOff();
  const unbound = await callInJob(() => limiter.runInAsyncScope(() => separate.add("unbound", 1)));
  const bound = await callInJob(() =>
    limiter.runInAsyncScope(AsyncResource.bind(() => other.add("bound", 1))),
  );
  await sleep(100);
  skip(31_000);
  assert.equal(await unbound.outcome, "rejected");
  assert.equal(await outcomeSoFar(bound.outcome), "waiting");
  proxy.reset();
  assert.equal(await bound.outcome, "returned");
  assert.equal(await other.getWaitingCount(), 1);
});

test("waiting for the broker does not use up the timeout of a step", async (t) => {
  const { proxy, other, callInJob, cutOff } = await startJob(t);
  await cutOff();
  const add = () => other.add("added", 1).then(() => "added");
  const step = await callInJob((job) => job.step({ name: "add", timeout: 1000, attempts: 1 }, add));
  await sleep(OUTAGE_MS);
  proxy.reset();
  assert.equal(await step.outcome, "returned");
});

test("a processor that falls back keeps the time that its call waited", async (t) => {
  const skip = controlTimeouts(t);
  const proxy = await startProxy(t);
  const { queue, work } = setup(t);
  const other = closeAfter(t, new Queue(randomUUID(), { connection: proxy.url }));
  const events = new EventEmitter();
  const processor = async (_job: Job, _token: string, signal: AbortSignal) => {
    const startedAt = performance.now();
    proxy.refuse();
    const outcome = outcomeOf(other.add("added", 1));
    await sleep(OUTAGE_MS);
    skip(31_000);
    await Promise.all([outcome, once(signal, "abort")]);
    events.emit("interrupted", performance.now() - startedAt);
  };
  work(processor, { connection: proxy.url, lockDuration: 12_000 }).on("error", () => {});
  const [[ranMs]] = await Promise.all([once(events, "interrupted"), queue.add("job", 1)]);
  // The call waits for about six seconds. A slow machine can only lengthen the run.
  assert.ok(ranMs > 15_000, `the processor was interrupted after ${ranMs} ms`);
});

for (const [reason, jobOptions, skippedMs] of [
  ["its call still waits", {}, 0],
  ["its job is in a group", { groupId: "north" }, 31_000],
] as const) {
  test(`a processor does not outlive its lease if ${reason}`, async (t) => {
    const skip = controlTimeouts(t);
    const proxy = await startProxy(t);
    const { queue, work } = setup(t);
    const other = closeAfter(t, new Queue(randomUUID(), { connection: proxy.url }));
    const events = new EventEmitter();
    const processor = async (_job: Job, _token: string, signal: AbortSignal) => {
      // The clock stops after the lease's end, and before the wait could be made up for.
      const now = performance.now.bind(performance);
      const stopsAt = now() + 25_000;
      const stopped = t.mock.method(performance, "now", () => Math.min(now(), stopsAt));
      proxy.refuse();
      void outcomeOf(other.add("added", 1));
      await sleep(OUTAGE_MS);
      skip(skippedMs);
      await Promise.race([once(signal, "abort"), sleep(35_000, null, { ref: false })]);
      stopped.mock.restore();
      skip(31_000);
      events.emit("ended", signal.aborted);
    };
    work(processor, { connection: proxy.url, lockDuration: 20_000 }).on("error", () => {});
    const [[wasAborted]] = await Promise.all([
      once(events, "ended"),
      queue.add("job", 1, jobOptions),
    ]);
    assert.equal(wasAborted, true);
  });
}

test("a worker replaces a connection that never completes its handshake", async (t) => {
  const proxy = await startProxy(t);
  proxy.ignoredConnections = 1;
  const { queue, work } = setup(t);
  const worker = work(() => 1, { connection: proxy.url });
  await queue.add("job", 1);
  await until(async () => (await queue.getCompletedCount()) === 1);
  await worker.close();
  assert.equal(proxy.ignoredConnections, 0);
});

test("a slow handshake can finish while another connection is tried", async (t) => {
  const proxy = await startProxy(t);
  proxy.handshakeMs = 6500;
  const queue = closeAfter(t, new Queue(randomUUID(), { connection: proxy.url }));
  const added = queue.add("job", 1);
  await until(() => proxy.connectionCount() > 0);
  proxy.ignoredConnections = Infinity;
  assert.equal((await added).data, 1);
});

/** Starts one job for each lease. Each adds a job to one shared queue, and ignores a rejection. */
async function startAdders(t: TestContext, leasesMs: number[]) {
  const workers: Worker[] = [];
  const gate = new EventEmitter();
  // This must run before the proxy closes, or the workers would wait to report their jobs.
  t.after(async () => {
    proxy.reset();
    // After a failed assertion, a processor that is still waiting would keep its worker open.
    gate.emit("open");
    await Promise.all(workers.map((worker) => worker.close()));
  });
  const proxy = await startProxy(t);
  const { queue, work } = setup(t);
  const other = closeAfter(t, new Queue(randomUUID(), { connection: proxy.url }));
  const direct = closeAfter(t, new Queue(other.name));
  await other.add("first", 1);
  const outcomes: Record<string, string> = {};
  const interrupted: string[] = [];
  const processor = async (
    { name, attemptsStarted }: Job,
    _token?: string,
    signal?: AbortSignal,
  ) => {
    if (attemptsStarted > 1) return;
    await once(gate, "open");
    const outcome = await outcomeOf(other.add(name, 1));
    if (signal?.aborted) interrupted.push(name);
    outcomes[name] = outcome;
  };
  for (const lockDuration of leasesMs) {
    const worker = work(processor, { connection: proxy.url, lockDuration });
    workers.push(worker.on("error", () => {}));
    await Promise.all([once(worker, "active"), queue.add(`lease-${lockDuration}`, 1)]);
  }
  await until(() => gate.listenerCount("open") === leasesMs.length);
  const addedNames = async () => (await direct.getWaiting()).map(({ name }) => name).sort();
  return { proxy, outcomes, interrupted, addedNames, add: () => gate.emit("open") };
}

/** Calls stop waiting about two seconds after such a lease begins, and it lasts five more. */
const SHORT_LEASE_MS = 8000;

test("a call stops waiting in time for its processor to return within the lease", async (t) => {
  const skip = controlTimeouts(t);
  const { proxy, outcomes, interrupted, add } = await startAdders(t, [SHORT_LEASE_MS]);
  proxy.refuse();
  add();
  await sleep(OUTAGE_MS);
  skip(31_000);
  await until(() => "lease-8000" in outcomes);
  assert.deepEqual(outcomes, { "lease-8000": "rejected" });
  assert.deepEqual(interrupted, []);
});

test("a rejected add is not stored with the add of another job", async (t) => {
  const skip = controlTimeouts(t);
  const { proxy, outcomes, addedNames, add } = await startAdders(t, [SHORT_LEASE_MS, LEASE_MS]);
  proxy.refuse();
  await sleep(OUTAGE_MS);
  add();
  await sleep(100);
  skip(31_000);
  await until(() => "lease-8000" in outcomes);
  proxy.reset();
  await until(() => "lease-3600000" in outcomes);
  assert.deepEqual(outcomes, { "lease-8000": "rejected", "lease-3600000": "returned" });
  assert.deepEqual(await addedNames(), ["first", "lease-3600000"]);
});

test("a batch that was in flight is not resent once one of its adds is rejected", async (t) => {
  const skip = controlTimeouts(t);
  const { proxy, outcomes, addedNames, add } = await startAdders(t, [SHORT_LEASE_MS, LEASE_MS]);
  // The client forms the batch before it notices that the connection has broken.
  add();
  setImmediate(proxy.refuse);
  await sleep(OUTAGE_MS);
  skip(31_000);
  await until(() => "lease-8000" in outcomes);
  proxy.reset();
  await until(() => "lease-3600000" in outcomes);
  assert.deepEqual(outcomes, { "lease-8000": "rejected", "lease-3600000": "rejected" });
  assert.deepEqual(await addedNames(), ["first"]);
});

/** Returns a GroupMQ worker that holds a result which it cannot report. */
async function finishDuringOutage(t: TestContext) {
  // This must run before the proxy closes. After a failed assertion, the worker would otherwise
  // keep the process alive for as long as its lease lasts.
  t.after(async () => {
    proxy.reset();
    await worker.close();
  });
  const proxy = await startProxy(t);
  const options = { namespace: randomUUID(), jobTimeoutMs: LEASE_MS, keepCompleted: 1 };
  const queue = closeAfter(t, new groupmq.Queue({ ...options, connection: proxy.url }));
  let isDisconnected = false;
  const handler = async () => {
    // On a busy machine, the worker can also lose a session before it receives the job.
    worker.once("ioredis:close", () => (isDisconnected = true));
    proxy.refuse();
  };
  const worker = new groupmq.Worker({ queue, handler });
  const direct = closeAfter(t, new groupmq.Queue(options));
  await direct.add({ groupId: "north", data: 1 });
  await until(() => isDisconnected);
  return { proxy, direct, worker };
}

test("GroupMQ's close waits beyond its default timeout for a finished result", async (t) => {
  const skip = controlTimeouts(t);
  const { proxy, direct, worker } = await finishDuringOutage(t);
  const { setTimeout } = globalThis;
  const shortened = t.mock.method(globalThis, "setTimeout", (expire: () => void) =>
    setTimeout(expire, 1),
  );
  const closed = outcomeOf(worker.close());
  shortened.mock.restore();
  skip(40_000);
  assert.equal(await outcomeSoFar(closed), "waiting");
  proxy.reset();
  await closed;
  assert.equal(await direct.getCompletedCount(), 1);
});

test("GroupMQ's close keeps to a timeout that the caller gave", async (t) => {
  const { proxy, direct, worker } = await finishDuringOutage(t);
  await worker.close(50);
  assert.equal(await direct.getActiveCount(), 1);
  proxy.reset();
  await worker.run();
});

test("a timer that a processor starts does not keep its job in memory", async (t) => {
  setFlagsFromString("--expose-gc");
  const collectGarbage = runInNewContext("gc");
  const { queue, work } = setup(t);
  const jobs: WeakRef<Job>[] = [];
  const startTimer = () => setTimeout(() => {}, LEASE_MS).unref();
  const timers: NodeJS.Timeout[] = [];
  work((job) => {
    jobs.push(new WeakRef(job));
    timers.push(startTimer());
  });
  await queue.add("job", 1);
  await until(() => {
    collectGarbage();
    return jobs.length === 1 && jobs[0]?.deref() === undefined;
  });
  assert.equal(timers.length, 1);
});

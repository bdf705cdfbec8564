// Outages, pauses, crashes and bursts. The broker of this suite closes a silent connection within
// two seconds.
import assert from "node:assert/strict";
import { AsyncLocalStorage } from "node:async_hooks";
import { execFile } from "node:child_process";
import { once } from "node:events";
import { existsSync, readFileSync, rmSync } from "node:fs";
import { tmpdir } from "node:os";
import { join } from "node:path";
import { describe, type TestContext, test } from "node:test";
import { setTimeout as sleep } from "node:timers/promises";
import { promisify } from "node:util";
import type * as Bull from "bullmq";
import { startProxy } from "../proxy";
import { connection, eventually, HOUR, record, reload, setup } from "./support";

const PROCESSOR = join(__dirname, "unruly-processor.js");
const PAUSE_MS = 3500;
const ignore = () => {};

/** Like `setup`, for clients whose connections the test can break. */
async function setupBehindProxy(t: TestContext) {
  const cleanups: (() => unknown)[] = [];
  const proxy = await startProxy(
    { after: (cleanup) => cleanups.push(cleanup) },
    `${connection.host}:${connection.port}`,
  );
  const proxied = {
    host: "127.0.0.1",
    port: proxy.port,
    maxRetriesPerRequest: null,
    retryStrategy: () => 50,
  };
  const clients = setup(t, {}, undefined, proxied);
  for (const cleanup of cleanups) t.after(cleanup);
  clients.queue.on("error", ignore);
  return { ...clients, proxy };
}

test("calls wait for the end of a two-minute outage", async (t) => {
  const { queue, queueName, flows, work, proxy } = await setupBehindProxy(t);
  const producer = flows().on("error", ignore);
  await queue.add("running", {});
  const running = await work(null, { lockDuration: HOUR }).on("error", ignore).getNextJob("token");
  const delayed = await queue.add("delayed", {}, { delay: HOUR });
  await producer.waitUntilReady();

  proxy.refuse();
  const calls = Promise.allSettled([
    ...[
      queue.add("single", {}),
      queue.addBulk([{ name: "bulk", data: {} }]),
      producer.add({ name: "flow", queueName }),
    ],
    ...[
      delayed.promote(),
      queue.clean(0, 0),
      queue.getJobCounts(),
      running.updateData({ edited: true }),
    ],
  ]);
  await sleep(200);
  const { now } = Date;
  t.mock.method(Date, "now", () => now() + 120_000);
  await sleep(2200);
  proxy.reset();

  assert.deepEqual(
    (await calls).filter(({ status }) => status === "rejected"),
    [],
  );
  assert.equal(await queue.getWaitingCount(), 4);
});

describe("the first call after a pause succeeds", { concurrency: true }, () => {
  for (const pause of ["frozen", "blocked"]) {
    for (const call of ["add", "promote"]) {
      test(`${call} in a ${pause} process`, async (t) => {
        const { queue, queueName } = setup(t);
        await queue.add("export", {});
        const args = [join(__dirname, "service.js"), queueName, pause, call, String(PAUSE_MS)];
        const service = promisify(execFile)(process.execPath, args);
        await eventually(
          async () => (await queue.getJobCountByTypes("delayed", "completed", "failed")) > 0,
        );
        const thaw = setInterval(() => service.child.kill("SIGCONT"), PAUSE_MS);
        t.after(() => clearInterval(thaw));
        assert.deepEqual(
          [(await service).stdout, await queue.getWaitingCount()],
          ["completed\n", 1],
        );
      });
    }
  }
});

describe("a processor file", { concurrency: 4 }, () => {
  const crashes = { exception: /^not caught$/, rejection: /^not handled$/, exit: /exit code: 3/ };
  const signals = {
    SIGTERM: /^finished$/,
    SIGINT: /^finished$/,
    SIGHUP: /SIGHUP/,
    SIGKILL: /SIGKILL/,
  };
  for (const useWorkerThreads of [false, true]) {
    for (const [name, expected] of Object.entries(
      useWorkerThreads ? crashes : { ...crashes, ...signals },
    )) {
      test(`${name} in a ${useWorkerThreads ? "thread" : "process"}`, async (t) => {
        const { queue, work } = setup(t);
        const outcomes: string[] = [];
        work(PROCESSOR, { useWorkerThreads })
          .on("completed", (_, result) => outcomes.push(result))
          .on("failed", (_, error) => outcomes.push(error.message));
        const job = await queue.add(name, {});
        await eventually(() => outcomes.length, 1);
        assert.match(outcomes[0] as string, expected);
        // BullMQ can give the next job to a child that is still exiting.
        await eventually(
          async () =>
            useWorkerThreads || !existsSync(`/proc/${(await reload(queue, job)).progress}`),
        );
        await queue.add("next", {}, { attempts: 3, delay: useWorkerThreads ? 500 : 0 });
        await eventually(() => outcomes.slice(1).includes("finished"));
      });
    }
  }

  test("runs its exit handlers when the worker closes", async (t) => {
    const { queue, queueName, work } = setup(t);
    const path = join(tmpdir(), queueName);
    t.after(() => rmSync(path, { force: true }));
    await queue.add("clean-up", path);
    const worker = work(PROCESSOR);
    await once(worker, "completed");
    await worker.close();
    assert.equal(readFileSync(path, "utf8"), "done");
  });
});

test("no callback or listener sees the context of a request that reconnects", async (t) => {
  const { queue, work, listen, proxy } = await setupBehindProxy(t);
  const request = new AsyncLocalStorage<string>();
  const seen = new Set<string>();
  const note = (place: string) => () => seen.add(`${place} in ${request.getStore()}`) && 0;
  const processor: Bull.Processor = async (job) => {
    note("processor")();
    await job.updateProgress(1);
    if (!job.attemptsMade) throw new Error("once");
  };
  const options = { settings: { backoffStrategy: note("backoff") }, drainDelay: 0.2 };
  const worker = request.run("startup", () => work(processor, options)).on("error", ignore);
  const events = (await request.run("startup", listen)).on("error", ignore);
  const places = ["processor", "backoff"];
  for (const [owner, emitter, names] of [
    ["worker", worker, ["active", "progress", "failed", "completed", "drained"]],
    ["events", events, ["added", "waiting", "active", "progress", "completed", "drained"]],
  ] as const) {
    for (const name of names) record(emitter, name, note(`${owner} ${name}`));
    places.push(...names.map((name) => `${owner} ${name}`));
  }
  const completed = record(worker, "completed");
  await Promise.all([worker.waitUntilReady(), events.waitUntilReady()]);

  // The request opens the new connection, and the streams then wait for it.
  proxy.handshakeMs = 300;
  for (const round of [1, 2, 3]) {
    await sleep(100);
    proxy.reset();
    await sleep(10 * round);
    await request.run("request", async () => {
      await queue.getJobCounts();
      await queue.add("job", {}, { attempts: 2, backoff: { type: "custom" } });
      worker.concurrency = round;
      assert.equal(request.getStore(), "request");
    });
    await eventually(() => completed.length, round);
  }
  await eventually(() => [...seen].sort(), places.map((place) => `${place} in startup`).sort());
});

test("a worker runs and closes under fake timers", async (t) => {
  const { queue, work } = setup(t);
  const limit = AbortSignal.timeout(30_000);
  // These are the functions that Vitest replaces by default.
  const toFake =
    "setTimeout clearTimeout setImmediate clearImmediate setInterval clearInterval Date performance".split(
      " ",
    );
  const clock = require("@sinonjs/fake-timers").install({
    now: Date.now(),
    toFake,
    shouldClearNativeTimers: true,
  });
  try {
    await queue.add("job", {});
    const worker = work((job) => job.updateProgress(1).then(() => job.log("line")));
    assert.equal((await once(worker, "completed", { signal: limit }))[1], 1);
    await worker.close();
  } finally {
    clock.uninstall();
  }
});

test("a burst of 3,000 concurrent calls succeeds", async (t) => {
  const { queue } = setup(t);
  const calls = [
    (id: string) => queue.upsertJobScheduler(id, { every: HOUR, startDate: Date.now() + HOUR }),
    (id: string) => queue.add("job", {}, { jobId: id }),
    (id: string) => queue.getJob(id),
  ];
  await Promise.all(
    calls.flatMap((call) => Array.from({ length: 1000 }, (_, index) => call(`id-${index}`))),
  );
  assert.deepEqual(
    [await queue.getJobSchedulersCount(), await queue.getWaitingCount()],
    [1000, 1000],
  );
});

test("a result can be as large as a payload", async (t) => {
  const { queue, work, listen } = setup(t);
  work(async (job) => job.data);
  const job = await queue.add("page", "x".repeat(1_000_000));
  assert.equal((await job.waitUntilFinished(await listen())).length, 1_000_000);
});

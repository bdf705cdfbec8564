import assert from "node:assert/strict";
import { once } from "node:events";
import { describe, type TestContext, test } from "node:test";
import { setTimeout as sleep } from "node:timers/promises";
import { startHttp2Proxy } from "./http2-proxy";
import { numberedJobs, setup, until } from "./support";

const NEVER = new Promise<undefined>(() => {});
const count = (calls: string[], method: string) => calls.filter((call) => call === method).length;

/** Collects the process's warnings. */
function recordWarnings(t: TestContext): string[] {
  const warnings: string[] = [];
  const listener = ({ message }: Error) => warnings.push(message);
  process.on("warning", listener);
  t.after(() => void process.off("warning", listener));
  return warnings;
}

// These tests mostly wait, so they run together.
describe("behind an HTTP/2 proxy", { concurrency: true }, () => {
  test("an add leaves a silent stream", async (t) => {
    const proxy = await startHttp2Proxy(t);
    proxy.intercept = (method) =>
      method === "AddJobStream" && count(proxy.calls, method) === 1 ? NEVER : undefined;
    const { queue } = setup(t, { connection: proxy.url });
    await queue.add("job", null);
    assert.equal(await queue.getWaitingCount(), 1);
  });

  test("an add is not resent to a broker that is slow for every call", async (t) => {
    const proxy = await startHttp2Proxy(t);
    const recovered = until(() => count(proxy.calls, "GetServerInfo") === 2).then(() =>
      sleep(2000, undefined),
    );
    // The first call is the version check.
    proxy.intercept = () => (proxy.calls.length > 1 ? recovered : undefined);
    await setup(t, { connection: proxy.url }).queue.add("job", null);
    assert.deepEqual(proxy.calls, ["GetServerInfo", "AddJobStream", "GetServerInfo"]);
  });

  test("a worker leaves a silent opening", async (t) => {
    const proxy = await startHttp2Proxy(t);
    proxy.intercept = (method) =>
      method === "Work" && count(proxy.calls, method) === 1 ? NEVER : undefined;
    const worker = setup(t).work(() => {}, { connection: proxy.url });
    const [error] = await once(worker, "disconnected");
    assert.match(error.message, /not on this stream/);
    await worker.waitUntilReady();
  });

  test("results that exceed a stream's limit together are all stored", async (t) => {
    const proxy = await startHttp2Proxy(t);
    proxy.maxStreamBytes = 500_000;
    const { queue, work } = setup(t);
    await queue.addBulk(numberedJobs(8));
    let starts = 0;
    work(
      async () => {
        starts++;
        await until(() => starts >= 8);
        return "x".repeat(200_000);
      },
      { connection: proxy.url, concurrency: 8 },
    );
    await until(async () => (await queue.getCompletedCount()) === 8);
    assert.equal(starts, 8);
  });

  test("a worker whose result never fits names the setting", async (t) => {
    const warnings = recordWarnings(t);
    const proxy = await startHttp2Proxy(t);
    proxy.maxStreamBytes = 100_000;
    const { queue, work } = setup(t);
    await queue.add("job", null);
    work(() => "x".repeat(200_000), { connection: { url: proxy.url, timeout: 1000 } });
    await until(() =>
      warnings.some((warning) => /stored no result.*client_max_body_size 0/.test(warning)),
    );
  });

  test("HTTP 404 is temporary once a broker has responded, and is logged as a later cause", async (t) => {
    const warnings = recordWarnings(t);
    const proxy = await startHttp2Proxy(t);
    const { queue, work } = setup(t, { connection: proxy.url });
    await queue.waitUntilReady();
    await work(() => "done", { connection: proxy.url }).waitUntilReady();
    proxy.intercept = () => 404;
    proxy.resetStreams();
    const adding = queue.add("job", null);
    await until(() => count(proxy.calls, "AddJobStream") > 1 && count(proxy.calls, "Work") > 3);
    proxy.intercept = () => undefined;
    assert.equal(await (await adding).waitUntilFinished(), "done");
    assert.equal(warnings.filter((warning) => warning.includes("HTTP 404")).length, 1);
  });

  test("a response timeout is not an outage for a wait", async (t) => {
    const proxy = await startHttp2Proxy(t);
    const { queue, work } = setup(t, {
      connection: { url: proxy.url, timeout: 10_000, failFast: true },
    });
    const job = await queue.add("job", null);
    proxy.intercept = (method) => (count(proxy.calls, method) === 1 ? sleep(2100, 504) : undefined);
    work(() => "done");
    assert.equal(await job.waitUntilFinished(), "done");
  });
});

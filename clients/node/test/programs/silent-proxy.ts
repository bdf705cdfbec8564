// This takes longer than a call's default timeout.
import assert from "node:assert/strict";
import { test } from "node:test";
import { startHttp2Proxy } from "../http2-proxy";
import { setup, until } from "../support";

test("a job's call waits while a proxy responds to pings but forwards nothing", async (t) => {
  const proxy = await startHttp2Proxy(t);
  const direct = setup(t);
  const { queue: other } = setup(t, { connection: proxy.url });
  const outcomes: string[] = [];
  const processor = async () => {
    proxy.silenceStreams();
    proxy.intercept = () => new Promise(() => {});
    outcomes.push(await other.getWaitingCount().then(String, String));
  };
  const worker = direct.work(processor, { connection: proxy.url, lockDuration: 3_600_000 });
  worker.on("disconnected", () => (proxy.intercept = () => undefined));
  await direct.queue.add("job", 1);
  await until(() => outcomes.length);
  assert.deepEqual(outcomes, ["0"]);
  await worker.close();
});

// What a caller's context, stack and types show of the client.
import assert from "node:assert/strict";
import { AsyncLocalStorage } from "node:async_hooks";
import { test } from "node:test";
import { AnvilError } from "@anvilmq/client";
import { numberedJobs, setup, until } from "./support";

test("a job does not see the context that an earlier job in its slot entered", async (t) => {
  const { queue, work } = setup(t);
  await queue.addBulk(numberedJobs(200));
  const tenant = new AsyncLocalStorage<number>();
  const seen: unknown[] = [];
  work(
    ({ data }) => {
      seen.push(tenant.getStore());
      tenant.enterWith(data);
    },
    { concurrency: 4 },
  );
  await until(() => seen.length === 200);
  assert.deepEqual(new Set(seen), new Set([undefined]));
});

test("a worker runs its jobs in the context that started it, whoever connected it", async (t) => {
  const { queue, work } = setup(t);
  const owner = new AsyncLocalStorage<string>();
  const worker = work(() => owner.getStore(), { autorun: false });
  await owner.run("health check", () => worker.waitUntilReady());
  void owner.run("startup", () => worker.run());
  assert.equal(await (await queue.add("job", null)).waitUntilFinished(), "startup");
});

test("an error's stack names the function that made the call", async (t) => {
  const { queue, queueName, flows } = setup(t);
  const job = await queue.add("job", null);
  const large = { name: "job", data: "x".repeat(1 << 20) };
  async function checkout(call: () => Promise<unknown>) {
    await call();
  }
  for (const call of [
    () => queue.add(large.name, large.data),
    () => queue.addBulk([large]),
    () => flows.add({ ...large, queueName }),
    () => queue.upsertJobScheduler(queueName, { pattern: "61 * * * *" }),
    () => job.retry(),
    () => job.waitUntilFinished({ timeout: 1 }),
  ]) {
    await assert.rejects(checkout(call), { name: "AnvilError", stack: /checkout/ }, String(call));
  }
});

test("types describe reasons and saved values", async (t) => {
  // @ts-expect-error The reason is misspelled.
  assert.ok(new AnvilError({ reason: "QUEUE_FULL" }).reason !== "QUEUE_FUL");
  const { queue, work } = setup(t);
  work(async (job) => {
    const generic = <T>(value: T): Promise<T> => job.step("generic", () => value);
    const order = await job.step("order", async (id: number) => ({ id, times: [new Date(0)] }), 7);
    const untyped = await job.step("untyped", () => job.data);
    return [order.times[0]?.slice(0, 4), order.id + (await generic(1)), untyped.name];
  });
  assert.deepEqual(await (await queue.add("job", { name: "a" })).waitUntilFinished(), [
    "1970",
    8,
    "a",
  ]);
});

import assert from "node:assert/strict";
import { test } from "node:test";
import { type FlowJobOptions, UnrecoverableError } from "@anvilmq/client";
import { setup } from "./support";

test("each failure option has its effect on the parent", async (t) => {
  const { queueName, flows, work } = setup(t);
  work(async (job) => {
    if (job.name === "bad") throw new UnrecoverableError("broken");
    return job.name === "good"
      ? 1
      : [await job.getChildrenValues(), await job.getIgnoredChildrenFailures()];
  });
  async function addParent(opts: FlowJobOptions, delay = 0) {
    const children = [
      { queueName, name: "good", opts: { delay } },
      { queueName, name: "bad", key: "bad", opts },
    ];
    const tree = await flows.add({ queueName, name: "parent", children });
    await assert.rejects(async () => tree.children?.[1]?.job.waitUntilFinished(), /broken/);
    return tree.job;
  }
  assert.deepEqual(
    await (await addParent({ ignoreDependencyOnFailure: true })).waitUntilFinished(),
    [{ 0: 1 }, { bad: "broken" }],
  );
  const continued = await addParent({ continueParentOnFailure: true }, 600_000);
  assert.deepEqual(await continued.waitUntilFinished(), [{}, { bad: "broken" }]);
  assert.equal(await (await addParent({ failParentOnFailure: true })).getState(), "failed");
  assert.equal(
    await (await addParent({ ignoreDependencyOnFailure: false })).getState(),
    "waiting-children",
  );
});

test("addBulk is atomic, but concurrent adds fail independently", async (t) => {
  const { queue, queueName, flows } = setup(t);
  const good = { queueName, name: "good" };
  const bad = { ...good, children: [{ ...good, opts: { attempts: 5000 } }] };
  await assert.rejects(flows.addBulk([good, bad]), /attempts/);
  await Promise.all([flows.add(good), assert.rejects(flows.add(bad), /attempts/), flows.add(good)]);
  assert.equal((await queue.getJobs()).length, 2);
});

test("repeating a flow with an idempotency key returns the original", async (t) => {
  const { queue, queueName, flows } = setup(t);
  const flow = {
    queueName,
    name: "parent",
    opts: { idempotencyKey: "key" },
    children: [{ queueName, name: "child" }],
  };
  const [first, second] = await Promise.all([flows.add(flow), flows.add(flow)]);
  assert.deepEqual(
    [second.job.id, second.children?.[0]?.job.id],
    [first.job.id, first.children?.[0]?.job.id],
  );
  await assert.rejects(flows.addBulk([flow, { queueName, name: "new" }]), {
    reason: "IDEMPOTENCY_KEY_REUSED",
  });
  assert.equal((await queue.getJobs()).length, 2);
});

for (const [opts, state] of [
  [{}, "failed"],
  [{ ignoreDependencyOnFailure: true }, "completed"],
] as const) {
  test(`a parent is ${state} after the failure of a child with ${JSON.stringify(opts)}`, async (t) => {
    const { queueName, flows, work } = setup(t);
    work((job) => (job.name === "line" ? Promise.reject(new Error("no price")) : undefined));
    const children = [{ queueName, name: "line", opts: { ...opts, attempts: 1 } }];
    const { job } = await flows.add({ queueName, name: "invoice", children });
    await job.waitUntilFinished().catch(() => {});
    assert.equal(await job.getState(), state);
  });
}

test("a parent is retried without the child that failed it only by force", async (t) => {
  const { queueName, flows, work } = setup(t);
  work((job) =>
    job.name === "bad" ? Promise.reject(new UnrecoverableError("broken")) : "partial",
  );
  const children = [{ queueName, name: "bad" }];
  const { job } = await flows.add({ queueName, name: "parent", children });
  await assert.rejects(job.waitUntilFinished());
  await assert.rejects(job.retry(), /without the result of the child that failed it/);
  await job.retry("failed", { force: true });
  assert.equal(await job.waitUntilFinished(), "partial");
});

import assert from "node:assert/strict";
import { test } from "node:test";
import { chain, Graph, item, parallel, UnrecoverableError } from "@anvilmq/client";
import { setup } from "./support";

test("a graph passes results, loops, waits for approval and can be retried", async (t) => {
  const { queueName, flows, work } = setup(t);
  const ran: string[] = [];
  work(async (job) => {
    ran.push(job.name);
    if (job.name === "check" && !ran.includes("alert")) throw new UnrecoverableError("not yet");
    return job.data;
  });
  const graph = new Graph("sales");
  const list = graph.step("list", { queueName, data: { files: ["a", "$(item) $$(x)"] } });
  const convert = graph.step("convert", { queueName, forEach: list.result.at("files"), parallelism: 1, data: [item] });
  const check = graph.step("check", { queueName, data: convert.result });
  const approve = graph.signal("approve", { timeout: 60_000, when: check.result.at(0, 0).isIn("a") });
  const publish = graph.step("publish", { queueName, data: { by: approve.result, last: check.result.at(1) } });
  graph.step("alert", { queueName, dependsOn: [publish], runIf: "failed" });

  const run = await flows.addGraph(graph);
  await assert.rejects(run.waitUntilFinished(), /step 'check' failed.*not yet/);
  await run.retry();
  await run.approve("approve", "ops");
  assert.deepEqual(await run.waitUntilFinished(), { publish: { by: "ops", last: ["$(item) $$(x)"] } });
  assert.deepEqual(ran, ["list", "convert", "convert", "check", "alert", "check", "publish"]);
});

test("chain and parallel pass results along, however large", async (t) => {
  const { queueName, flows, work } = setup(t);
  work(async (job) => (job.name === "large" ? "x".repeat(200_000) : job.name === "double" ? 2 * job.data : job.data));
  const double = { queueName, name: "double" };
  const branches = parallel(double, chain(double, double), { ...double, data: 50 });
  const run = await flows.addGraph(chain({ ...double, data: 1 }, branches, { queueName, name: "echo" }));
  assert.deepEqual(await run.waitUntilFinished(), [4, 8, 100]);
  const large = await flows.addGraph<string[]>(parallel({ queueName, name: "large" }, { queueName, name: "large" }));
  assert.deepEqual(
    (await large.waitUntilFinished()).map((text) => text.length),
    [200_000, 200_000],
  );
});

test("a graph with a key is added once, and can be cancelled", async (t) => {
  const { queueName, flows } = setup(t);
  const graph = new Graph("once", { idempotencyKey: "k" });
  graph.step("only", { queueName });
  const run = await flows.addGraph(graph);
  assert.equal((await flows.addGraph(graph)).id, run.id);
  await run.cancel("not needed");
  await assert.rejects(run.waitUntilFinished(), /not needed/);
});

test("mistakes name the step and the field", async (t) => {
  const { queue, queueName, flows } = setup(t);
  const graph = new Graph();
  const first = graph.step("first", { queueName, dependsOn: ["second"] });
  assert.throws(() => `s3://${first.result}`, /has no value until the flow runs/);
  await assert.rejects(queue.add("plain", first.result), /has no value until the flow runs/);
  assert.throws(() => graph.step("second", { queueName, data: first }), /second\.data.*Pass step\.result/);
  assert.throws(() => graph.step("second", { queueName, runIf: "always" as never }), /second\.runIf/);
  assert.throws(() => graph.step("first", { queueName }), /already has a step named first/);
  graph.step("second", { queueName, data: first.result });
  await assert.rejects(flows.addGraph(graph), /cycle \(first -> second -> first\)/);
});

import assert from "node:assert/strict";
import { createRequire } from "node:module";
import { test } from "node:test";
import {
  type Condition,
  chain,
  flowOutcome,
  Graph,
  item,
  parallel,
  param,
  type Reference,
  templateRun,
  UnrecoverableError,
} from "@anvilmq/client";
import { rpc, setup, until } from "./support";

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
  const convert = graph.step("convert", {
    queueName,
    forEach: list.result.at("files"),
    parallelism: 1,
    data: [item],
  });
  const check = graph.step("check", { queueName, data: convert.result });
  const approve = graph.signal("approve", {
    timeout: 60_000,
    when: check.result.at(0, 0).isIn("a"),
  });
  const publish = graph.step("publish", {
    queueName,
    data: { by: approve.result, last: check.result.at(1) },
  });
  graph.step("alert", { queueName, dependsOn: [publish], runIf: "failed" });

  const run = await flows.addGraph(graph);
  await assert.rejects(run.waitUntilFinished(), /step 'check' failed.*not yet/);
  await run.retry();
  await run.approve("approve", "ops");
  assert.deepEqual(await run.waitUntilFinished(), {
    publish: { by: "ops", last: ["$(item) $$(x)"] },
  });
  assert.deepEqual(ran, ["list", "convert", "convert", "check", "alert", "check", "publish"]);
});

test("chain and parallel pass results along, however large", async (t) => {
  const { queueName, flows, work } = setup(t);
  work(async (job) =>
    job.name === "large" ? "x".repeat(200_000) : job.name === "double" ? 2 * job.data : job.data,
  );
  const double = { queueName, name: "double" };
  const branches = parallel(double, chain(double, double), { ...double, data: 50 });
  const run = await flows.addGraph(
    chain({ ...double, data: 1 }, branches, { queueName, name: "echo" }),
  );
  assert.deepEqual(await run.waitUntilFinished(), [4, 8, 100]);
  const large = await flows.addGraph<string[]>(
    parallel({ queueName, name: "large" }, { queueName, name: "large" }),
  );
  assert.deepEqual(
    (await large.waitUntilFinished()).map((text) => text.length),
    [200_000, 200_000],
  );
});

test("a result that was lost fails its reader with the cause", async (t) => {
  const { queueName, queue, flows } = setup(t);
  const graph = new Graph("lost");
  graph.step("pod", { queueName });
  const run = await flows.addGraph(graph);
  const claim = { worker: { workerId: "runner" }, queues: [queueName], maxJobs: 1 };
  const { deliveries } = await rpc<{ deliveries: object[] }>(queue, "ClaimJobs", claim);
  const lost = {
    result: Buffer.from("its pod was deleted"),
    resultContentType: "text/vnd.anvilmq.unavailable",
  };
  await rpc(queue, "SettleJobs", { settlements: [{ ...deliveries[0], outcome: 1, ...lost }] });
  await assert.rejects(
    run.waitUntilFinished(),
    /the result is not available, because its pod was deleted/,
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
  assert.throws(
    () => graph.step("second", { queueName, data: first }),
    /second\.data.*Pass step\.result/,
  );
  assert.throws(
    () => graph.step("second", { queueName, runIf: "always" as never }),
    /second\.runIf/,
  );
  assert.throws(() => graph.step("first", { queueName }), /already has a step named first/);
  graph.step("second", { queueName, data: first.result });
  await assert.rejects(flows.addGraph(graph), /cycle \(first -> second -> first\)/);
});

test("an approver lists, inspects and decides approvals", async (t) => {
  const { queueName, flows, work } = setup(t);
  work(async (job) => job.data);
  const graph = new Graph("release", { labels: { team: "web" } });
  const plan = graph.step("plan", { queueName, data: { changes: 3 } });
  const approve = graph.signal("approve", { dependsOn: [plan] });
  graph.step("deploy", { queueName, data: { version: "1.2", note: approve.result } });
  const [first, second, third] = [
    await flows.addGraph(graph),
    await flows.addGraph(graph),
    await flows.addGraph(graph),
  ];
  await until(async () => (await flows.getApprovals({ queueName })).length === 3);
  const [newest, middle] = await flows.getApprovals({ queueName, limit: 2 });
  const [oldest, ...others] = await flows.getApprovals({ flowId: first.id });
  assert.ok(newest && middle && oldest && !others.length);
  assert.deepEqual(
    [
      newest.flowId,
      oldest.step,
      { ...oldest.flowLabels },
      oldest.inputs,
      oldest.nextSteps.deploy.version,
    ],
    [third.id, "approve", { team: "web" }, { plan: { changes: 3 } }, "1.2"],
  );

  const decision = await oldest.approve("go");
  assert.ok(decision.approved && decision.decidedAt >= oldest.startedAt);
  assert.deepEqual(await first.waitUntilFinished(), { deploy: { version: "1.2", note: "go" } });
  await assert.rejects(oldest.reject(), { reason: "JOB_STATE", message: /already approved/ });
  assert.equal((await middle.reject()).approved, false);
  await assert.rejects(second.waitUntilFinished(), /step 'approve' was rejected/);
  await (await flows.getGraph(third.id)).reject("approve", "too risky");
  await assert.rejects(third.waitUntilFinished(), /too risky/);
  await assert.rejects(flows.getGraph(oldest.id), /is a job, not a flow/);
});

test("a graph is stored, started and scheduled, and its text stays literal", async (t) => {
  const { queue, queueName, flows, work } = setup(t);
  const seen: unknown[] = [];
  work(
    async (job) => seen.push(job.data[0]) && [...job.data, job.groupId, job.opts.headers?.price],
  );
  const graph = new Graph("report", { labels: { price: "$(5)" } });
  const opts = { groupId: "$(g)", headers: { price: "$(5)" } };
  graph.step("echo", { queueName, data: [param("day"), param("parts"), "$(x)"], opts });
  const options = { params: { day: String, parts: 2.5 } };
  assert.equal(await flows.storeTemplate(queueName, graph, options), true);
  assert.equal(await flows.storeTemplate(queueName, graph, options), false);
  assert.equal(
    await flows.storeTemplate(queueName, graph, { ...options, updatePolicy: "allRuns" }),
    true,
  );
  const concurrency = { limit: 2, key: param("day"), timeout: 60_000 };
  assert.equal(
    await flows.storeTemplate(queueName, graph, {
      ...options,
      updatePolicy: "newRuns",
      concurrency,
    }),
    true,
  );
  await assert.rejects(
    flows.storeTemplate(queueName, graph, { concurrency: { limit: 0 } }),
    /concurrency\.limit/,
  );
  await assert.rejects(
    flows.storeTemplate(queueName, graph, { params: { day: Date } }),
    /options\.params\.day/,
  );

  const run = await flows.runTemplate(queueName, { day: "$(mon)" }, { runKey: "k" });
  assert.deepEqual(await run.waitUntilFinished(), {
    echo: ["$(mon)", 2.5, "$(x)", "$(g)", "$(5)"],
  });
  assert.equal((await flows.runTemplate(queueName, { day: "$(mon)" }, { runKey: "k" })).id, run.id);
  await assert.rejects(flows.runTemplate(queueName), { reason: "PARAMETER_INVALID" });

  const scheduled = { template: queueName, params: { day: templateRun.date } };
  const scheduler = await flows.upsertTemplateScheduler(
    queueName,
    { every: 1000, limit: 1 },
    scheduled,
  );
  await until(() => seen.length === 2);
  assert.deepEqual(
    [scheduler.name, seen[1]],
    [queueName, new Date(scheduler.next ?? 0).toISOString().slice(0, 10)],
  );
  assert.deepEqual(
    [
      await flows.removeTemplateScheduler(queueName),
      await flows.removeTemplateScheduler(queueName),
    ],
    [true, false],
  );
  await queue.upsertJobScheduler(queueName, { pattern: "0 3 1 1 *" });
  await assert.rejects(flows.upsertTemplateScheduler(queueName, { every: 1000 }, scheduled), {
    reason: "NAME_CONFLICT",
  });
  assert.equal(await flows.removeTemplateScheduler(queueName), false);
});

test("clean-up reads the outcome after a deadline, and a forced cancellation skips it", async (t) => {
  const { queueName, flows, work } = setup(t);
  const reports: unknown[] = [];
  work(async (job) => reports.push(job.data));
  const build = (timeout: number) => {
    const graph = new Graph("stuck", { timeout, finallyTimeout: 60_000 });
    const approve = graph.signal("approve");
    graph.step("report", {
      queueName,
      finally: true,
      data: [flowOutcome.state, approve.state, approve.result.orNull()],
    });
    return flows.addGraph(graph);
  };
  const forced = await build(3_600_000);
  await forced.cancel("now", { force: true });
  await assert.rejects(forced.waitUntilFinished(), { reason: "JOB_CANCELLED" });
  await assert.rejects((await build(50)).waitUntilFinished(), { reason: "JOB_FAILED" });
  assert.deepEqual(reports, [["failed", "cancelled", null]]);
});

test("a loop over a template tolerates a rejected item, and a processor can call a graph or a template", async (t) => {
  const { queueName, flows, work } = setup(t);
  const called = new Graph("called");
  called.step("echo", { queueName, data: "inner" });
  work(async (job) => {
    if (job.name !== "caller") return job.data;
    return [
      await job.call("graph", called),
      await job.call("template", { template: `${queueName}-plain` }),
    ];
  });
  const region = new Graph("region");
  region.step("deploy", { queueName, data: param("name"), dependsOn: [region.signal("approve")] });
  await flows.storeTemplate(queueName, region, { params: { name: String } });
  await flows.storeTemplate(`${queueName}-plain`, called);

  const graph = new Graph("rollout");
  const forEach = [{ name: "eu" }, { name: "us" }];
  const each = graph.template("each", {
    template: queueName,
    forEach,
    params: { name: item.at("name") },
    maxFailures: 1,
  });
  const data = [
    each.result,
    each.items.at(1, "state"),
    each.error,
    each.result.at("missing").orNull(),
  ];
  graph.step("summary", { queueName, data });
  graph.step("caller", { queueName });
  const run = await flows.addGraph(graph);
  await until(async () => (await flows.getApprovals({ flowId: run.id })).length === 2);
  const approvals = await flows.getApprovals({ flowId: run.id });
  assert.deepEqual(approvals.map(({ step, nextSteps }) => [step, nextSteps.deploy]).sort(), [
    ["each.0.approve", "eu"],
    ["each.1.approve", "us"],
  ]);
  await run.approve("each.0.approve");
  await run.reject("each.1.approve");
  assert.deepEqual(await run.waitUntilFinished(), {
    summary: [[{ deploy: "eu" }], "failed", null, null],
    caller: [{ echo: "inner" }, { echo: "inner" }],
  });

  const onlyTemplates = new Graph();
  onlyTemplates.template("plain", { template: `${queueName}-plain` });
  assert.deepEqual(await (await flows.addGraph(onlyTemplates)).waitUntilFinished(), {
    plain: { echo: "inner" },
  });
  assert.throws(() => each.state.orNull(), /always has a value/);
});

test("a graph compares numbers, combines conditions and chooses its result", async (t) => {
  const { queueName, flows, work } = setup(t);
  work(async (job) => job.data);
  const graph = new Graph();
  const count = graph.step("count", {
    queueName,
    data: { rows: 5, limit: 0, kind: "daily" },
  }).result;
  const [rows, kind] = [count.at("rows"), count.at("kind")];
  const conditions = [
    rows.greaterThan(4.5),
    rows.greaterThan(5),
    rows.lessThan(0),
    rows.lessThan(6),
    rows.greaterThan(count.at("limit")),
    { all: [rows.greaterThan(0), kind.isIn("daily")] },
    // The second condition would fail the step if it were checked.
    { all: [kind.notIn("daily"), kind.lessThan(1)] },
    { any: [kind.isIn("daily"), kind.lessThan(1)] },
    { any: [rows.lessThan(0), kind.isIn("weekly")] },
  ];
  graph.setResult(
    conditions.map((when, index) => graph.step(`step-${index}`, { queueName, when }).state),
  );
  assert.deepEqual(await (await flows.addGraph(graph)).waitUntilFinished(), [
    ...["completed", "skipped", "skipped", "completed"],
    ...["completed", "completed", "skipped", "completed", "skipped"],
  ]);

  graph.setResult(kind);
  await flows.storeTemplate(queueName, graph);
  assert.equal(await (await flows.runTemplate(queueName)).waitUntilFinished(), "daily");

  graph.setResult(count.at("missing"));
  await assert.rejects((await flows.addGraph(graph)).waitUntilFinished(), /has no field 'missing'/);
  assert.throws(() => rows.lessThan(Number.NaN), /limit: must be a number or a reference/);
  assert.throws(
    () => graph.step("empty", { queueName, when: { all: [] } }),
    /empty.when: must be a condition/,
  );
});

test("a failed step can be marked as done", async (t) => {
  const { queueName, flows, work } = setup(t);
  work(async (job) => {
    if (job.name === "load") throw new UnrecoverableError("no space");
    return job.data;
  });
  const graph = new Graph("repair");
  graph.step("report", { queueName, data: graph.step("load", { queueName }).result });

  const run = await flows.addGraph(graph);
  await assert.rejects(run.waitUntilFinished(), /no space/);
  await run.retry({ done: "load", result: { rows: 3 } });
  assert.deepEqual(await run.waitUntilFinished(), { report: { rows: 3 } });
});

test("a property of a reference or a step throws, instead of omitting an option", async () => {
  const graph = new Graph();
  // biome-ignore lint/suspicious/noExplicitAny: JavaScript programs have no type checker.
  const check: any = graph.step("check", { queueName: "q" });
  assert.throws(() => check.result.ok, /steps.check.result has no value .* Use .at\("ok"\)/);
  assert.throws(
    () => check.result.at("files")[0],
    /steps.check.result.files has no value .* Use .at\(0\)/,
  );
  assert.throws(() => check.ok, /step check has no property ok/);
  assert.throws(
    () => graph.step("deploy", { queueName: "q", when: check.result }),
    /deploy.when: must be a condition/,
  );
  assert.equal(await Promise.resolve(item), item);
  assert.throws(() => check.result.path, /Use .at\("path"\)/);
});

test("a tool that inspects the package's exports, such as an automatic mock, can probe a reference", () => {
  for (const name of ["__esModule", "_isMockFunction", "prototype"])
    assert.equal(Reflect.get(item, name), undefined);
});

test("any joins branches if their results are optional", async (t) => {
  const { queueName, flows, work } = setup(t);
  work((job) => job.name);
  const graph = new Graph();
  const taken = graph.step("taken", { queueName });
  const skipped = graph.step("skipped", { queueName, when: taken.result.isIn("other") });
  const any = [taken.result.orNull().isIn("taken"), skipped.result.orNull().isIn("skipped")];
  graph.step("join", { queueName, when: { any } });
  assert.deepEqual(await (await flows.addGraph(graph)).waitUntilFinished(), { join: "join" });
});

test("a template runs for a chosen time and time zone", async (t) => {
  const { queueName, flows, work } = setup(t);
  work(async (job) => job.data);
  const graph = new Graph("daily");
  graph.step("echo", { queueName, data: [templateRun.time, templateRun.date] });
  await flows.storeTemplate(queueName, graph);
  const run = await flows.runTemplate(
    queueName,
    {},
    { at: new Date("2019-12-24T23:30:00Z"), timeZone: "Asia/Tokyo" },
  );
  assert.deepEqual(await run.waitUntilFinished(), {
    echo: ["2019-12-24T23:30:00.000Z", "2019-12-25"],
  });
  await assert.rejects(flows.runTemplate(queueName, {}, { at: new Date("soon") }), /options\.at/);
});

test("a retry can be planned, and can mark several steps as done", async (t) => {
  const { queueName, flows, work } = setup(t);
  work(async (job) => {
    if (job.data !== "ada") throw new UnrecoverableError("declined");
  });
  const graph = new Graph("payroll");
  graph.step("pay", { queueName, forEach: ["ada", "bob", "cy"], data: item });

  const run = await flows.addGraph(graph);
  await assert.rejects(run.waitUntilFinished(), /declined/);
  const planned = await run.planRetry({ done: "pay.1" });
  assert.deepEqual(
    planned.map(({ path, hasCompleted }) => [path, hasCompleted]),
    [["pay.2", false]],
  );
  await assert.rejects(run.retry({ done: ["pay.1", ""] }), /options\.done\[1\]/);
  await assert.rejects(run.retry({ results: { "pay.1": 5 }, result: 1 }), /done_results_json/);
  await run.retry({ results: { "pay.1": 5, "pay.2": 6 } });
  await assert.rejects(
    run.retry({ results: { "pay.1": 5, "pay.2": 7 } }),
    /'pay\.2'.*another result/,
  );
  await run.retry({ done: ["pay.1", "pay.2"] });
  assert.deepEqual(await run.planRetry(), []);
});

test("a limited run passes its slot on once a processor that timed out has stopped", async (t) => {
  const { queueName, flows, work } = setup(t);
  const events: string[] = [];
  work(
    async (_job, _token, signal) => {
      events.push("start");
      if (events.length === 1)
        await new Promise((resolve) => signal.addEventListener("abort", resolve));
      events.push("end");
    },
    { concurrency: 2 },
  );
  const graph = new Graph("migrate");
  graph.step("migrate", { queueName, opts: { timeout: 1000, attempts: 1 } });
  await flows.storeTemplate(queueName, graph, { concurrency: { limit: 1 } });

  await flows.runTemplate(queueName);
  await flows.runTemplate(queueName);
  await until(() => events.length >= 2);
  const stoppedAt = Date.now();
  await until(() => events.length === 4);
  assert.ok(
    Date.now() - stoppedAt < 29_000,
    "the broker waited as if the worker had sent no report",
  );
  assert.deepEqual(events, ["start", "end", "start", "end"]);
});

test("a truncated plan is rejected instead of passing for a complete one", async () => {
  const { planRetry } = createRequire(require.resolve("@anvilmq/client"))("./graphs/retries");
  const connection = {
    require: async () => {},
    call: async () => ({ steps: [{ path: "pay" }], truncated: true }),
  };
  await assert.rejects(planRetry(connection, {}), {
    reason: "OUT_OF_RANGE",
    message: /more than 1 jobs/,
  });
});

test("a graph with a condition that && or || has dropped is refused", async (t) => {
  const { queueName, flows } = setup(t);
  const combinations: ((tests: Reference, scan: Reference) => Condition)[] = [
    (tests, scan) => tests.isIn(true) && scan.isIn(true),
    (tests, scan) => tests.orNull().at("count").greaterThan(0) && scan.isIn(true),
    (_, scan) => param("stage").isIn("production") && scan.isIn(true),
    (tests, scan) => [tests.isIn(true), scan.isIn(true)].reduce((first, second) => first || second),
  ];
  for (const combine of combinations) {
    const graph = new Graph("release");
    const tests = graph.step("tests", { queueName });
    const scan = graph.step("scan", { queueName });
    graph.step("deploy", { queueName, when: combine(tests.result, scan.result) });
    await assert.rejects(flows.addGraph(graph), /no step uses a condition on .* \{ all: /);
    await assert.rejects(flows.storeTemplate(queueName, graph), /no step uses a condition/);
  }
});

test("a shared condition need not be used by every graph", async (t) => {
  const { queueName, flows } = setup(t);
  const conditions = ["staging", "production"].map((stage) => param("stage").isIn(stage));
  for (const when of conditions) {
    const graph = new Graph("release");
    graph.step("deploy", { queueName, when });
    await assert.doesNotReject(
      flows.storeTemplate(queueName, graph, { params: { stage: "test" } }),
    );
  }
});

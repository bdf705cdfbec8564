// A value arrives as it was sent, apart from the documented conversions. Otherwise an input is
// refused before any work runs, and a step's result holds its job without repeating the step.
import assert from "node:assert/strict";
import { type TestContext, test } from "node:test";
import { inspect } from "node:util";
import type { Job } from "@anvilmq/client";
import { heldReason, range, rpc, setup, until } from "./support";

const VALUES = Number(process.env.ANVILMQ_TEST_TYPES ?? 60);

/** A value, and what must arrive for it. `isLost` means that JSON cannot carry it. */
interface Sample {
  sent: unknown;
  expected?: unknown;
  isLost?: boolean;
}

class Invoice {
  constructor(readonly total: unknown) {}
}

const SCALARS = [null, true, 0, -7.5, 2 ** 53 - 1, "", "null {}", 'é"\t:', "\ud800"];
const LOSSES = [
  () => new Map([["ada", 50]]),
  () => new Set([1]),
  () => Number.NaN,
  () => Number.NEGATIVE_INFINITY,
  () => 1n,
  () => new Date(Number.NaN),
  () => /paid/,
  () => new ArrayBuffer(1),
  () => new URLSearchParams("page=2"),
  () => [1].values(),
  () => ({ pending: Promise.resolve(1) }),
];

function generate(seed: number): Sample {
  let state = seed + 1;
  const below = (limit: number) => {
    state = (Math.imul(state, 1_664_525) + 1_013_904_223) >>> 0;
    return Math.floor((Math.imul(state ^ (state >>> 15), 2_246_822_519) >>> 0) / (2 ** 32 / limit));
  };
  const pick = <T>(options: T[]) => options[below(options.length)] as T;
  const leaf = (): Sample => {
    if (below(4) === 0) return { sent: pick<() => unknown>(LOSSES)(), isLost: true };
    if (below(5) === 0) return { sent: new Date(0), expected: "1970-01-01T00:00:00.000Z" };
    const scalar = pick(SCALARS);
    return { sent: scalar, expected: scalar };
  };
  const nested = (depth: number): Sample => {
    if (depth === 0) return leaf();
    const [first, second] = [nested(below(depth)), nested(below(depth))];
    const both = first.isLost || second.isLost;
    const { sent, expected, isLost } = first;
    return pick<Sample>([
      { sent: [sent, second.sent], expected: [expected, second.expected], isLost: both },
      {
        sent: { a: sent, b: second.sent },
        expected: { a: expected, b: second.expected },
        isLost: both,
      },
      { sent: [sent, undefined, {}], expected: [expected, null, {}], isLost },
      { sent: new Invoice(sent), expected: { total: expected }, isLost },
      { sent: { toJSON: () => [sent] }, expected: [expected], isLost },
    ]);
  };
  return nested(below(4));
}

async function checkRoutes(t: TestContext, { sent, expected, isLost }: Sample): Promise<void> {
  const { queue, queueName, work } = setup(t);
  const received: unknown[] = [];
  let stepRuns = 0;
  const produce = () => {
    stepRuns++;
    return sent;
  };
  const processors: Record<string, (job: Job) => Promise<unknown>> = {
    echo: async (job) => received.push(job.data) && job.data,
    step: async (job) => {
      received.push(await job.step("produce", produce));
      await job.sleep("replay", 1);
    },
    call: (job) => job.call("echo", { name: "echo", queueName, data: sent }),
    listen: async (job) => [
      await job.waitForSignal("signal"),
      await job.receive("read", "message"),
    ],
  };
  work((job) => processors[job.name]?.(job) as Promise<unknown>);
  const listener = await queue.add("listen", null);
  const stepper = await queue.add("step", null);
  const caller = await queue.add("call", null, { attempts: 1 });
  if (isLost) {
    await assert.rejects(queue.add("echo", sent), TypeError);
    await assert.rejects(listener.sendSignal("signal", sent), TypeError);
    await assert.rejects(listener.sendMessage("message", sent), TypeError);
    await assert.rejects(caller.waitUntilFinished(), /must be serializable as JSON/);
    await until(() => heldReason(queue, stepper.id));
    assert.deepEqual(received, []);
  } else {
    await listener.sendSignal("signal", sent);
    await listener.sendMessage("message", sent);
    assert.deepEqual(await listener.waitUntilFinished(), [expected, expected]);
    assert.deepEqual(await (await queue.add("echo", sent)).waitUntilFinished(), expected);
    assert.deepEqual(await caller.waitUntilFinished(), expected);
    await stepper.waitUntilFinished();
    assert.deepEqual(received, [expected, expected, expected, expected]);
  }
  assert.equal(stepRuns, 1);
}

test("a generated value arrives or stops the work", { concurrency: 4 }, async (t) => {
  const check = (seed: number) => {
    const sample = generate(seed);
    const name = `${seed}: ${inspect(sample.sent, { breakLength: Number.POSITIVE_INFINITY })}`;
    return t.test(name, (t) => checkRoutes(t, sample));
  };
  await Promise.all(range(VALUES).map(check));
});

const load = () => ({ refunds: new Map([["ada", 50]]) });

test("a held step does not repeat, and continuing its job uses the saved JSON", async (t) => {
  const { queue, work } = setup(t);
  let runs = 0;
  const step = t.mock.fn(load);
  work((job) => {
    runs++;
    return job.step("load", step);
  });
  const job = await queue.add("pay", null);
  await until(async () => runs > 1 && /"refunds" is a Map/.test(await heldReason(queue, job.id)));
  await rpc(queue, "PromoteJob", { jobId: job.id, continueHeld: true });
  assert.deepEqual(await job.waitUntilFinished(), { refunds: {} });
  assert.equal(step.mock.callCount(), 1);
});

test("a worker that is not strict gets the changed result, with a warning", async (t) => {
  const { queue, work } = setup(t);
  work((job) => job.step("load", load), { strict: false });
  const job = await queue.add("pay", null);
  assert.deepEqual(await job.waitUntilFinished(), { refunds: {} });
  assert.match((await queue.getJobLogs(job.id)).logs.join(), /"refunds" is a Map/);
});

test("a nested step gets the changed result, with a warning", async (t) => {
  const { queue, work } = setup(t);
  const step = t.mock.fn(load);
  work((job) => job.step("outer", () => job.step("inner", step)));
  const job = await queue.add("pay", null, { attempts: 3 });
  assert.deepEqual(await job.waitUntilFinished(), { refunds: {} });
  assert.match((await queue.getJobLogs(job.id)).logs.join(), /"refunds" is a Map/);
  assert.equal(step.mock.callCount(), 1);
});

function withoutPassword(fields: object): object {
  return {
    ...fields,
    password: "secret",
    toJSON(this: { password: string }) {
      const { password: _, ...rest } = this;
      return rest;
    },
  };
}

test("the result of toJSON may have a toJSON, which is not called", async (t) => {
  const expected = { name: "Ada", deletedAt: null };
  await checkRoutes(t, { sent: withoutPassword(expected), expected, isLost: false });
});

test("a loss inside the result of toJSON is found", async (t) => {
  const { queue } = setup(t);
  await assert.rejects(queue.add("pay", withoutPassword(load())), /"refunds" is a Map/);
  await assert.rejects(queue.add("pay", { toJSON: () => new Set([1]) }), /the value is a Set/);
});

test("a result that changes completes its job, with one warning", async (t) => {
  const { queue, work } = setup(t);
  const emitWarning = t.mock.method(process, "emitWarning", () => {});
  work(async () => load());
  for (const _ of range(2))
    assert.deepEqual(await (await queue.add("pay", null)).waitUntilFinished(), { refunds: {} });
  assert.equal(emitWarning.mock.callCount(), 1);
  assert.match(
    String(emitWarning.mock.calls[0]?.arguments[0]),
    /^payload_changed: in the result of pay, "refunds" is a Map/,
  );
});

test("an empty typed array is accepted, like any other", async (t) => {
  const { queue, work } = setup(t);
  work((job) => job.step("read", () => new Uint8Array()));
  const job = await queue.add("read", { start: new Uint8Array() });
  assert.deepEqual(await job.waitUntilFinished(), {});
});

// A random program must have the same effects on BullMQ and on the layer after each of its calls.
import assert from "node:assert/strict";
import { randomUUID } from "node:crypto";
import { readFileSync } from "node:fs";
import { describe, type TestContext, test } from "node:test";
import { setTimeout as sleep } from "node:timers/promises";
import { isDeepStrictEqual } from "node:util";
import { DIFFERENCES } from "./differences";
import { Execution, TooSlow } from "./execution";
import { type Call, generate, jobsOf } from "./program";
import { SCALE, sides } from "./support";

const TIMEOUT_MS = Number(process.env.DIFFERENTIAL_TIMEOUT_MS ?? 30_000);
const FIRST_SEED = Number(process.env.DIFFERENTIAL_SEED ?? 1);
const PROGRAMS = Number(process.env.DIFFERENTIAL_PROGRAMS ?? 6 * SCALE);

/** How far ahead a start date is if it is "soon". It grows on a machine that is too slow for it. */
let nextLeadMs = 200;

/** Events arrive later than the changes that they describe, so this reads both sides until they agree. */
async function agree(real: Execution, layer: Execution, applied: Call[]): Promise<void> {
  for (const deadline = Date.now() + TIMEOUT_MS; ; await sleep(25)) {
    // Reading a side that is still working would only slow it down.
    if (layer.runCount < real.runCount && Date.now() < deadline) continue;
    const observations = await Promise.all([real.observe(), layer.observe()]);
    for (const observed of observations) {
      for (const difference of DIFFERENCES) difference.normalize?.(observed, applied.flatMap(jobsOf));
    }
    const [expected, actual] = observations;
    if (isDeepStrictEqual(actual, expected)) return;
    if (Date.now() < deadline) continue;
    assert.fail(listDifferences(actual, expected, "observed").join("\n"));
  }
}

function listDifferences(actual: unknown, expected: unknown, path: string): string[] {
  if (isDeepStrictEqual(actual, expected)) return [];
  if (!isRecord(actual) || !isRecord(expected)) {
    return [`${path}\n  BullMQ: ${JSON.stringify(expected)}\n  layer:  ${JSON.stringify(actual)}`];
  }
  const keys = Object.keys({ ...actual, ...expected });
  return keys.flatMap((key) => listDifferences(actual[key], expected[key], `${path}.${key}`));
}

function isRecord(value: unknown): value is Record<string, unknown> {
  return value instanceof Object && !Array.isArray(value);
}

async function compare(t: TestContext, program: Call[]): Promise<void> {
  const leadMs = nextLeadMs;
  const queueName = randomUUID();
  const startedAt = Date.now();
  const executions = sides(t).map((side) => new Execution(side, queueName, startedAt, leadMs));
  const [real, layer] = executions as [Execution, Execution];
  const applied: Call[] = [];
  try {
    await Promise.all([real.ready, layer.ready]);
    for (const call of program) {
      const jobs = applied.flatMap(jobsOf);
      const skips = await Promise.all(DIFFERENCES.map((difference) => difference.skips?.(call, real, jobs)));
      if (skips.includes(true)) continue;
      applied.push(call);
      await Promise.all([real.apply(call), layer.apply(call)]);
      await real.settle();
      await agree(real, layer, applied);
    }
  } catch (error) {
    if (error instanceof TooSlow) {
      nextLeadMs = Math.max(nextLeadMs, Math.ceil(1.5 * leadMs));
      return compare(t, program);
    }
    const calls = applied.map((call) => JSON.stringify(call)).join("\n");
    assert.fail(`${(error as Error).message}\nafter these calls:\n${calls}`);
  } finally {
    await Promise.all(executions.map((execution) => execution.close()));
  }
}

describe("programs", { concurrency: 4 }, () => {
  for (let seed = FIRST_SEED; seed < FIRST_SEED + PROGRAMS; seed++) {
    test(`program ${seed}`, (t) => compare(t, generate(seed)));
  }
});

test("the manual's table states every difference that is tolerated", () => {
  const page = readFileSync(`${__dirname}/../../../../docs/reference/bullmq.md`, "utf8");
  const table = page
    .split("\n")
    .filter((line) => line.startsWith("|"))
    .join("\n");
  const statements = DIFFERENCES.map(({ statement }) => statement);
  assert.deepEqual(
    statements.filter((statement) => !table.includes(statement)),
    [],
  );
});

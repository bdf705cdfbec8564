// A random program must have the same effects on BullMQ and on the layer after each of its calls.
import assert from "node:assert/strict";
import { randomUUID } from "node:crypto";
import { readFileSync } from "node:fs";
import { describe, type TestContext, test } from "node:test";
import { setTimeout as sleep } from "node:timers/promises";
import { isDeepStrictEqual } from "node:util";
import { DIFFERENCES } from "./differences";
import { Execution, type Observation, TooSlow } from "./execution";
import { type Call, generate, jobsOf } from "./program";
import { seeds, sides } from "./support";

const TIMEOUT_MS = Number(process.env.DIFFERENTIAL_TIMEOUT_MS ?? 30_000);
const PROGRAMS = Number(process.env.DIFFERENTIAL_PROGRAMS ?? 3);

/** How far ahead a start date is if it is "soon". It grows on a machine that is too slow for it. */
let nextLeadMs = 200;

/**
 * Events arrive later than the changes that they describe, so this reads both sides until they
 * agree.
 */
async function agree(real: Execution, layer: Execution, applied: Call[]): Promise<void> {
  const jobs = applied.flatMap(jobsOf);
  function differences(expected: Observation, actual: Observation): string[] {
    for (const difference of DIFFERENCES) {
      difference.normalize?.(expected, jobs);
      difference.normalize?.(actual, jobs);
    }
    return listDifferences(actual, expected, "observed");
  }

  for (const deadline = Date.now() + TIMEOUT_MS; ; await sleep(25)) {
    const isLastTry = Date.now() > deadline;
    // Querying a side that is still working would only slow it down, so wait for its runs and
    // events first.
    if (!isLastTry && differences(real.recorded(), layer.recorded()).length) continue;
    const [expected, actual] = await Promise.all([real.observe(), layer.observe()]);
    const remaining = differences(expected, actual);
    if (!remaining.length) return;
    if (isLastTry) assert.fail(remaining.join("\n"));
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
      const skips = await Promise.all(
        DIFFERENCES.map((difference) => difference.skips?.(call, real, jobs, applied)),
      );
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
  for (const seed of seeds(PROGRAMS)) {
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

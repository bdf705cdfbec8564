// The outcome of a processor that throws something other than an Error.
import assert from "node:assert/strict";
import { randomUUID } from "node:crypto";
import { test } from "node:test";
import type * as Bull from "bullmq";
import processor, { THROWN } from "../bullmq/throwing-processor";
import { eventually } from "../peer";
import { compare, type Side, sides } from "./support";

const PROCESSORS = { function: processor, file: require.resolve("../bullmq/throwing-processor") };
const { "object without a message": _, "unreadable object": __, ...COMPARABLE } = THROWN;

/** Runs one job for each name, and returns its outcome and the error of its `failed` event. */
async function run(side: Side, queueName: string, work: Bull.Processor | string, names: string[]) {
  const queue = side.queue(queueName);
  const errors = new Map<string | undefined, Error & { code?: number }>();
  const worker = side.worker(queueName, work);
  worker.on("failed", (job, error) => errors.set(job?.name, error));
  const added = await queue.addBulk(
    names.map((name) => ({ name, data: {}, opts: { attempts: 2 } })),
  );
  await eventually(() => queue.getJobCountByTypes("completed", "failed"), names.length);
  await worker.close();

  const outcomes = [];
  for (const { id, name } of added) {
    const job = (await queue.getJob(id as string)) as Bull.Job;
    const error = errors.get(name);
    outcomes.push({
      name,
      state: await job.getState(),
      attemptsMade: job.attemptsMade,
      failedReason: job.failedReason,
      hasThrownStack: job.stacktrace?.[0] === "at the remote service",
      error: error && {
        name: error.name,
        message: error.message,
        code: error.code,
        cause: error.cause,
      },
    });
  }
  return outcomes;
}

for (const [kind, work] of Object.entries(PROCESSORS)) {
  test(`values that a processor ${kind} throws`, async (t) => {
    await compare(sides(t), (side, queueName) =>
      run(side, queueName, work, Object.keys(COMPARABLE)),
    );
  });

  test(`an object that a processor ${kind} throws is not stored, because it can hold credentials`, async (t) => {
    await compare(sides(t), async (side, queueName) => {
      const [outcome] = await run(side, queueName, work, ["object without a message"]);
      return outcome?.failedReason;
    });
  });
}

test("a thrown object whose message cannot be read still fails its attempt", async (t) => {
  const [, layer] = sides(t);
  const [outcome] = await run(layer, randomUUID(), processor, ["unreadable object"]);
  assert.equal(outcome?.failedReason, "[object Object]");
});

// ANVILMQ_URL names a broker of the previous release, and UNSUPPORTED_URL one of the release before.
import assert from "node:assert/strict";
import { dirname, join } from "node:path";
import { test } from "node:test";
import { FlowProducer, Queue, Worker } from "@anvilmq/client";
import { closeAfter, setup } from "../support";

const plain = { name: "job", data: null };

test("an unsupported broker is refused with the upgrade step", async (t) => {
  const options = { connection: process.env.UNSUPPORTED_URL as string };
  const queue = closeAfter(t, new Queue("mail", options));
  const flows = closeAfter(t, new FlowProducer(options));
  for (const call of [
    () => queue.add("job", null),
    () => queue.addBulk([plain]),
    () => flows.add({ ...plain, queueName: "mail" }),
    () => queue.upsertJobScheduler("often", { every: 1000 }),
    () => new Worker("mail", () => {}, { ...options, autorun: false }).run(),
  ]) {
    await assert.rejects(call, /0\.10\.0 is not supported.*then upgrade it/, String(call));
  }
});

test("the previous broker is refused only the new fields", async (t) => {
  // A field that the previous broker knows stands in for a new one.
  const { NEW_FIELDS } = require(
    join(dirname(require.resolve("@anvilmq/client")), "transport/versions.js"),
  );
  NEW_FIELDS["JobSpec.customId"] = "jobId";
  const { queue, queueName, flows } = setup(t);
  const named = { ...plain, opts: { jobId: "a" } };
  const refusal = /jobId needs a broker of version 0\.12 or newer, but this one is 0\.11\.0/;
  await Promise.all([
    assert.rejects(queue.add("job", null, named.opts), refusal),
    queue.add("beside", null),
  ]);
  await assert.rejects(queue.addBulk([plain, named]), refusal);
  await assert.rejects(
    flows.add({ ...plain, queueName, children: [{ ...named, queueName }] }),
    refusal,
  );
  assert.deepEqual(
    (await queue.getJobs()).map(({ name }) => name),
    ["beside"],
  );
});

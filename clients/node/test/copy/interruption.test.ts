import assert from "node:assert/strict";
import { test } from "node:test";
import { setTimeout as sleep } from "node:timers/promises";
import { copy, drain, queues, start } from "./support";

const COUNT = Number(process.env.COPY_JOBS ?? 3000);

test(`${COUNT} jobs are each copied once when the command is killed and repeated`, async (t) => {
  const { name, source, target } = await queues(t);
  for (let first = 0; first < COUNT; first += 1000) {
    const numbers = Array.from({ length: 1000 }, (_, index) => first + index);
    await source.addBulk(
      numbers.map((n) => ({ name: "job", data: { n }, opts: { removeOnComplete: true } })),
    );
  }

  const { child, outcome } = start(name);
  while (child.exitCode === null && (await target.count()) < COUNT / 10) await sleep(10);
  child.kill("SIGKILL");
  assert.equal((await outcome).status, "SIGKILL");
  // The broker may still be storing a batch, so more jobs than this can arrive.
  const stored = await target.count();
  assert.ok(stored < COUNT);
  // These jobs are removed when they complete, so their IDs cannot prevent a second copy.
  const early = await drain(name, stored, 100);
  const startedAt = Date.now();
  const { status, stdout } = await copy(name);
  t.diagnostic(`${stdout.split("\n")[0]} in ${Date.now() - startedAt} ms`);

  assert.equal(status, 0);
  assert.equal(await target.count(), COUNT - early.length);
  const jobs = [...early, ...(await drain(name, COUNT - early.length, 100))];
  const numbers = jobs.map((job) => job.data.n).sort((a, b) => a - b);
  assert.deepEqual(numbers, [...Array(COUNT).keys()]);
  assert.deepEqual([await target.count(), await source.count()], [0, COUNT]);
});

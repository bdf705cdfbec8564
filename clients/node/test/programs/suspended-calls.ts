// Suspends jobs with the client in RELEASED_CLIENT, and resumes them with this one.
import assert from "node:assert/strict";
import { test } from "node:test";
import type { Job, Worker } from "@anvilmq/client";
import { heldReason, setup, until } from "../support";

const released: { Worker: typeof Worker } = require(process.env.RELEASED_CLIENT as string);

interface Tools {
  job: Job;
  call(name: string): Promise<unknown>;
  step(name: string): Promise<unknown>;
  /** Suspends the job until the client has been replaced. */
  upgrade(): Promise<unknown>;
}

/** Each processor, with the children and steps that it must run once each. */
const PROCESSORS: Record<string, [(tools: Tools) => Promise<unknown>, string[]]> = {
  "calls and steps in turn": [
    async ({ call, step, upgrade }) => {
      await call("a");
      await call("b");
      await step("c");
      await call("d");
      await upgrade();
      await call("e");
      await step("f");
    },
    ["a", "b", "c", "d", "e", "f"],
  ],
  "a patch after a call": [
    async ({ job, call, step, upgrade }) => {
      await call("a");
      const isPatched = await job.patched("change");
      await upgrade();
      await step(`patched ${isPatched}`);
    },
    ["a", "patched true"],
  ],
  "a race whose loser ends during the upgrade": [
    async ({ call, step, upgrade }) => {
      const winner = await Promise.race([call("slow"), call("fast")]);
      await step(`after ${winner}`);
      await upgrade();
      await call(`last ${winner}`);
    },
    ["after fast", "fast", "last fast", "slow"],
  ],
  "a compensation for a call": [
    async ({ job, call, step, upgrade }) => {
      await job.compensateOnCancel();
      await call("a");
      await job.waitForSignal("never").catch(() => job.compensate(upgrade));
      await job.compensate(() => step("undo a"));
    },
    ["a", "undo a"],
  ],
};

test("jobs of the previous release repeat nothing", { concurrency: true }, async (t) => {
  const check = (title: string, strict: boolean) =>
    t.test(`${title}, strict: ${strict}`, async (t) => {
      const [body, expected] = PROCESSORS[title] as (typeof PROCESSORS)[string];
      const { queue, queueName, work } = setup(t);
      const slow = setup(t);
      const effects: string[] = [];
      let isWaiting = false;
      let runs = 0;
      const child = async ({ name }: Job) => effects.push(name) && name;
      async function processor(job: Job) {
        if (job.name !== "parent") return child(job);
        runs++;
        return body({
          job,
          call: (name) =>
            job.call(name, { name, queueName: name === "slow" ? slow.queueName : queueName }),
          step: (name) => job.step(name, () => effects.push(name)),
          upgrade() {
            isWaiting = true;
            return job.waitForSignal("upgraded");
          },
        });
      }
      const old = new released.Worker(queueName, processor, { strict });
      t.after(() => old.close(true));
      const job = await queue.add("parent", {}, { attempts: 1 });
      const isCancelled = title.includes("compensation");
      if (isCancelled) {
        await until(async () => runs === 2 && (await job.isDelayed()));
        await job.cancel();
      }
      await until(() => isWaiting);
      await old.close();
      slow.work(child);
      await until(async () => !(await slow.queue.getJobCountByTypes("waiting", "active")));

      await job.sendSignal("upgraded");
      work(processor, { strict });

      await until(async () => {
        assert.equal(await heldReason(queue, job.id), "");
        return (await job.getState()) === (isCancelled ? "cancelled" : "completed");
      });
      assert.deepEqual(effects.sort(), expected);
    });
  await Promise.all(
    Object.keys(PROCESSORS).flatMap((title) => [check(title, true), check(title, false)]),
  );
});

test("a job of the previous release is not held for a result that JSON changes", async (t) => {
  const { queue, queueName, work } = setup(t);
  async function processor(job: Job) {
    await job.waitForSignal("upgraded");
    return job.step("load", () => ({ total: Number.NaN }));
  }
  const older = new released.Worker(queueName, processor);
  t.after(() => older.close(true));
  const job = await queue.add("pay", null);
  await until(async () => !["waiting", "active"].includes(await job.getState()));
  await older.close();
  work(processor);
  await job.sendSignal("upgraded", true);
  await until(async () => (await job.isCompleted()) || (await heldReason(queue, job.id)));
  assert.equal(await heldReason(queue, job.id), "");
  assert.deepEqual(await job.waitUntilFinished(), { total: null });
});

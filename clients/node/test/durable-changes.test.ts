import assert from "node:assert/strict";
import { type TestContext, test } from "node:test";
import { setTimeout as sleep } from "node:timers/promises";
import { inspect } from "node:util";
import { type Job, QueueEvents } from "@anvilmq/client";
import { HTTP_ERRORS, SECRET } from "./http-errors";
import { closeAfter, heldReason, rpc, setup, until } from "./support";

/**
 * Runs the first version until it waits for "go", and the second until the job completes or is
 * held. Then runs the last.
 */
async function deploy(
  t: TestContext,
  versions: string[],
  processor: (job: Job, version?: string) => Promise<unknown>,
  strict?: boolean,
) {
  const { queue, work } = setup(t);
  let [version] = versions;
  work((job) => processor(job, version), { strict });
  const job = await queue.add("order", {}, { attempts: 1 });
  await until(() => job.isDelayed());
  version = versions[1];
  await job.sendSignal("go");
  // A held job is tried again after a moment, so a second read could find it active.
  let wasHeld = false;
  await until(async () => {
    const state = await job.getState();
    wasHeld = state === "delayed";
    return wasHeld || state === "completed" || state === "failed";
  });
  version = versions[2] ?? versions[0];
  return {
    wasHeld,
    result: await job.waitUntilFinished(),
    log: (await queue.getJobLogs(job.id)).logs.join(),
  };
}

test("a job keeps its first version or is held", { concurrency: true }, async (t) => {
  const fitting = ["old patched", "patched deprecated", "deprecated patched", "deprecated removed"];
  const unfit = [
    "old deprecated",
    "patched old",
    "patched removed",
    "patched plain",
    "old broken",
    "old parser",
  ];
  const check = (change: string) =>
    t.test(change, async (t) => {
      const effects: string[] = [];
      const processor = async (job: Job, version?: string) => {
        if (version === "plain") return;
        assert.notEqual(version, "broken");
        await job.step("outer", () => job.step("inner", () => job.sendSignal("early")));
        if (version === "deprecated") await job.deprecatePatch("check");
        if (
          version === "patched"
            ? await job.patched("check")
            : version === "deprecated" || version === "removed"
        ) {
          await job.step("check", () => effects.push("check"));
        }
        await job
          .waitForSignal("early", { parse: () => assert.notEqual(version, "parser") })
          .catch(() => effects.push("caught"));
        await job.waitForSignal("go");
        await job.step("ship", () => effects.push("ship"));
      };
      const { wasHeld, log } = await deploy(t, change.split(" "), processor, true);
      assert.deepEqual(
        [wasHeld, log, effects],
        [unfit.includes(change), "", change.startsWith("old") ? ["ship"] : ["check", "ship"]],
      );
    });
  await Promise.all([...fitting, ...unfit].map(check));
});

test("by default, a job starts nothing while saved work is unreached", {
  concurrency: true,
}, async (t) => {
  const check = (newWork: string) =>
    t.test(newWork, async (t) => {
      const { queue, work } = setup(t);
      const effects: string[] = [];
      let hasApproval = true;
      work(async (job) => {
        if (hasApproval && !(await job.waitForSignal("approved"))) return "rejected";
        if (newWork === "sleep") await job.sleep("pause", 1);
        return job.step("ship", () => effects.push("ship"));
      });
      const job = await queue.add("order", {}, { attempts: 1 });
      await until(() => job.isDelayed());
      hasApproval = false;
      await job.sendSignal("approved", false);
      await until(
        async () =>
          effects.length || (await heldReason(queue, job.id)).includes('not reached "approved"'),
      );
      hasApproval = true;
      assert.deepEqual([await job.waitUntilFinished(), effects], ["rejected", []]);
    });
  await Promise.all(["step", "sleep"].map(check));
});

test("an unchanged strict processor is not held by a slow loser or a failed attempt", async (t) => {
  const { queue, work } = setup(t);
  const reasons = new Set<string>();
  let runs = 0;
  work(
    async (job) => {
      if (++runs === 1) throw new Error(await job.step("notify", () => "unavailable"));
      let isOver = false;
      sleep(runs === 2 ? 0 : 300).then(() => isOver || job.waitForSignal("never"));
      await job.sleep("winner", 1);
      isOver = true;
      await job.step("pack", () => 1);
      await job.sleep("replay", 1);
      return job.step("ship", () => "shipped");
    },
    { strict: true },
  );
  const job = await queue.add("order", {}, { attempts: 2, backoff: 1 });
  await until(
    async () => reasons.add(await heldReason(queue, job.id)).size > 1 || job.isCompleted(),
  );
  assert.deepEqual([...reasons], [""]);
});

test("a call into a full queue waits without using an attempt", async (t) => {
  const { queue, work } = setup(t);
  const labels = setup(t);
  await rpc(queue, "UpdateQueue", { queue: labels.queueName, config: { maxJobs: 1 } });
  await labels.queue.add("other", {});
  work((job) => job.call("label", { name: "print", queueName: labels.queueName }));
  const job = await queue.add("order", {}, { attempts: 1 });
  await until(async () => (await heldReason(queue, job.id)) || job.isFailed());
  labels.work(async () => "printed");
  assert.equal(await job.waitUntilFinished(), "printed");
});

test("a patch waits for a branch that is replaying slowly", async (t) => {
  const { result } = await deploy(t, ["quick", "slow"], (job, version) =>
    Promise.all([
      job.waitForSignal("go").then(() => job.patched("check")),
      Promise.resolve(version === "slow" && sleep(400)).then(() => job.step("other", () => 1)),
    ]),
  );
  assert.deepEqual(result, [true, 1]);
});

test("without strict, a renamed step logs a warning", async (t) => {
  const { log } = await deploy(
    t,
    ["a", "b"],
    (job, name = "") => job.step(name, () => 1).then(() => job.waitForSignal("go")),
    false,
  );
  assert.match(log, /finished without reaching "a"/);
});

for (const [client, { fail, read }] of Object.entries(HTTP_ERRORS)) {
  test(`every run reads the same from an error of ${client}`, async (t) => {
    const { result, log } = await deploy(t, [], (job) =>
      job
        .step("charge", (): unknown => fail())
        .catch(async (error) => {
          await job.waitForSignal("go");
          return [
            read(error),
            `${inspect(error, { depth: 9 })}${JSON.stringify(error)}`.includes(SECRET),
          ];
        }),
    );
    assert.deepEqual([result, log], [[await fail().catch(read), false], ""]);
  });
}

for (const strict of [false, true]) {
  test(`reading an omitted property ${strict ? "holds a strict job" : "logs a warning"}`, async (t) => {
    const processor = (job: Job, version?: string) =>
      job.step("charge", HTTP_ERRORS.axios.fail).catch(async (error) => {
        if (version === "reads")
          await job.log(`${error.response?.headers.get("date")} ${error.config?.url}`);
        await job.waitForSignal("go");
      });
    const { wasHeld, log } = await deploy(t, ["reads", "reads", "fixed"], processor, strict);
    assert.deepEqual(
      [wasHeld, log.includes('read "response.headers" from the error of step "charge"')],
      [strict, !strict],
    );
  });

  test(`a cancelled job ${strict ? "stops" : "names"} its running calls`, async (t) => {
    const { queue, work } = setup(t);
    const shipping = setup(t).queue;
    const stillWaiting: number[] = [];
    work(
      async (job) => {
        await job.compensateOnCancel();
        await Promise.allSettled([job.call("ship", { name: "ship", queueName: shipping.name })]);
        await job.compensate(() =>
          job.step("refund", async () => stillWaiting.push(await shipping.getWaitingCount())),
        );
      },
      { strict },
    );
    const job = await queue.add("order", {});
    await until(() => job.isDelayed());
    await job.cancel();
    await until(async () => (await job.getState()) === "cancelled");
    assert.deepEqual(stillWaiting, [strict ? 0 : 1]);
    assert.equal(
      (await queue.getJobLogs(job.id)).logs.join().includes("still running: ship"),
      !strict,
    );
  });
}

test("with a timeout, each try of a step gets a new run, which can release what it holds", async (t) => {
  for (const inStep of [false, true]) {
    const { queue, work } = setup(t);
    const released: number[] = [];
    let retries = 0;
    await closeAfter(t, new QueueEvents(queue.name))
      .on("retrying", () => retries++)
      .waitUntilReady();
    work(
      async (job) => {
        const { attemptsMade } = job;
        const charge = () => assert.equal(attemptsMade, 2);
        job.signal.addEventListener("abort", () => released.push(attemptsMade));
        try {
          await (inStep ? job.step("charge", charge) : charge());
        } finally {
          released.push(attemptsMade);
        }
      },
      { strict: true },
    );
    const options = { attempts: 3, backoff: 10, timeout: 60_000 };
    await (await queue.add("order", {}, options)).waitUntilFinished();
    await until(() => retries === 2);
    assert.deepEqual(released, [0, 1, 2]);
  }
});

test("a branch whose I/O is aborted by the suspension still reaches its step", async (t) => {
  const { queue, work } = setup(t);
  work((job) => {
    const request = sleep(100, 0, { signal: job.signal }).then(() =>
      job.step("ask", () => job.sendSignal("reply", 7)),
    );
    return Promise.all([job.waitForSignal("reply"), request]);
  });
  assert.equal((await (await queue.add("order", {})).waitUntilFinished())[0], 7);
});

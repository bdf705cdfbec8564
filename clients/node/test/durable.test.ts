import assert from "node:assert/strict";
import { test } from "node:test";
import { setTimeout as sleep } from "node:timers/promises";
import { type AnvilError, type Job, UnrecoverableError, Worker } from "@anvilmq/client";
import { checkpointsOf, closeAfter, heldReason, range, rpc, setup, until } from "./support";

const HOUR = 3_600_000;

test("a failed step is retried in place, and a restart runs every step again", async (t) => {
  const { queue, work } = setup(t);
  const ran: string[] = [];
  const seen: unknown[] = [];
  work(async (job) => {
    seen.push(await job.step("first", (ms) => ran.push("first") && { at: new Date(ms) }, 0));
    return job.step("second", async () => {
      if (ran.push("second") === 2) throw new Error("declined");
    });
  });
  const job = await queue.add("order", {}, { attempts: 2, backoff: 1 });

  assert.equal(await job.waitUntilFinished(), null);
  assert.deepEqual(ran, ["first", "second", "second"]);
  assert.deepEqual(seen, [{ at: "1970-01-01T00:00:00.000Z" }]);

  await job.retry("completed", { restart: true });
  await job.waitUntilFinished();
  assert.deepEqual(ran.slice(3), ["first", "second"]);
});

test("a run that loses its job between steps triggers no catch block", async (t) => {
  const { queue, work } = setup(t);
  const events: string[] = [];
  const processor = async (job: Job) => {
    try {
      await job.step("charge", () => events.push("charge"));
      if (events.push("between") === 2) await first.close(true).then(() => work(processor));
      await job.step("ship", () => events.push("ship"));
    } catch {
      events.push("refund");
    }
  };
  const first: Worker = work(processor);

  await (await queue.add("order", {})).waitUntilFinished();
  assert.deepEqual(events, ["charge", "between", "between", "ship"]);
});

test("a sleeping job frees its slot, uses no attempt and triggers no catch block", async (t) => {
  const { queue, work } = setup(t);
  const events: string[] = [];
  const worker = work(async (job) => {
    if (job.name === "sleeper") await job.sleep("nap", HOUR).catch(() => events.push("caught"));
    return job.attemptsMade;
  });
  worker.on("completed", ({ name }) => events.push(name)).on("failed", () => events.push("failed"));
  const sleeper = await queue.add("sleeper", {}, { attempts: 1 });
  await (await queue.add("other", {})).waitUntilFinished();
  await until(() => sleeper.isDelayed());

  await sleeper.promote();

  assert.equal(await sleeper.waitUntilFinished(), 0);
  await until(() => events.length === 2);
  assert.deepEqual(events, ["other", "sleeper"]);
});

test("a suspension waits for the steps of other branches", async (t) => {
  const { queue, work } = setup(t);
  const ran: number[] = [];
  async function branch(job: Job) {
    for (const index of range(3))
      await job.step(`step-${index}`, () => sleep(30).then(() => ran.push(index)));
  }
  work((job) => Promise.all([job.sleep("nap", 1), branch(job)]));

  await (await queue.add("job", {})).waitUntilFinished();

  assert.deepEqual(ran, [0, 1, 2]);
});

test("signals arrive before or during the wait, and a late one is reported", async (t) => {
  const { queue, work } = setup(t);
  const job = await queue.add("job", {}, { jobId: "order-17" });
  assert.deepEqual(await job.sendSignal("early"), { late: false });
  let timedOut = false;
  work(async (job) => {
    const values = [
      await job.waitForSignal("early"),
      await job.waitForSignal("missed", { timeout: 1 }),
    ];
    timedOut = true;
    return [...values, await job.waitForSignal("approve", { timeout: HOUR })];
  });
  await until(async () => timedOut && (await job.isDelayed()));

  assert.deepEqual(await job.sendSignal("missed"), { late: true });
  await (await queue.getJob("order-17"))?.sendSignal("approve", { by: "ops" });

  assert.deepEqual(await job.waitUntilFinished(), [true, null, { by: "ops" }]);
});

test("a call returns its child's result or throws its failure, and adds the child once", async (t) => {
  const { queue, queueName, work } = setup(t);
  const children: number[] = [];
  work(async (job) => {
    if (job.name === "child") {
      children.push(job.data);
      if (job.data < 0) throw new Error("negative");
      return job.data * 2;
    }
    const call = (data: number) =>
      job.call(`call ${data}`, { name: "child", queueName, data, opts: { attempts: 1 } });
    const doubled = await Promise.all([call(1), call(2)]);
    return [doubled, await call(-1).catch(({ reason, message }: AnvilError) => [reason, message])];
  });

  const result = await (await queue.add("parent", {})).waitUntilFinished();

  assert.deepEqual(result, [
    [2, 4],
    ["JOB_FAILED", 'call "call -1": negative'],
  ]);
  assert.deepEqual(children.sort(), [-1, 1, 2]);
});

const MISTAKES: [(job: Job) => unknown, RegExp][] = [
  [(job) => job.step("", () => 1), /^name: must be printable text of 1 to 128 bytes/],
  [
    (job) => job.step("a", Promise.resolve() as never),
    /second argument of step "a": must be a function/,
  ],
  [(job) => job.step("a", () => 1).then(() => job.sleep("a", 1)), /"a" has already been used/],
  [(job) => job.step("a", () => "x".repeat(300_000)), /Store it elsewhere/],
  [
    (job) => Promise.all(range(11).map((index) => job.step(`${index}`, () => "x".repeat(200_000)))),
    /limit|at most/,
  ],
  [(job) => Promise.all(range(2501).map((index) => job.sleep(`${index}`, 1))), /2,?500/],
  [(job) => job.step("a", () => job.sleep("b", 1)), /"b" cannot suspend the job inside step "a"/],
  [(job) => job.sleep("a", "7d" as never), /^duration: must be/],
  [(job) => job.waitForSignal("a", { timeot: 1 } as never), /timeot/],
  [(job) => job.call("a", { name: "child" } as never), /job\.queueName/],
];

test("a mistake that every attempt would repeat fails the job immediately", async (t) => {
  const { queue, work } = setup(t);
  work((job) => MISTAKES[job.data]?.[0](job));
  for (const [index, [, message]] of MISTAKES.entries()) {
    const job = await queue.add("job", index, { attempts: 5, backoff: HOUR });
    await assert.rejects(job.waitUntilFinished({ timeout: 20_000 }), {
      reason: "JOB_FAILED",
      message,
    });
  }
});

test("the calls need a processor", async (t) => {
  const { queue, queueName } = setup(t);
  const added = await queue.add("job", {});
  const claimed = await closeAfter(t, new Worker(queueName, null)).getNextJob("token");

  for (const job of [added, claimed as Job]) {
    await assert.rejects(
      job.sleep("nap", 1),
      /job\.sleep is available only inside a worker's processor/,
    );
  }
});

class GatewayError extends Error {
  get isFinal(): boolean {
    return true;
  }
}
class Declined extends GatewayError {
  constructor(readonly code: number) {
    super(`declined with ${code}`);
  }
}

function decline(): never {
  throw new Declined(51);
}

test("every run sees a saved error with its class and its properties", async (t) => {
  const { queue, work } = setup(t);
  const seen: unknown[] = [];
  work(async (job) => {
    try {
      await job.step(
        { name: "charge", attempts: 2, backoff: 0 },
        () => seen.push("charge") && decline(),
      );
    } catch (error) {
      const classes = [TypeError, GatewayError, class Other extends Error {}, Declined].map(
        (kind) => error instanceof kind,
      );
      const { message, code, isFinal } = error as Declined;
      seen.push([classes, message, code, isFinal, job.isReplaying()]);
      await job.sleep("nap", new Date(1));
    }
  });

  await (await queue.add("job", {}, { attempts: 1 })).waitUntilFinished();

  const error = [[false, true, false, true], "declined with 51", 51, true];
  assert.deepEqual(seen, ["charge", "charge", [...error, false], [...error, true]]);
});

test("a retry or redrive of all failed jobs skips those that ran a step after their failure", async (t) => {
  const { queue, work } = setup(t);
  const dead = setup(t).queue;
  await queue.configure({ deadLetterQueue: dead.name });
  work(async (job) => {
    try {
      await job.step("charge", () => Promise.reject(new Error("declined")));
    } catch (error) {
      await job.step("release", () => null);
      throw error;
    }
  });
  const job = await queue.add("order", {}, { attempts: 1 });

  await assert.rejects(job.waitUntilFinished(), /declined/);
  await assert.rejects(job.retry(), /may have undone earlier ones: release/);
  assert.deepEqual(await queue.retryJobs(), {
    skipped: 1,
    compensated: [job.id],
  });
  const redriven = await dead.redriveJobs();
  assert.deepEqual(redriven, { redriven: 0, skipped: 1, compensated: [job.id] });
  assert.deepEqual(await queue.retryJobs({ skipCompensated: false }), { skipped: 0 });
});

test("an uncaught failure ends the job after its siblings, and a manual retry repeats only that step", async (t) => {
  const { queue, work } = setup(t);
  const ran: string[] = [];
  work((job) =>
    Promise.all([
      job.step(
        { name: "slow", timeout: 5 },
        () => ran.push("slow") && ran.length <= 3 && sleep(500),
      ),
      job.step("healthy", () => ran.push("healthy") && sleep(100)),
    ]),
  );
  const job = await queue.add("job", {}, { attempts: 2, backoff: 1 });

  await assert.rejects(job.waitUntilFinished(), /step "slow" did not finish within its timeout/);
  await job.retry();
  await job.waitUntilFinished();

  assert.deepEqual(ran, ["slow", "healthy", "slow", "slow"]);
});

test("each wait consumes one message, and a value that cannot be parsed is set aside", async (t) => {
  const { queue, work } = setup(t);
  const job = await queue.add("job", {});
  for (const [messageId, value] of Object.entries({ a: 1, b: "text", c: 2 })) {
    await job.sendMessage("approval", value, { messageId });
    await job.sendMessage("approval", value, { messageId });
  }
  const parse = (value: unknown) =>
    typeof value === "number" ? value : assert.fail("not a number");
  work(async (job) => {
    const values = [];
    for (const index of range(3))
      values.push(await job.receive(`answer-${index}`, "approval", { timeout: 1, parse }));
    return [values, await job.waitForAny("decision", ["approve", "reject"])];
  });

  await job.sendSignal("reject", "no");

  assert.deepEqual(await job.waitUntilFinished(), [[1, 2, null], { name: "reject", value: "no" }]);
  assert.match((await queue.getJobLogs(job.id)).logs.join(), /not a number. It was set aside/);
});

test("a branch that is in ordinary I/O when the job suspends still sends its request", async (t) => {
  const { queue, work } = setup(t);
  work((job) =>
    Promise.all([
      job.waitForSignal("reply"),
      sleep(200).then(() => job.step("ask", () => job.sendSignal("reply", 7))),
    ]),
  );

  assert.equal((await (await queue.add("job", {})).waitUntilFinished())[0], 7);
});

test("without strict, a cancelled processor compensates, unless the cancellation is forced", async (t) => {
  const { queue, work } = setup(t);
  const released: unknown[] = [];
  work(
    async (job) => {
      await job.compensateOnCancel();
      try {
        await job.sleep("hold", HOUR);
      } catch (error) {
        await job.sleep("settle", 1);
        await job.step("release", () => released.push([job.data, (error as AnvilError).reason]));
        throw error;
      }
    },
    { strict: false },
  );
  for (const force of [true, false]) {
    const job = await queue.add("job", force);
    await until(() => job.isDelayed());
    await job.cancel("changed plans", { force });
    await assert.rejects(job.waitUntilFinished(), { reason: "JOB_CANCELLED" });
  }

  assert.deepEqual(released, [[false, "CANCEL_REQUESTED"]]);
});

test("a cancelled processor runs only the steps inside compensate, and logs the others", async (t) => {
  const { queue, work } = setup(t);
  const ran: string[] = [];
  work(async (job) => {
    await job.compensateOnCancel();
    await job.sleep("hold", HOUR).catch(() => {});
    await job.compensate(() => job.step("release", () => ran.push("release")));
    await job.step("ship", () => ran.push("ship"));
  });
  const job = await queue.add("job", {});
  await until(() => job.isDelayed());
  await job.cancel("changed plans");
  await assert.rejects(job.waitUntilFinished(), { reason: "JOB_CANCELLED" });

  assert.deepEqual(ran, ["release"]);
  assert.match((await queue.getJobLogs(job.id)).logs.join(), /inside job\.compensate/);
  const compensation = (await checkpointsOf(queue, job.id)).find(
    ({ name }) => name === "compensation",
  );
  assert.match(compensation?.error?.message ?? "", /"ship" did not start/);
});

for (const first of ["refund", "wait"]) {
  test(`a cancelled job is held if its ${first} is outside compensate, until that is fixed`, async (t) => {
    const { queue, work } = setup(t);
    const ran: string[] = [];
    let isFixed = false;
    work(async (job) => {
      const refund = async () => {
        if (first === "wait") await job.sleep("wait", 1);
        await job.step("refund", () => ran.push("refund"));
      };
      await job.compensateOnCancel();
      try {
        await job.sleep("hold", HOUR);
      } catch (error) {
        await (isFixed ? job.compensate(refund) : refund());
        throw error;
      }
    });
    const job = await queue.add("job", {});
    await until(() => job.isDelayed());
    await job.cancel("changed plans");
    await until(
      async () =>
        (await heldReason(queue, job.id)).includes(`"${first}" did not start`) ||
        (await job.getState()) === "cancelled",
    );
    isFixed = true;
    await assert.rejects(job.waitUntilFinished(), { reason: "JOB_CANCELLED" });

    assert.deepEqual(ran, ["refund"]);
    assert.ok((await checkpointsOf(queue, job.id)).every(({ error }) => !error));
  });
}

test("a forced cancellation ends a job that is held for a refused step", async (t) => {
  const { queue, work } = setup(t);
  const ran: string[] = [];
  work(async (job) => {
    await job.compensateOnCancel();
    await job.sleep("hold", HOUR).catch(() => {});
    await job.step("ship", () => ran.push("ship"));
  });
  const job = await queue.add("job", {});
  await until(() => job.isDelayed());
  await job.cancel("changed plans");
  await until(() => heldReason(queue, job.id));
  await job.cancel("nothing to undo", { force: true });

  await assert.rejects(job.waitUntilFinished(), { reason: "JOB_CANCELLED" });
  assert.deepEqual(ran, []);
});

for (const arrival of ["before the job resumes", "during the second wait"]) {
  test(`a receive that lost a race leaves a message that arrives ${arrival}`, async (t) => {
    const { queue, work } = setup(t);
    let isReminded = false;
    const processor = async (job: Job) => {
      const early = await Promise.race([job.receive("first", "answer"), job.waitForSignal("late")]);
      if (early === "yes") return "too early";
      await job.step("remind", () => sleep(20));
      isReminded = true;
      return job.receive("second", "answer", { timeout: 30_000 });
    };
    const worker = work(processor);
    const job = await queue.add("ask", {});
    await until(() => job.isDelayed());
    await worker.close();
    await job.sendSignal("late");
    if (arrival === "during the second wait") {
      work(processor);
      await until(async () => isReminded && (await job.isDelayed()));
      await job.sendMessage("answer", "yes");
    } else {
      await sleep(5); // The order of two inputs is known only to the millisecond.
      await job.sendMessage("answer", "yes");
      work(processor);
    }

    assert.equal(await job.waitUntilFinished(), "yes");
  });
}

test("receives that begin together get their messages in order", async (t) => {
  const { queue, work } = setup(t);
  const job = await queue.add("ask", {});
  for (const answer of ["a", "b", "c"]) await job.sendMessage("answer", answer);
  work((job) => Promise.all(range(3).map((index) => job.receive(`answer-${index}`, "answer"))));

  assert.deepEqual(await job.waitUntilFinished(), ["a", "b", "c"]);
});

for (const isConcurrent of [false, true]) {
  test(`a replay of ${isConcurrent ? "branches" : "a loop"} reports no old progress`, async (t) => {
    const { queue, work } = setup(t);
    const reported: unknown[] = [];
    const worker = work(async (job) => {
      const read = async (page: number) => {
        await job.waitForSignal(`page-${page}`);
        await job.updateProgress(page * 25);
      };
      await job.updateProgress(0);
      if (isConcurrent) await Promise.all([1, 2, 3, 4].map(read));
      else for (const page of [1, 2, 3, 4]) await read(page);
    });
    worker.on("progress", (_job, progress) => reported.push(progress));
    const job = await queue.add("ingest", {});
    for (const page of [1, 2, 3, 4]) {
      await until(async () => reported.includes((page - 1) * 25) && (await job.isDelayed()));
      await job.sendSignal(`page-${page}`);
    }
    await job.waitUntilFinished();

    const changes = reported.filter((value, index) => value !== reported[index - 1]);
    assert.deepEqual(changes, [0, 25, 50, 75, 100]);
  });
}

test("a job whose data has changed outside a step is held until it is continued", async (t) => {
  const { queue, work } = setup(t);
  const ran: string[] = [];
  work(async (job) => {
    if (!ran.includes("charge")) await job.step("charge", () => ran.push("charge"));
    await job.sleep("pause", 1);
    await job.step("ship", () => ran.push("ship"));
  });
  const job = await queue.add("order", {});
  await until(() => heldReason(queue, job.id));
  const reason = await heldReason(queue, job.id);
  assert.match(reason, /the code has changed, or .* data that it reads outside a step/);
  assert.ok(reason.endsWith(`\`anvilmq job continue ${job.id}\`.`));
  await rpc(queue, "PromoteJob", { jobId: job.id, continueHeld: true });
  await job.waitUntilFinished();

  assert.deepEqual(ran, ["charge", "ship"]);
});

test("concurrent calls wake their caller only a few times", async (t) => {
  const { queue, queueName, work } = setup(t);
  let runs = 0;
  work((job) => {
    if (job.name === "part") return job.data;
    runs++;
    return Promise.all(
      range(200).map((data) => job.call(`${data}`, { name: "part", queueName, data })),
    );
  });

  assert.deepEqual(await (await queue.add("total", {})).waitUntilFinished(), range(200));
  assert.ok(runs < 30, `${runs} runs`);
});

/** A way to combine branches, the branches in the order in which they end, and its result. */
const RACES: ["race" | "any" | "allSettled", string[], string][] = [
  ["race", ["call a", "call b"], "call a"],
  ["race", ["call a", "failure"], "call a"],
  ["race", ["failure", "call a"], "JOB_FAILED"],
  ["race", ["call a", "sleep"], "call a"],
  ["race", ["sleep", "call a"], "sleep"],
  ["race", ["call a", "signal"], "call a"],
  ["race", ["signal", "call a"], "signal"],
  ["race", ["large call", "call a"], "large call"],
  ["any", ["failure", "call a", "call b"], "call a"],
  ["allSettled", ["call a", "failure", "signal", "call b"], "call a,failure,signal,call b"],
];

test("every run sees calls end in the same order", { concurrency: true }, async (t) => {
  const check = ([join, order, expected]: (typeof RACES)[number], strict: boolean) =>
    t.test(`${join} of ${order.join(", ")}, strict: ${strict}`, async (t) => {
      const { queue, work } = setup(t);
      const children = setup(t);
      const results = new Set<string>();
      const seen = new Set<string>();
      children.work(async (job) => {
        await job.waitForSignal("end");
        if (job.name === "failure") throw new UnrecoverableError("declined");
        return "x".repeat(job.name === "large call" ? 1000 : 1);
      });
      function begin(job: Job, name: string): Promise<unknown> {
        if (name === "sleep") return job.sleep(name, HOUR);
        if (name === "signal") return job.waitForSignal(name);
        return job.call(name, { name, queueName: children.queueName });
      }
      async function processor(job: Job) {
        const ended: string[] = [];
        const branches = order.toReversed().map(async (name) => {
          await begin(job, name).finally(() => ended.push(name) && seen.add(name));
          return name;
        });
        const winner = await Promise[join as "race"](branches).catch(({ reason }) => reason);
        results.add(join === "allSettled" ? ended.join() : winner);
        await Promise.allSettled(branches);
        await job.sleep("replay", 1);
      }
      work(processor, { strict });
      const job = await queue.add("parent", {});

      for (const name of order) {
        await until(() => job.isDelayed());
        const child = (await children.queue.getJobs()).find((child) => child.name === name);
        if (name === "sleep") await job.promote();
        else await (child ? child.sendSignal("end") : job.sendSignal(name));
        await until(() => seen.has(name));
      }
      await job.waitUntilFinished();

      assert.deepEqual([...results], [expected]);
    });
  await Promise.all(RACES.flatMap((race) => [check(race, true), check(race, false)]));
});

test("a call that ends during a run loses to that run's step, even if it replays slowly", async (t) => {
  const { queue, work } = setup(t);
  const children = setup(t);
  const winners: unknown[] = [];
  children.work(async () => "call");
  work(async (job) => {
    async function slowBranch() {
      if (winners.length) await sleep(300);
      await job.step("wait", () => until(() => children.queue.getCompletedCount()));
      return "step";
    }
    const call = job.call("call", { name: "child", queueName: children.queueName });
    winners.push(await Promise.race([call, slowBranch()]));
    await job.sleep("replay", 1);
  });

  await (await queue.add("parent", {})).waitUntilFinished();

  assert.deepEqual(new Set(winners), new Set(["step"]));
});

for (const hasLoserEnded of [false, true]) {
  test(`a deleted ${hasLoserEnded ? "completed" : "waiting"} loser does not decide a race`, async (t) => {
    const { queue, queueName, work } = setup(t);
    const losers = setup(t);
    let ended = 0;
    work(async (job) => {
      // The client has to fetch a result of this size.
      if (job.name === "winner") return "x".repeat(1000);
      const calls = [
        job.call("loser", { name: "loser", queueName: losers.queueName }),
        job.call("winner", { name: "winner", queueName }),
      ].map((call, index) => call.then(() => ++ended && index));
      const winner = await Promise.race(calls);
      await job.waitForSignal("finish");
      return winner;
    });
    const job = await queue.add("parent", {}, { attempts: 1 });
    await until(() => ended);
    if (hasLoserEnded) losers.work(async () => {});
    await until(async () => ended === (hasLoserEnded ? 3 : 1) && (await job.isDelayed()));

    const [loser] = await losers.queue.getJobs();
    await rpc(queue, "DeleteJob", { jobId: loser?.id });
    await job.sendSignal("finish");

    assert.equal(await job.waitUntilFinished(), 1);
  });
}

test("a winner that is retried still wins its race", async (t) => {
  const { queue, work } = setup(t);
  const children = { winner: setup(t), loser: setup(t) };
  const winners = new Set<string>();
  let runs = 0;
  work(async (job) => {
    runs++;
    const calls = Object.entries(children).map(([name, { queueName }]) =>
      job.call(name, { name, queueName }).then(() => name),
    );
    winners.add(await Promise.race(calls));
    await Promise.all(calls);
    await job.waitForSignal("finish");
  });
  const job = await queue.add("parent", {});
  const hasSuspended = (count: number) => until(() => runs === count && job.isDelayed());
  await hasSuspended(1);
  const worker = children.winner.work(async () => {});
  await hasSuspended(2);
  children.loser.work(async () => {});
  await hasSuspended(3);
  await worker.close();

  const [winner] = await children.winner.queue.getJobs();
  await winner?.retry("completed");
  await job.sendSignal("finish");
  await hasSuspended(4);
  children.winner.work(async () => {});

  await job.waitUntilFinished();
  assert.deepEqual([...winners], ["winner"]);
});

test("a strict job's calls are cancelled and resumed with it", async (t) => {
  for (const strict of [true, false]) {
    const { queue, work } = setup(t);
    const called = setup(t).queue;
    work((job) => job.call("store", { name: "store", queueName: called.name }), { strict });
    const job = await queue.add("ingest", null);
    await until(() => job.isDelayed());
    await job.cancel();
    assert.equal(await called.getWaitingCount(), strict ? 0 : 1);
    await job.retry();
    assert.equal(await called.getWaitingCount(), 1);
  }
});

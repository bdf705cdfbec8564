// A Node.js worker that writes when each of its effects begins and ends, as worker.py does.
const { randomUUID } = require("node:crypto");
const { appendFileSync, existsSync } = require("node:fs");
const { setTimeout: sleep } = require("node:timers/promises");
const { Worker } = require(`${process.env.CLIENT_DIRECTORY}/dist`);

function note(job, effect, edge) {
  appendFileSync(process.env.LEDGER, `${job.groupId} ${job.data.position} ${effect} ${edge}\n`);
}

/** Makes one effect. Like a call that takes no signal, it ignores every interruption. */
async function apply(job, durationMs = 20) {
  const effect = randomUUID();
  note(job, effect, "begin");
  await sleep(durationMs);
  while (job.attemptsStarted === 1 && job.data.gate && !existsSync(job.data.gate)) await sleep(20);
  note(job, effect, "end");
}

async function work(job) {
  const { kind } = job.data;
  const isFirstStart = job.attemptsStarted === 1;
  if (kind === "suspends") {
    await job.step("before", () => apply(job));
    await job.sleep("nap", 400);
  }
  await apply(job, isFirstStart && kind === "times out" ? 800 : 20);
  if (isFirstStart && ["retries", "fails", "times out"].includes(kind))
    throw new Error("the database is restarting");
}

const worker = new Worker("node", work, { concurrency: 16 });
worker.on("error", (error) => console.error(error.message));

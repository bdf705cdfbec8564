// The Node.js version of service.py. CLIENT_DIRECTORY holds the built client.
const { existsSync } = require("node:fs");
const { setTimeout: sleep } = require("node:timers/promises");
const { Queue, Worker } = require(`${process.env.CLIENT_DIRECTORY}/dist`);

const LONG_JOBS = 4;
const shouldFinish = () => existsSync("finish");

async function run(job) {
  console.log("started", job.id);
  while (job.data === "long" && !shouldFinish()) await sleep(200);
  return job.data === "large" ? "x".repeat(200_000) : "";
}

async function main() {
  new Worker("node", run, { concurrency: 16 });
  const queue = new Queue("node");
  const jobs = await Promise.all(Array.from({ length: LONG_JOBS }, () => queue.add("run", "long")));
  const results = Promise.all(jobs.map((job) => job.waitUntilFinished()));
  while (!shouldFinish()) {
    await queue.add("run", "short").then(
      (job) => console.log("added", job.id),
      (error) => console.log("failed", error.message),
    );
    await sleep(500);
  }
  await results;
  console.log("finished");
}

void main();

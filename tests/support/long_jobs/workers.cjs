// The Node.js and BullMQ workers. CLIENT_DIRECTORY holds the built client.
const http = require("node:http");
const { Worker } = require(`${process.env.CLIENT_DIRECTORY}/dist`);
const bullmq = require(`${process.env.CLIENT_DIRECTORY}/dist/bullmq`);

function run(kind, gate) {
  return new Promise((resolve, reject) => {
    const request = http.request(`${process.env.JOURNAL_URL}/run/${kind}`, { method: "POST" }, (response) => {
      response.resume().on("end", resolve);
    });
    request.on("error", reject).end(JSON.stringify(gate));
  });
}

// Each call times out long before the broker returns.
const options = { concurrency: 4, connection: { timeout: 2000 } };

async function plain(job) {
  await run(job.name, job.data);
  await job.updateProgress(100);
  await job.updateData("finished");
}

async function durable(job) {
  await job.step("wait", () => run(job.name, job.data));
  await job.step("finish", () => {});
}

async function timedStep(job) {
  await job.step({ name: "begin" }, () => {});
  await run(job.name, job.data);
  await job.step({ name: "save", timeout: 5000, attempts: 1 }, () => job.updateData("finished"));
}

async function timed(job, _token, signal) {
  signal.addEventListener("abort", () => run("node-interrupt", signal.reason.reason));
  await run(job.name, job.data);
}

const closing = new Worker(
  "node-closing",
  (job) => {
    void closing.close();
    return run(job.name, job.data);
  },
  options,
);
const workers = [
  new Worker("node", plain, options),
  new Worker("node-durable", durable, options),
  new Worker("node-timed", timed, options),
  new Worker("node-timed-step", timedStep, options),
  new bullmq.Worker("bullmq", plain, options),
  new bullmq.Worker("sandboxed", `${__dirname}/sandboxed.cjs`, options),
  closing,
];
for (const worker of workers) worker.on("error", (error) => console.error(error.message));

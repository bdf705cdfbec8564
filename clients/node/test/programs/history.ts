// Runs producers and workers until standard input closes, and then prints their history as JSON.
// After each line of input, it prints "progress" once every client has done more work.
import { createInterface } from "node:readline";
import { setTimeout as sleep } from "node:timers/promises";
import { FlowProducer, type Job, Queue, QueueEvents, Worker } from "@anvilmq/client";
import { range, until } from "../support";

const queueName = "history";
const connection = { timeout: 300_000 };
const opts = { lockDuration: 600_000, backoff: 5 };
const queue = new Queue(queueName, { connection, defaultJobOptions: opts });
const flows = new FlowProducer({ connection });
const records: unknown[][] = [];
const record = (...fields: unknown[]) => records.push(fields);
const seconds = () => performance.now() / 1000;
const activeClients = new Set<unknown>();
let [added, completed, completionEvents] = [0, 0, 0];
let stopping = false;

async function processJob(job: Job<number>): Promise<void> {
  const startedAt = seconds();
  record("start", job.name, job.id, job.attemptsStarted, job.attemptsMade + 1, startedAt);
  if (job.data % 3 === 0) await sleep(5);
  const succeeds = job.data % 7 !== 0 || job.attemptsMade > 0;
  record("end", job.name, job.id, job.attemptsStarted, succeeds, seconds());
  if (job.groupId)
    record("lease", job.groupId, job.data, startedAt, startedAt, seconds(), succeeds);
  if (!succeeds) throw new Error("planned failure");
}

function groupedJobs(prefix: string, round: number) {
  return range(8).map((index) => {
    const [groupId, data] = [`${prefix}${index >> 1}`, round * 2 + (index % 2)];
    return { name: `${groupId}-${data}`, data, opts: { groupId } };
  });
}

async function addFlow(data: number): Promise<Job[]> {
  const parent = { queueName, name: `flow-${data}`, data, opts };
  const children = range(2).map((index) => ({ ...parent, name: `${parent.name}-${index}` }));
  for (const child of children) record("edge", parent.name, child.name);
  const tree = await flows.add({ ...parent, children });
  return [tree, ...(tree.children ?? [])].map(({ job }) => job);
}

async function produce(add: (round: number) => Promise<Job[]>): Promise<void> {
  for (let round = 0; !stopping; round++) {
    const jobs = await add(round);
    for (const job of jobs) record("add", job.name, job.id);
    added += jobs.length;
    activeClients.add(add);
    while (added - completed > 500) await sleep(10);
  }
}

async function main(): Promise<void> {
  await queue.configure({ keepCompleted: 1_000_000 });
  const events = new QueueEvents(queueName).on("completed", ({ jobId }) => {
    record("event", jobId);
    completionEvents++;
  });
  await events.waitUntilReady();
  const workers = range(2).map((index) =>
    new Worker(queueName, processJob, { concurrency: 4 })
      .on("disconnected", () => record("outage", index))
      .on("completed", () => {
        completed++;
        activeClients.add(index);
      }),
  );
  const producers = [
    produce((round) =>
      Promise.all(
        groupedJobs("single", round).map((job) => queue.add(job.name, job.data, job.opts)),
      ),
    ),
    produce((round) => queue.addBulk(groupedJobs("bulk", round))),
    produce(addFlow),
  ];
  for await (const _line of createInterface({ input: process.stdin })) {
    const target = completed + 100;
    activeClients.clear();
    await until(
      () => completed >= target && activeClients.size === workers.length + producers.length,
    );
    console.log("progress");
  }
  stopping = true;
  await Promise.all(producers);
  await until(() => completed >= added && completionEvents >= added);
  for (const job of await queue.getJobs()) {
    const state = job.finishedOn && !job.failedReason ? "completed" : await job.getState();
    record("final", job.name, job.id, state, job.attemptsMade, job.opts.attempts);
  }
  await Promise.all([...workers, queue, flows, events].map((client) => client.close()));
  console.log(JSON.stringify(records));
}

void main();

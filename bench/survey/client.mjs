// Prints how often to repeat each operation. Then performs each one that standard input names.

import { createInterface } from "node:readline";
import { Queue as NativeQueue } from "@anvilmq/client";
import { FlowProducer, Queue } from "@anvilmq/client/bullmq";

const [queueName, jobId] = process.argv.slice(2);
const queue = new Queue(queueName);
const reports = new NativeQueue("reports");
const flows = new FlowProducer();
const job = { name: "pack", data: { parcel: 1 } };
const child = { ...job, queueName };

const operations = {
  add: [100, () => queue.add(job.name, job.data)],
  "addBulk of 100": [5, () => queue.addBulk(Array(100).fill(job))],
  "add a flow of 20": [10, () => flows.add({ ...child, children: Array(19).fill(child) })],
  getJob: [100, () => queue.getJob(jobId)],
  getJobState: [100, () => queue.getJobState(jobId)],
  getJobCounts: [30, () => queue.getJobCounts()],
  getWaitingCount: [30, () => queue.getWaitingCount()],
  getCountsPerPriority: [3, () => queue.getCountsPerPriority([0, 1, 2])],
  "getJobs, 100 waiting": [5, () => queue.getJobs(["waiting"], 0, 99)],
  "getJobs, 100 waiting from 5,000": [2, () => queue.getJobs(["waiting"], 5000, 5099)],
  "getJobs, 100 prioritized": [5, () => queue.getJobs(["prioritized"], 0, 99)],
  "getJobs, 100 delayed": [5, () => queue.getJobs(["delayed"], 0, 99)],
  "getJobs, 100 failed": [5, () => queue.getJobs(["failed"], 0, 99)],
  "upsertJobScheduler with after": [
    20,
    () => reports.upsertJobScheduler("yearly", { pattern: "0 3 1 1 *", after: ["digest-0"] }),
  ],
  getJobSchedulers: [3, () => queue.getJobSchedulers()],
};

const repeats = Object.entries(operations).map(([name, [times]]) => [name, times]);
console.log(JSON.stringify(Object.fromEntries(repeats)));
for await (const name of createInterface({ input: process.stdin })) {
  const [, perform] = operations[name];
  await perform();
  console.log("done");
}
await flows.close();
await reports.close();
await queue.close();

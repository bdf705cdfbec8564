// A processor file for the scenarios that use a sandbox.
import type { SandboxedJob } from "bullmq";
import { bullmq } from "./support";

export default async function run(job: SandboxedJob, token?: string) {
  if (job.name === "unrecoverable") throw new bullmq.UnrecoverableError("stop");
  if (job.name === "exit") process.exit(3);
  if (job.name === "postponed") {
    await job.moveToDelayed(Date.now() + 3_600_000, token);
    throw new bullmq.DelayedError();
  }
  await job.log("started");
  await job.updateProgress(50);
  await job.updateData({ edited: true });
  return { greeting: process.env.GREETING, isSameProcess: !process.send, queueName: job.queueName };
}

import { type ChildProcess, execFile } from "node:child_process";
import { randomUUID } from "node:crypto";
import { join } from "node:path";
import type { TestContext } from "node:test";
import * as anvilmq from "@anvilmq/client/bullmq";
import * as bullmq from "bullmq";
import { Redis } from "ioredis";

export const connection = { host: "127.0.0.1", port: Number(process.env.REDIS_PORT) };
const COMMAND = join(__dirname, "../../dist/copy/main.js");
const READ_ONLY = [
  "+@read",
  "+@connection",
  "+@scripting",
  "+@transaction",
  "+info",
  "+client|list",
];

interface Outcome {
  status: number | string;
  stdout: string;
  stderr: string;
}

export function start(...args: string[]): { child: ChildProcess; outcome: Promise<Outcome> } {
  const env = {
    ...process.env,
    REDIS_URL: `redis://reader:secret@${connection.host}:${connection.port}`,
  };
  let child!: ChildProcess;
  const outcome = new Promise<Outcome>((resolve) => {
    child = execFile(process.execPath, [COMMAND, ...args], { env }, (error, stdout, stderr) =>
      resolve({ status: error?.signal ?? error?.code ?? 0, stdout, stderr }),
    );
  });
  return { child, outcome };
}

export const copy = (...args: string[]) => start(...args).outcome;

/**
 * Creates a queue with the same name in both systems. The command connects as a Redis user that
 * cannot write.
 */
export async function queues(t: TestContext, prefix?: string) {
  const name = `copy-${randomUUID()}`;
  const redis = new Redis(connection);
  await redis.call("ACL", "SETUSER", "reader", "on", ">secret", "~*", ...READ_ONLY);
  const source = new bullmq.Queue(name, { connection, prefix });
  const target = new anvilmq.Queue(name, { prefix });
  t.after(() => Promise.all([source.close(), target.close(), redis.quit()]));
  await source.waitUntilReady();
  return { name, source, target, redis };
}

/** Starts the next job in BullMQ and passes it to `finish`. The worker disconnects afterward. */
export async function take(
  name: string,
  finish: (job: bullmq.Job, token: string) => Promise<unknown>,
): Promise<void> {
  const worker = new bullmq.Worker(name, null, { connection });
  await finish(await worker.getNextJob("token"), "token").finally(() => worker.close());
}

/**
 * Runs the queue's jobs on AnvilMQ until `count` have completed, and returns them in the order in
 * which they started.
 */
export async function drain(name: string, count: number, concurrency = 1): Promise<anvilmq.Job[]> {
  const jobs: anvilmq.Job[] = [];
  const worker = new anvilmq.Worker(name, async (job) => void jobs.push(job), { concurrency });
  let completed = 0;
  await new Promise<void>((resolve) =>
    worker.on("completed", () => ++completed === count && resolve()),
  );
  await worker.close();
  return jobs;
}

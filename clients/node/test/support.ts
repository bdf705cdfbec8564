import assert from "node:assert/strict";
import { randomUUID } from "node:crypto";
import type { TestContext } from "node:test";
import { setTimeout as sleep } from "node:timers/promises";
import {
  FlowProducer,
  type Processor,
  Queue,
  type QueueOptions,
  Worker,
  type WorkerOptions,
} from "@anvilmq/client";

export { startProxy } from "./proxy";

if (!process.env.ANVILMQ_URL)
  assert.fail("Run these tests with make e2e-node, which starts a broker.");

export function closeAfter<T extends { close(): unknown }>(t: TestContext, resource: T): T {
  t.after(() => resource.close());
  return resource;
}

/** Creates a queue with a unique name. Everything is closed when the test ends. */
export function setup(t: TestContext, options?: QueueOptions) {
  const queue = closeAfter(t, new Queue(randomUUID(), options));
  function work(processor: Processor, workerOptions?: WorkerOptions): Worker {
    const worker = new Worker(queue.name, processor, workerOptions).on("disconnected", () => {});
    t.after(() => worker.close(true));
    return worker;
  }
  return { queue, queueName: queue.name, work, flows: closeAfter(t, new FlowProducer()) };
}

/** Calls the broker directly, for the parts of its API that the client does not expose. */
export function rpc<Response>(queue: Queue, method: string, request: object): Promise<Response> {
  const key = Object.getOwnPropertySymbols(queue).find(
    ({ description }) => description === "connection",
  );
  const connection = Reflect.get(queue, key as symbol);
  return connection.call(method, request);
}

/** Returns why a job is held, or an empty string. */
export async function heldReason(queue: Queue, jobId: string): Promise<string> {
  const { job } = await rpc<{ job: { blocked?: { message: string } } }>(queue, "GetJob", { jobId });
  return job.blocked?.message ?? "";
}

type Checkpoint = { name: string; error?: { message: string } };

export async function checkpointsOf(queue: Queue, jobId: string): Promise<Checkpoint[]> {
  const { job } = await rpc<{ job: { checkpoints: Checkpoint[] } }>(queue, "GetJob", { jobId });
  return job.checkpoints;
}

export const range = (length: number) => Array.from({ length }, (_, index) => index);
export const numberedJobs = (count: number) => range(count).map((data) => ({ name: "job", data }));

export async function until(condition: () => unknown): Promise<void> {
  const deadline = Date.now() + 90_000;
  while (!(await condition())) {
    assert.ok(Date.now() < deadline, `timed out waiting for ${condition}`);
    await sleep(20);
  }
}

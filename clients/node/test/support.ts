import assert from "node:assert/strict";
import { randomUUID } from "node:crypto";
import { once } from "node:events";
import { type AddressInfo, connect, createServer, type Socket } from "node:net";
import type { TestContext } from "node:test";
import { setTimeout as sleep } from "node:timers/promises";
import { FlowProducer, type Processor, Queue, type QueueOptions, Worker, type WorkerOptions } from "@anvilmq/client";

const brokerUrl = process.env.ANVILMQ_URL ?? assert.fail("Run these tests with make e2e-node, which starts a broker.");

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

export const range = (length: number) => Array.from({ length }, (_, index) => index);
export const numberedJobs = (count: number) => range(count).map((data) => ({ name: "job", data }));

export async function until(condition: () => unknown): Promise<void> {
  const deadline = Date.now() + 30_000;
  while (!(await condition())) {
    assert.ok(Date.now() < deadline, `timed out waiting for ${condition}`);
    await sleep(20);
  }
}

/** Starts a TCP proxy in front of the test broker. */
export async function startProxy(t: TestContext) {
  const { hostname, port } = new URL(`tcp://${brokerUrl}`);
  const sockets: Socket[] = [];
  let dropping = false;
  let refusing = false;
  let receivedBytes = 0;
  const server = createServer((client) => {
    if (refusing) return void client.destroy();
    const broker = connect(Number(port), hostname).on("data", (data) => (receivedBytes += data.length));
    client.pipe(broker).on("data", (data) => dropping || client.write(data));
    for (const socket of [client, broker]) sockets.push(socket.on("error", () => {}));
  });
  await once(closeAfter(t, server).listen(0, "127.0.0.1"), "listening");
  const proxy = {
    url: `127.0.0.1:${(server.address() as AddressInfo).port}`,
    /** Returns the number of bytes that the broker has sent. */
    receivedBytes: () => receivedBytes,
    /** Breaks the current connections, and also each new one. */
    refuse() {
      proxy.reset();
      refusing = true;
    },
    dropResponses() {
      dropping = true;
    },
    /** Breaks the current connections, and lets new ones work normally. */
    reset() {
      for (const socket of sockets.splice(0)) socket.destroy();
      dropping = refusing = false;
    },
  };
  t.after(proxy.reset);
  return proxy;
}

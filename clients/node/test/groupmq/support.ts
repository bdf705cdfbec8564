import { randomUUID } from "node:crypto";
import { once } from "node:events";
import { type AddressInfo, connect, createServer, type Socket } from "node:net";
import { pipeline } from "node:stream";
import type { TestContext } from "node:test";
import type { QueueOptions, WorkerOptions } from "groupmq" with { "resolution-mode": "import" };
import Redis from "ioredis";
import { moduleName, redis } from "../peer";

export type GroupMQ = typeof import("groupmq", { with: { "resolution-mode": "import" }});
export const groupmq: GroupMQ = require(moduleName("groupmq"));

// biome-ignore lint/suspicious/noExplicitAny: The scenarios use payloads of many types.
type Data = any;

/** GroupMQ polls, so the scenarios shorten its intervals. */
const POLLING = { blockingTimeoutSec: 0.1, schedulerIntervalMs: 50, heartbeatMs: 300 };

/** Creates a queue, and closes it and its workers after the test. */
export function setup(t: TestContext, options: Partial<QueueOptions> = {}) {
  const namespace = `test:${randomUUID()}`;
  const client = (options.redis ?? (redis && new Redis(redis))) as never;
  const queue = new groupmq.Queue<Data>({
    redis: client,
    namespace,
    schedulerLockTtlMs: 20,
    ...options,
  });
  const workers: InstanceType<GroupMQ["Worker"]>[] = [];
  t.after(async () => {
    await Promise.all(workers.map((worker) => worker.close()));
    await queue.close();
  });
  function work(
    handler: (job: Parameters<WorkerOptions<Data>["handler"]>[0]) => unknown,
    more: Partial<WorkerOptions<Data>> = {},
  ) {
    const worker = new groupmq.Worker<Data>({
      queue,
      handler: async (job) => handler(job),
      ...POLLING,
      ...more,
    });
    workers.push(worker);
    return worker;
  }
  return { queue, work, namespace, client };
}

/** Returns a promise and the function that resolves it. */
export function gate(): [opened: Promise<void>, open: () => void] {
  let open = () => {};
  const opened = new Promise<void>((resolve) => {
    open = resolve;
  });
  return [opened, open];
}

/** Forwards a local port to the server under test. `drop` breaks the open connections. */
export async function proxy(t: TestContext) {
  const target = redis?.port ?? Number(process.env.ANVILMQ_URL?.split(":").at(-1));
  const sockets = new Set<Socket>();
  const server = createServer((client) => {
    sockets.add(client.unref());
    pipeline(client, connect(target, "127.0.0.1").unref(), client, () => sockets.delete(client));
  });
  await once(server.listen(0, "127.0.0.1").unref(), "listening");
  t.after(() => server.close());
  const drop = () => {
    for (const socket of sockets) socket.destroy();
  };
  return { port: (server.address() as AddressInfo).port, drop };
}

/** Returns the queue options that select a local port. */
export function connectionTo(port: number): Partial<QueueOptions> {
  return (
    redis ? { redis: new Redis(port, "127.0.0.1") } : { connection: `127.0.0.1:${port}` }
  ) as never;
}

// The scenarios in this directory run against BullMQ on Redis and against the layer, with the same
// assertions. They are compiled with BullMQ's types, and tsconfig.layer.json checks them against
// the layer's types too.
import { randomUUID } from "node:crypto";
import type { EventEmitter } from "node:events";
import type { TestContext } from "node:test";
import type * as Bull from "bullmq";
import { moduleName, redis } from "../peer";

export { eventually } from "../peer";
export const bullmq: typeof Bull = require(moduleName("bullmq"));
export const { Job, Queue, QueueEvents, Worker } = bullmq;

const broker = new URL(`tcp://${process.env.ANVILMQ_URL ?? "unused"}`);
export const connection = redis ?? { host: broker.hostname, port: Number(broker.port) };
/** Where the two releases of BullMQ differ, the layer follows BullMQ 6. */
export const isBullmq5 = moduleName("bullmq") === "bullmq5";
export const HOUR = 3_600_000;

type Options<T> = Omit<Partial<T>, "connection">;

/** Creates a queue with a unique name. Everything is closed when the test ends. */
export function setup(
  t: TestContext,
  options: Options<Bull.QueueOptions> = {},
  name: string = randomUUID(),
  server = connection,
) {
  const shared = { connection: server, prefix: options.prefix ?? "bull" };
  const queue = new Queue(name, { ...shared, ...options });
  const workers: Bull.Worker[] = [];
  const others: { close(): Promise<void>; waitUntilReady(): Promise<unknown> }[] = [queue];
  t.after(async () => {
    await Promise.allSettled([...workers, ...others].map((client) => client.waitUntilReady()));
    await Promise.all(workers.map((worker) => worker.close(true)));
    await Promise.all(others.map((client) => client.close()));
  });
  return {
    queue,
    queueName: name,
    work(
      processor?: Bull.Processor | string | null,
      workerOptions: Options<Bull.WorkerOptions> = {},
    ): Bull.Worker {
      const worker = new Worker(name, processor, { ...shared, ...workerOptions });
      workers.push(worker);
      return worker;
    },
    /**
     * BullMQ can miss an event right after it connects, so this reads the queue's events from the
     * start.
     */
    async listen(eventOptions: Options<Bull.QueueEventsOptions> = {}): Promise<Bull.QueueEvents> {
      const events = new QueueEvents(name, { ...shared, lastEventId: "0-0", ...eventOptions });
      others.push(events);
      return events;
    },
    flows(): Bull.FlowProducer {
      const producer = new bullmq.FlowProducer(shared);
      others.push(producer);
      return producer;
    },
  };
}

/** Collects the arguments of an event, or the value that `select` takes from them. */
export function record(
  emitter: object,
  name: string,
  // biome-ignore lint/suspicious/noExplicitAny: Each event has its own arguments.
  select: (...args: any[]) => unknown = (...args) => args,
): unknown[] {
  const seen: unknown[] = [];
  (emitter as EventEmitter).on(name, (...args) => seen.push(select(...args)));
  return seen;
}

/** A promise that the test resolves, to let a processor finish. */
export function gate(): { opened: Promise<void>; open(): void } {
  let open = () => {};
  return { opened: new Promise<void>((resolve) => (open = resolve)), open: () => open() };
}

export const names = (jobs: { name: string }[]) => jobs.map(({ name }) => name);
export const named = (...jobNames: string[]) => jobNames.map((name) => ({ name, data: {} }));
export const succeed = async () => "done";
export const fail = () => Promise.reject(new Error("broken"));
export const hang = () => new Promise<never>(() => {});
export const idOf = (job: { id?: string } | undefined) => job?.id as string;
export const reload = async (queue: Bull.Queue, job: { id?: string }) =>
  (await queue.getJob(idOf(job))) as Bull.Job;

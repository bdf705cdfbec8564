// These tests run the same steps against BullMQ and against the layer in one process, and compare
// what they observe.
import assert from "node:assert/strict";
import { randomUUID } from "node:crypto";
import type { TestContext } from "node:test";
import type * as Bull from "bullmq";
import { redis } from "../peer";

/** One implementation, with clients that are closed when the test ends. */
export interface Side {
  isLayer: boolean;
  bullmq: typeof Bull;
  queue(name: string): Bull.Queue;
  worker(
    name: string,
    processor?: Bull.Processor | string | null,
    options?: Partial<Bull.WorkerOptions>,
  ): Bull.Worker;
  /** Emits every event of a new queue, once it is ready. */
  events(name: string): Bull.QueueEvents;
  flows: Bull.FlowProducer;
}

export const HOUR = 3_600_000;
/** Multiplies the number of generated cases. */
const SCALE = Number(process.env.DIFFERENTIAL_SCALE ?? 1);

/**
 * Returns the seeds of a sample. Unless the first one is set, each release of BullMQ gets different
 * ones.
 */
export function seeds(size: number): number[] {
  const length = size * SCALE;
  const defaultSeed = process.env.PEER_PACKAGE === "bullmq5" ? length + 1 : 1;
  const first = Number(process.env.DIFFERENTIAL_SEED ?? defaultSeed);
  return Array.from({ length }, (_, index) => first + index);
}

export function sides(t: TestContext): [real: Side, layer: Side] {
  const side = (module: string, connection: Bull.ConnectionOptions): Side => {
    const bullmq: typeof Bull = require(module);
    // BullMQ can miss an event right after it connects. The broker would search the events of all
    // queues for the first.
    const lastEventId = connection === redis ? "0-0" : undefined;
    const clients: { close(): Promise<void>; waitUntilReady(): Promise<unknown> }[] = [];
    const track = <T extends (typeof clients)[number]>(client: T) => {
      clients.push(client);
      return client;
    };
    t.after(async () => {
      await Promise.allSettled(clients.map((client) => client.waitUntilReady()));
      await Promise.all(clients.map((client) => client.close()));
    });
    return {
      isLayer: connection !== redis,
      bullmq,
      queue: (name) => track(new bullmq.Queue(name, { connection })),
      worker: (name, processor, options) =>
        track(new bullmq.Worker(name, processor, { ...options, connection })),
      events: (name) => track(new bullmq.QueueEvents(name, { connection, lastEventId })),
      flows: track(new bullmq.FlowProducer({ connection })),
    };
  };
  return [
    side(process.env.PEER_PACKAGE ?? "bullmq", redis ?? assert.fail("REDIS_PORT is not set")),
    side("@anvilmq/client/bullmq", { url: process.env.ANVILMQ_URL }),
  ];
}

/**
 * Runs a scenario on both sides with the same new queue name, and asserts that it returns the same
 * value.
 */
export async function compare(
  both: Side[],
  scenario: (side: Side, queueName: string) => Promise<unknown>,
  label = "",
) {
  const queueName = randomUUID();
  const [expected, actual] = await Promise.all(both.map((side) => scenario(side, queueName)));
  assert.deepEqual({ label, outcome: actual }, { label, outcome: expected });
}

/** Returns a function that chooses among values, in a sequence that depends only on the seed. */
export function seeded(seed: number): <T>(...choices: T[]) => T {
  let state = seed;
  return <T>(...choices: T[]) => {
    state = (Math.imul(state ^ (state >>> 15), 2_246_822_519) + 1_013_904_223) >>> 0;
    return choices[(state >>> 8) % choices.length] as T;
  };
}

/**
 * Returns every field of a job, in a form that leaves out only the differences that the migration
 * guide lists.
 */
export function fieldsOf(job: Bull.Job | undefined): object | undefined {
  if (!job) return undefined;
  const { queueName, prefix } = job;
  const {
    timestamp,
    processedOn,
    finishedOn,
    token,
    stacktrace,
    delay,
    debounceId,
    nextRepeatableJobId,
    ...fields
  } = JSON.parse(JSON.stringify(job));
  // BullMQ's record of why it will fail a job is internal.
  const { deferredFailure, ...others } = fields;
  // BullMQ also reports some options under their abbreviations in Redis.
  const { de, fpof, idof, rdof, cpof, kl, ...opts } = fields.opts;
  return {
    ...others,
    ...{
      queueName,
      prefix,
      opts: withoutEmpty(opts),
      delay: delay ?? 0,
      stacktrace: stacktrace?.length ?? 0,
    },
    has: Object.keys(withoutEmpty({ timestamp, processedOn, finishedOn, token })),
  };
}

function withoutEmpty(values: object): object {
  return Object.fromEntries(
    Object.entries(values).filter(([, value]) => value !== undefined && value !== null),
  );
}

import assert from "node:assert/strict";
import { test } from "node:test";
import type * as Bull from "bullmq";
import { compare, fieldsOf, HOUR, type Side, seeded, seeds, sides } from "./support";

const VALUES: Record<string, unknown[]> = {
  attempts: [0, 1, 2, 1000],
  backoff: [
    0,
    HOUR,
    { type: "fixed", delay: HOUR },
    { type: "exponential", delay: HOUR, jitter: 0 },
  ],
  delay: [0, HOUR],
  priority: [0, 1, 7, 2 ** 21 - 1],
  lifo: [true, false],
  removeOnComplete: [
    true,
    false,
    0,
    5,
    { count: 5 },
    { age: 3600 },
    { age: 3600, count: 0, limit: 10 },
  ],
  removeOnFail: [true, false, 5, { age: 3600, count: 5 }],
  keepLogs: [0, 3],
  stackTraceLimit: [0, 1],
  sizeLimit: [1, 1000],
  failParentOnFailure: [true, false],
  ignoreDependencyOnFailure: [true, false],
  removeDependencyOnFailure: [true, false],
  continueParentOnFailure: [true, false],
  telemetry: [{ metadata: "{}" }, { omitContext: true }],
  custom: ["kept"],
  deduplication: [
    ...[
      {},
      { ttl: 0 },
      { ttl: HOUR },
      { extend: true },
      { replace: true },
      { extend: true, replace: true },
    ],
    ...[
      { ttl: HOUR, extend: true, replace: true },
      { keepLastIfActive: true },
      { keepLastIfActive: true, ttl: HOUR },
    ],
    { keepLastIfActive: true, ttl: HOUR, extend: true, replace: true },
  ].map((option) => ({ id: "key", ...option })),
};

type Add = (side: Side, queue: Bull.Queue, opts: Bull.JobsOptions) => Promise<Bull.Job | undefined>;
// The guide lists deduplication in flows as unsupported.
const inFlow = (queueName: string, { deduplication, ...opts }: Bull.JobsOptions) => ({
  name: "job",
  queueName,
  data: [1],
  opts,
});
const parentOf = (queue: Bull.Queue) => ({
  name: "parent",
  queueName: `${queue.name}-parents`,
  opts: { jobId: "p" },
});
const ROUTES: Record<string, Add> = {
  add: (_, queue, opts) => queue.add("job", [1], opts),
  addBulk: async (_, queue, opts) => (await queue.addBulk([{ name: "job", data: [1], opts }]))[0],
  root: async ({ flows }, queue, opts) => (await flows.add(inFlow(queue.name, opts))).job,
  child: async ({ flows }, queue, opts) =>
    (await flows.add({ ...parentOf(queue), children: [inFlow(queue.name, opts)] })).children?.[0]
      ?.job,
};

function generate(seed: number): { route: string; opts: Bull.JobsOptions; fails: boolean } {
  const pick = seeded(seed);
  const entries = Object.entries(VALUES).filter(() => pick(true, false, false, false));
  const opts = Object.fromEntries(entries.map(([name, values]) => [name, pick(...values)]));
  // The guide says that `lifo` has no effect on a job that can be replaced.
  const { replace, keepLastIfActive } = (opts.deduplication ?? {}) as Record<string, unknown>;
  if (opts.lifo && (replace || keepLastIfActive)) opts.priority = 1;
  return {
    route: pick(...Object.keys(ROUTES)),
    opts: { ...opts, jobId: "job" },
    fails: pick(true, false),
  };
}

test("generated combinations of options give the same fields, order and outcome", async (t) => {
  const both = sides(t);
  for (const seed of seeds(15)) {
    const { route, opts, fails } = generate(seed);
    const scenario = async (side: Side, queueName: string) => {
      const [queue, worker] = [side.queue(queueName), side.worker(queueName)];
      try {
        await queue.add("earlier", {}, { jobId: "earlier", priority: opts.priority });
        const added = await (ROUTES[route] as Add)(side, queue, structuredClone(opts)).catch(
          (error: Error) => error,
        );
        if (!added || added instanceof Error)
          return [
            String(added).replace(/.*(cannot be used together|exceeds the limit).*/, "rejected"),
            await queue.count(),
          ];
        const seen: unknown[] = [
          fieldsOf(added),
          fieldsOf(await queue.getJob("job")),
          await added.getState(),
        ];
        if (opts.delay) await added.promote();
        for (const token of ["first", "second"]) {
          const job = await worker.getNextJob(token, { block: false });
          seen.push(fieldsOf(job));
          if (job.id === "job" && fails) await job.moveToFailed(new Error("broken"), token, false);
          else await job.moveToCompleted("done", token, false);
          // A retried job would be taken again.
          if (job.id === "job") break;
        }
        // A child is kept for its parent, and other jobs are removed shortly after they finish.
        const retention = fails ? opts.removeOnFail : opts.removeOnComplete;
        const isRemoved =
          retention === true || retention === 0 || (retention as { count?: number })?.count === 0;
        if (!isRemoved) seen.push(await added.getState(), fieldsOf(await queue.getJob("job")));
        return seen;
      } finally {
        await Promise.all([queue.waitUntilReady(), worker.waitUntilReady()]);
        await Promise.all([queue.close(), worker.close()]);
      }
    };
    await compare(both, scenario, JSON.stringify({ seed, route, fails, opts }));
  }
});

test("generated options are accepted in the template of a scheduler", async (t) => {
  await compare(sides(t), async (side, queueName) => {
    const queue = side.queue(queueName);
    const names = [];
    for (const seed of seeds(15)) {
      // BullMQ does not check a template, so leave out what it rejects in a job.
      const { jobId, sizeLimit, ...opts } = generate(seed).opts;
      names.push(
        (await queue.upsertJobScheduler(`s${seed}`, { pattern: "0 0 1 1 *" }, { opts })).name,
      );
    }
    return [names, await queue.getDelayedCount()];
  });
});

test("loosely typed input that BullMQ accepts is accepted", async (t) => {
  const inputs: [name: unknown, options: object][] = [
    ...["", "line\nbreak", "n".repeat(300)].map((name): [string, object] => [name, {}]),
    ...[
      ...[
        { attempts: "3" },
        { attempts: 9999 },
        { attempts: Number.MAX_SAFE_INTEGER },
        { attempts: -1 },
      ],
      ...[{ attempts: 2.5 }, { delay: -5 }],
      ...[
        { backoff: { type: "fixed", delay: "100" } },
        { backoff: { delay: 100 } },
        { backoff: 0.5 },
      ],
      ...[
        { removeOnComplete: 1e6 },
        { removeOnFail: { age: "60", count: "5" } },
        { removeOnFail: -1 },
      ],
      ...[
        { priority: -1 },
        { lifo: 1 },
        { keepLogs: 1e10 },
        { jobId: "" },
        { timestamp: Date.now() + 0.5 },
      ],
      ...[{ deduplication: { id: 7 } }, { priority: null }],
    ].map((options): [string, object] => ["job", options]),
  ];
  await compare(sides(t), async (side, queueName) => {
    const queue = side.queue(queueName);
    const seen = [];
    for (const [name, options] of inputs) {
      const { id } = await queue.add(name as string, {}, options);
      const job = await queue.getJob(id as string);
      seen.push([options, job?.name, await job?.getState()]);
    }
    return [seen, (await queue.clean(0, Infinity, "delayed")).length];
  });
});

test("the layer rejects only the deduplication settings that the guide lists", async (t) => {
  const [, layer] = sides(t);
  const queue = layer.queue("rejected-deduplication");
  for (const flag of ["extend", "replace"]) {
    const deduplication = { id: "key", ttl: HOUR, [flag]: true };
    await assert.rejects(
      queue.add("job", {}, { deduplication }),
      /extend and replace must be set together/,
    );
  }
});

for (const defaultJobOptions of [{ deduplication: { id: "report" } }, { jobId: "report" }]) {
  test(`a flow of one job with the default options ${JSON.stringify(defaultJobOptions)}`, async (t) => {
    await compare(sides(t), async (side, queueName) => {
      const options = { queuesOptions: { [queueName]: { defaultJobOptions } } } as Bull.FlowOpts;
      const first = await side.flows.add({ name: "job", queueName }, options);
      const second = await side.flows.add({ name: "job", queueName }, options);
      return {
        isSameJob: first.job.id === second.job.id,
        count: await side.queue(queueName).count(),
      };
    });
  });
}

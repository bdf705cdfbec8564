// An application's subclass can use any name that BullMQ's class does not have.
import assert from "node:assert/strict";
import { randomUUID } from "node:crypto";
import { EventEmitter, once } from "node:events";
import { readFileSync } from "node:fs";
import { dirname, join } from "node:path";
import { test } from "node:test";
import { FlowProducer, Job, Queue, QueueEvents, Worker } from "@anvilmq/client/bullmq";
import { closeAfter } from "./support";

const words = (text: string) => text.split(/\s+/);

/** The members that the manual describes, although BullMQ lacks them. */
const EXTENSIONS = {
  Queue: words("brokerName configure"),
  Worker: [],
  QueueEvents: [],
  FlowProducer: [],
  Job: words(`call cancel compensate compensateOnCancel deprecatePatch isReplaying patched receive sendMessage
    sendSignal signal sleep step waitForAny waitForSignal`),
};
/** The internal members that were released. This list never grows. */
const ALIASES = {
  Queue:
    words(`addMany addOne cleanJobs connection describe drainJobs find findScheduler keepsOutcomesForParents
    limitRate queueName removeEverything retryAll schedulerList store storeBulk storeScheduler toJob update`),
  Worker:
    words(`abandonsJobs claim connect connection onInterrupted queueName readsSchedulers retriesUnserializable
    start toJob`),
  QueueEvents: words("connection detailsOf isRunning namesOf publish"),
  FlowProducer: words("connection"),
  Job: words(`attempt brokerId childKey children complete connection describeChildFailures fail isDiscarded
    keepLogLines keepsOutcomeForParent lock owner read recordOutcome reporter requeue`),
};
const DECLARATIONS = {
  Queue: ["queue", "queue-getters", "queue-base"],
  Worker: ["worker", "queue-base"],
  QueueEvents: ["queue-events", "queue-base"],
  FlowProducer: ["flow-producer"],
  Job: ["job"],
};
type ClassName = keyof typeof DECLARATIONS;

function membersOf(object: object | null): string[] {
  return object
    ? [...Object.getOwnPropertyNames(object), ...membersOf(Object.getPrototypeOf(object))]
    : [];
}

function declaredByBullmq(className: ClassName): string[] {
  return ["bullmq", "bullmq5"].flatMap((release) =>
    DECLARATIONS[className].flatMap((file) => {
      const path = join(dirname(require.resolve(release)), `../esm/classes/${file}.d.ts`);
      const members = readFileSync(path, "utf8").matchAll(/^ {4}(?:\w+ )*(\w+)[?(<:;]/gm);
      return [...members].map(([, name]) => name as string);
    }),
  );
}

test("the classes have only BullMQ's members, the documented ones and the aliases", async (t) => {
  const queue = closeAfter(t, new Queue(randomUUID()));
  const instances = {
    Queue: queue,
    Worker: closeAfter(t, new Worker(queue.name)),
    QueueEvents: closeAfter(t, new QueueEvents(queue.name)),
    FlowProducer: closeAfter(t, new FlowProducer()),
    Job: await queue.add("job", {}),
  };
  for (const [name, instance] of Object.entries(instances)) {
    const className = name as ClassName;
    const known = [
      ...declaredByBullmq(className),
      ...membersOf(new EventEmitter()),
      ...ALIASES[className],
    ];
    const others = new Set(membersOf(instance).filter((member) => !known.includes(member)));
    assert.deepEqual([name, ...[...others].sort()], [name, ...EXTENSIONS[className]]);
  }
});

test("jobs run without any alias being read", async (t) => {
  const reads: string[] = [];
  for (const [name, { prototype }] of Object.entries({
    Queue,
    Worker,
    QueueEvents,
    FlowProducer,
    Job,
  })) {
    for (const alias of ALIASES[name as ClassName]) {
      const original = Object.getOwnPropertyDescriptor(prototype, alias);
      Object.defineProperty(prototype, alias, {
        configurable: true,
        get: () => reads.push(`${name}.${alias}`),
      });
      t.after(() =>
        original
          ? Object.defineProperty(prototype, alias, original)
          : Reflect.deleteProperty(prototype, alias),
      );
    }
  }
  const queue = closeAfter(t, new Queue(randomUUID()));
  const events = closeAfter(t, new QueueEvents(queue.name));
  const processor = async (job: Job) => {
    await Promise.all([job.log("line"), job.updateProgress(1), job.getChildrenValues()]);
    if (!job.attemptsMade && job.opts.attempts) throw new Error("broken");
  };
  closeAfter(t, new Worker(queue.name, processor));
  const child = { name: "child", queueName: queue.name };
  const flow = await closeAfter(t, new FlowProducer()).add({
    ...child,
    name: "parent",
    children: [child],
  });
  const jobs = [
    flow.job,
    await queue.add("retried", {}, { attempts: 2 }),
    await queue.upsertJobScheduler("hourly", { every: 3_600_000 }),
    ...(await queue.addBulk([{ name: "bulk", data: {} }])),
  ];
  await Promise.all(jobs.map((job) => job.waitUntilFinished(events)));
  await queue.setGlobalRateLimit(10, 1000);
  await queue.getJobs();
  await queue.retryJobs();
  await queue.clean(0, 0);
  await queue.drain();
  await queue.obliterate();
  assert.deepEqual(reads, []);
});

test("a subclass redefines an alias as a method or a field", async (t) => {
  class MailQueue extends Queue {
    override connection = "smtp";
    override addMany(names: string[]) {
      return this.addBulk(names.map((name) => ({ name, data: {} })));
    }
  }
  class MailWorker extends Worker {
    override claim = () => "mine";
    override start() {
      this.queueName = "assigned";
      void this.run();
    }
  }
  const queue = closeAfter(t, new MailQueue(randomUUID()));
  const worker = closeAfter(t, new MailWorker(queue.name, async () => "sent", { autorun: false }));
  const completed = once(worker, "completed");
  worker.start();
  await queue.addMany(["welcome"]);
  const [job, result] = await completed;
  assert.deepEqual([job.queueName, result], [queue.name, "sent"]);
  assert.deepEqual(
    [queue.connection, worker.claim(), worker.queueName],
    ["smtp", "mine", "assigned"],
  );
});

test("an alias still reaches its internal member", async (t) => {
  class Finder extends Queue {
    async nameOf(id: string): Promise<string> {
      return (await super.find(id)).name;
    }
  }
  const queue = closeAfter(t, new Finder(randomUUID()));
  const job = await queue.store("stored", {}, {});
  assert.equal(await queue.nameOf(job.id), "stored");
});

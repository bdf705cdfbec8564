// An application's subclass can use any name that BullMQ's class does not have.
import assert from "node:assert/strict";
import { randomUUID } from "node:crypto";
import { EventEmitter, once } from "node:events";
import { readFileSync } from "node:fs";
import { dirname, join } from "node:path";
import { test } from "node:test";
import { FlowProducer, Queue, QueueEvents, Worker } from "@anvilmq/client/bullmq";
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

test("the classes have only BullMQ's members and the documented ones", async (t) => {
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
    const known = [...declaredByBullmq(className), ...membersOf(new EventEmitter())];
    const others = new Set(membersOf(instance).filter((member) => !known.includes(member)));
    assert.deepEqual([name, ...[...others].sort()], [name, ...EXTENSIONS[className]]);
  }
});

test("a subclass uses the name of an internal member for a method or a field", async (t) => {
  class MailQueue extends Queue {
    connection = "smtp";
    addMany(names: string[]) {
      return this.addBulk(names.map((name) => ({ name, data: {} })));
    }
  }
  class MailWorker extends Worker {
    queueName = "";
    claim = () => "mine";
    start() {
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

// A service that stops responding for a while, and then makes one call. It prints the outcome of
// its job.
import { connection, HOUR, Queue, Worker } from "./support";

const [queueName, pause, call, pauseMs] = process.argv.slice(2) as [string, string, string, string];
const queue = new Queue(queueName, { connection });

async function processor() {
  const delayed = await queue.add("delayed", {}, { delay: HOUR });
  await worker.pause(true);
  if (pause === "frozen") process.kill(process.pid, "SIGSTOP");
  else Atomics.wait(new Int32Array(new SharedArrayBuffer(4)), 0, 0, Number(pauseMs));
  await (call === "add" ? queue.add("follow-up", {}) : delayed.promote());
}

async function report(outcome: string) {
  console.log(outcome);
  await Promise.all([worker.close(), queue.close()]);
}

const worker = new Worker(queueName, processor, { connection, lockDuration: 120_000 });
worker.on("completed", () => report("completed"));
worker.on("failed", (_, error) => report(error.message));
worker.on("error", () => {});

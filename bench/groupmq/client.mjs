// The GroupMQ counterpart of bench/client.py, with the same protocol: node client.mjs PORT AUTO_BATCH ROLE CONFIG
import { openSync, writeSync } from "node:fs";
import { createInterface } from "node:readline";
import { Queue, Worker } from "groupmq";
import Redis from "ioredis";

const WARM_UP = 2 ** 31;
const [port, autoBatch, role, configJson] = process.argv.slice(2);
const config = JSON.parse(configJson);
const input = createInterface({ input: process.stdin }).on("close", () => process.exit());
const commands = input[Symbol.asyncIterator]();
const redis = new Redis({ host: "127.0.0.1", port: Number(port), maxRetriesPerRequest: null });
const queue = new Queue({ redis, namespace: "bench", autoBatch: autoBatch === "1" });

const nowNs = () => Number(process.hrtime.bigint());
const microsSince = (ns) => Math.round((nowNs() - ns) / 1e3);

function cpuSeconds(since) {
  const { user, system } = process.cpuUsage(since);
  return (user + system) / 1e6;
}

async function produce() {
  const item = (n, pad) => ({ producer: config.index, n, due_ns: nowNs(), pad });
  const pad = "x".repeat(Math.max(0, config.payload - JSON.stringify(item(10_000, "")).length));
  const add = (n) => queue.add({ groupId: `${config.index}-${n % config.groups}`, data: item(n, pad) });
  for (let n = 0; n < 8; n++) await add(WARM_UP + n);
  console.log("ready");
  await commands.next();
  const cpu = process.cpuUsage();
  const began_ns = nowNs();
  const ack_us = [];
  let next = 0;
  async function addSequentially() {
    while (next < config.jobs) {
      const sent = nowNs();
      await add(next++);
      ack_us.push(microsSince(sent));
    }
  }
  await Promise.all(Array.from({ length: config.inflight }, addSequentially));
  return { acked: ack_us.length, began_ns, ended_ns: nowNs(), cpu_s: cpuSeconds(cpu), ack_us };
}

async function work() {
  const [keys, wait_us, started_ns] = [[], [], []];
  let handled = 0n;
  async function handler({ data }) {
    handled++;
    if (data.n >= WARM_UP) return;
    keys.push(data.producer * 2 ** 32 + data.n);
    wait_us.push(microsSince(data.due_ns));
    started_ns.push(nowNs());
  }
  new Worker({ queue, handler, concurrency: config.concurrency });
  const tally = openSync(config.tally, "r+");
  setInterval(() => writeSync(tally, BigUint64Array.of(handled), 0, 8, config.index * 8), 10);
  console.log("ready");
  await commands.next();
  const cpu = process.cpuUsage();
  await commands.next();
  return { keys, wait_us, started_ns, cpu_s: cpuSeconds(cpu) };
}

console.log(JSON.stringify(await (role === "producer" ? produce() : work())));

// The Node.js counterpart of bench/client.py, with the same protocol: node client.mjs LIBRARY ADDRESS ROLE CONFIG
import { randomUUID } from "node:crypto";
import { openSync, writeSync } from "node:fs";
import { createInterface } from "node:readline";
import { setTimeout as sleep } from "node:timers/promises";

const QUEUE = "bench";
const MAX_ATTEMPTS = 5;
const WARM_UP = 2 ** 31;
const WARM_UP_INFLIGHT = 8;
const [library, address, role, configJson] = process.argv.slice(2);
const config = JSON.parse(configJson);
const [host, port] = address.split(":");
const redisOptions = { host, port: Number(port), maxRetriesPerRequest: null };
const input = createInterface({ input: process.stdin }).on("close", () => process.exit());
const commands = input[Symbol.asyncIterator]();

const nowNs = () => Number(process.hrtime.bigint());
const microsSince = (ns) => Math.round((nowNs() - ns) / 1e3);
const groupOf = (item) => `${config.index}-${item.n % (config.groups || WARM_UP)}`;

function traceparent() {
  const id = randomUUID().replaceAll("-", "");
  return `00-${id}-${id.slice(16)}-01`;
}

// The options of the standard job. BullMQ keeps trace context in `telemetry.metadata`.
function jobOptions() {
  const headers = { traceparent: traceparent() };
  return library === "anvilmq"
    ? { attempts: MAX_ATTEMPTS, headers }
    : { attempts: MAX_ATTEMPTS, telemetry: { metadata: JSON.stringify(headers) } };
}

function cpuSeconds(since) {
  const { user, system } = process.cpuUsage(since);
  return (user + system) / 1e6;
}

// Builds a flow with one root and three inner nodes, which share the remaining nodes as leaves.
function tree(items) {
  const [root, ...rest] = items.map((data) => ({ name: "item", queueName: QUEUE, data, opts: jobOptions() }));
  root.children = rest.splice(0, 3);
  for (const [index, inner] of root.children.entries()) inner.children = rest.filter((_, n) => n % 3 === index);
  return root;
}

// AnvilMQ and BullMQ have the same interface.
function useQueueApi({ Queue, Worker, FlowProducer }, connection, workerOptions) {
  const queue = role === "producer" && new Queue(QUEUE, { connection });
  const flows = config.mode === "flow" && new FlowProducer({ connection });
  return {
    add: ([item]) => queue.add("item", item, jobOptions()),
    grouped: ([item]) => queue.add("item", item, { ...jobOptions(), groupId: groupOf(item) }),
    bulk: (items) => queue.addBulk(items.map((data) => ({ name: "item", data, opts: jobOptions() }))),
    flow: (items) => flows.add(tree(items)),
    work: (handler) => new Worker(QUEUE, handler, { connection, concurrency: config.concurrency, ...workerOptions }),
  };
}

async function useGroupMqOnRedis(autoBatch) {
  const [api, { default: Redis }] = await Promise.all([import("groupmq"), import("ioredis")]);
  return useGroupMq(api, { redis: new Redis(redisOptions), autoBatch });
}

function useGroupMq({ Queue, Worker }, options) {
  const queue = new Queue({ namespace: QUEUE, ...options });
  // GroupMQ requires a group, so each unordered job gets its own.
  const add = ([item]) => queue.add({ groupId: groupOf(item), data: item, maxAttempts: MAX_ATTEMPTS });
  return { add, grouped: add, work: (handler) => new Worker({ queue, handler, concurrency: config.concurrency }) };
}

// These are the settings that Graphile Worker's performance page recommends. Its address is a connection string.
async function useGraphile() {
  const { Logger, makeWorkerUtils, run } = await import("graphile-worker");
  const batching = { localQueue: { size: 500 }, completeJobBatchDelay: 0, failJobBatchDelay: 0 };
  const worker = { connectionString: address, concurrentJobs: 24, maxPoolSize: 25, ...batching };
  const options = { preset: { worker }, logger: new Logger(() => () => {}) };
  const utils = await makeWorkerUtils(options);
  await utils.migrate();
  const spec = { maxAttempts: MAX_ATTEMPTS };
  return {
    add: ([item]) => utils.addJob("item", item, spec),
    bulk: (items) => utils.addJobs(items.map((payload) => ({ identifier: "item", payload, ...spec }))),
    work: (handler) => run({ ...options, crontab: "", taskList: { item: (data) => handler({ data }) } }),
  };
}

// A work queue stream with one shared pull consumer. A bulk add publishes its messages concurrently.
async function useNats() {
  const [{ connect, headers }, api] = await Promise.all([import("@nats-io/transport-node"), import("@nats-io/jetstream")]);
  const manager = await api.jetstreamManager(await connect({ servers: address }));
  const stream = manager.jetstream();
  await manager.streams.add({ name: QUEUE, subjects: [QUEUE], retention: "workqueue", storage: "file" });
  function publish(item) {
    const options = { headers: headers(), timeout: 60_000 };
    options.headers.set("traceparent", traceparent());
    return stream.publish(QUEUE, JSON.stringify(item), options);
  }
  async function work(handler) {
    await manager.consumers.add(QUEUE, { durable_name: QUEUE, ack_policy: "explicit", max_deliver: MAX_ATTEMPTS });
    const consumer = await stream.consumers.get(QUEUE, QUEUE);
    const callback = (message) => void handler({ data: message.json() }).then(() => message.ack());
    await consumer.consume({ max_messages: config.concurrency, callback });
  }
  return { add: ([item]) => publish(item), bulk: (items) => Promise.all(items.map(publish)), work };
}

const retention = config.keep_completed ? { removeOnComplete: { count: config.keep_completed } } : {};
const client = await {
  anvilmq: async () => useQueueApi(await import("@anvilmq/client"), address, { prefetch: config.prefetch }),
  "bullmq-layer": async () => useQueueApi(await import("@anvilmq/client/bullmq"), address, { prefetch: config.prefetch }),
  "groupmq-layer": async () => useGroupMq(await import("@anvilmq/client/groupmq"), { connection: address }),
  bullmq: async () => useQueueApi(await import("bullmq"), redisOptions, retention),
  groupmq: () => useGroupMqOnRedis(false),
  "groupmq-batched": () => useGroupMqOnRedis(true),
  graphile: useGraphile,
  nats: useNats,
}[library]();

async function produce() {
  const bare = JSON.stringify({ producer: config.index, n: 10_000, due_ns: nowNs(), pad: "" });
  const pad = "x".repeat(Math.max(0, config.payload - bare.length));
  const item = (n, due_ns) => ({ producer: config.index, n, due_ns, pad });
  const ack_us = [];
  let next = 0;

  async function send(add, count, dueNs) {
    await add(Array.from({ length: count }, () => item(next++, dueNs)));
    const taken = microsSince(dueNs);
    for (let n = 0; n < count; n++) ack_us.push(taken);
  }

  async function addSequentially() {
    const add = config.mode === "blocking" ? client.add : client[config.mode];
    const size = config.mode === "bulk" || config.mode === "flow" ? config.batch : 1;
    while (next < config.jobs) await send(add, Math.min(size, config.jobs - next), nowNs());
  }

  async function addAtRate() {
    const start = nowNs() + 1e7;
    const calls = [];
    while (next < config.jobs) {
      const dueNs = Math.round(start + ((next + config.phase) * 1e9) / config.rate);
      while (dueNs > nowNs()) await sleep(Math.ceil((dueNs - nowNs()) / 1e6));
      calls.push(send(client.add, 1, dueNs));
    }
    await Promise.all(calls);
  }

  for (let first = 0; first < config.warm_up; first += WARM_UP_INFLIGHT) {
    const length = Math.min(WARM_UP_INFLIGHT, config.warm_up - first);
    await Promise.all(Array.from({ length }, (_, n) => client.add([item(WARM_UP + first + n, nowNs())])));
  }
  console.log("ready");
  await commands.next();
  const [cpu, began_ns] = [process.cpuUsage(), nowNs()];
  await (config.mode === "rate" ? addAtRate() : Promise.all(Array.from({ length: config.inflight }, addSequentially)));
  return { acked: ack_us.length, began_ns, ended_ns: nowNs(), cpu_s: cpuSeconds(cpu), ack_us };
}

async function work() {
  const [keys, wait_us, started_ns] = [[], [], []];
  let handled = 0;
  const worker = client.work(async ({ data }) => {
    handled++;
    if (data.n >= WARM_UP) return;
    keys.push(data.producer * 2 ** 32 + data.n);
    wait_us.push(microsSince(data.due_ns));
    started_ns.push(nowNs());
    if (config.handler_ms) await sleep(config.handler_ms);
  });
  const tally = openSync(config.tally, "r+");
  setInterval(() => writeSync(tally, BigUint64Array.of(BigInt(handled)), 0, 8, config.index * 8), 25);
  console.log("ready");
  await commands.next();
  const cpu = process.cpuUsage();
  await commands.next();
  const cpu_s = cpuSeconds(cpu);
  // A job that is still running would stall, and be handled again in a later run on the same server.
  if (config.handler_ms) await worker.close();
  return { keys, wait_us, started_ns, cpu_s };
}

console.log(JSON.stringify(await (role === "producer" ? produce() : work())));

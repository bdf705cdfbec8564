#!/usr/bin/env node
import { parseArgs } from "node:util";
import { QueueName } from "../bullmq/client";
// The anvilmq-copy-bullmq command.
import type { Limits } from "../generated/api";
import { Connection } from "../transport/connection";
import { readSettings } from "../transport/settings";
import { type Copy, copyJobs } from "./jobs";
import { Report } from "./report";
import { copySchedulers } from "./schedulers";
import { loadPackage, Source } from "./source";

const USAGE = `Usage: anvilmq-copy-bullmq [options] QUEUE...

Copy the unfinished jobs, failed jobs and job schedulers of BullMQ queues to AnvilMQ.
Redis is only read, and repeating the command adds no job twice.

Options:
  --redis URL        Redis to read, as redis://host:port/db or rediss://. Defaults to REDIS_URL.
  --url URL          Broker to write to. Defaults to ANVILMQ_URL, and then to localhost:50051.
  --prefix PREFIX    BullMQ's key prefix. Defaults to bull.
  --package NAME     Name or path of the BullMQ package. Defaults to bullmq.
  --dry-run          Report what would be copied, and write nothing.
  --ignore-workers   Copy even if BullMQ workers are connected. They may run the same jobs.
  --verbose          List every affected ID instead of the first 10.
  -h, --help         Show this help.

The exit status is 0 on success, 1 on an error, 2 on incorrect usage, and 3 if any job or scheduler was skipped.`;

enum Exit {
  SUCCESS = 0,
  ERROR = 1,
  USAGE = 2,
  SKIPPED = 3,
}

type Arguments = ReturnType<typeof readArguments>;

function readArguments() {
  const { values, positionals } = parseArgs({
    allowPositionals: true,
    options: {
      redis: { type: "string", default: process.env.REDIS_URL ?? "" },
      url: { type: "string" },
      prefix: { type: "string" },
      package: { type: "string", default: "bullmq" },
      "dry-run": { type: "boolean", default: false },
      "ignore-workers": { type: "boolean", default: false },
      verbose: { type: "boolean", default: false },
      help: { type: "boolean", short: "h" },
    },
  });
  if (!values.help) {
    if (!positionals.length) throw new TypeError("name at least one queue");
    if (!/^rediss?:\/\//.test(values.redis))
      throw new TypeError("set --redis or REDIS_URL to redis://host:port");
  }
  const queues = positionals.map((name) => new QueueName(name, values.prefix));
  return { ...values, queues, settings: readSettings(values.url) };
}

async function copyQueues(args: Arguments, connection: Connection): Promise<Exit> {
  const bullmq = loadPackage(args.package);
  const limits = (await connection.call("GetServerInfo", {})).limits as Limits;
  let exit = Exit.SUCCESS;
  for (const target of args.queues) {
    const source = await Source.open(bullmq, args.redis, target.name, target.prefix);
    const dryRun = args["dry-run"];
    const report = new Report(target.name, { dryRun, verbose: args.verbose });
    try {
      await checkSource(source, !dryRun && !args["ignore-workers"]);
      await copyQueue({
        source,
        target,
        connection,
        maxPayloadBytes: limits.maxPayloadBytes,
        dryRun,
        report,
      });
    } finally {
      await source.queue.close().catch(() => {});
    }
    report.print();
    if (!report.isComplete) exit = Exit.SKIPPED;
  }
  return exit;
}

async function checkSource(source: Source, rejectsWorkers: boolean): Promise<void> {
  const { name, qualifiedName } = source.queue;
  if (!(await source.exists()))
    throw new Error(`Redis has no queue ${qualifiedName}. Check the name and --prefix.`);
  const workers = await source.countWorkers();
  if (workers === 0) return;
  const problem = workers
    ? `BullMQ workers are connected to ${name}`
    : "Redis does not list its clients";
  const advice = workers ? "Stop them" : "Stop all BullMQ workers and add --ignore-workers";
  const message = `${problem}, so jobs could run in both systems. ${advice}.`;
  if (rejectsWorkers) throw new Error(message);
  if (workers) console.error(`warning: ${message}`);
}

async function copyQueue(copy: Copy): Promise<void> {
  await copyJobs(copy, await copySchedulers(copy));
  const { report, source } = copy;
  const [completed, { paused, concurrency, max }] = await Promise.all([
    source.queue.getCompletedCount(),
    source.readMeta(),
  ]);
  if (completed)
    report.omit("completed jobs. A job that is added with one of their IDs runs again");
  if (paused) report.omit("the pause. Call queue.pause if the queue must stay paused");
  if (concurrency)
    report.omit(`the global concurrency of ${concurrency}. Call queue.setGlobalConcurrency`);
  if (max) report.omit("the global rate limit. Call queue.setGlobalRateLimit");
}

async function main(): Promise<Exit> {
  let args: Arguments;
  try {
    args = readArguments();
  } catch (error) {
    console.error(
      `error: ${(error as Error).message}\nRun anvilmq-copy-bullmq --help for the options.`,
    );
    return Exit.USAGE;
  }
  if (args.help) {
    console.log(USAGE);
    return Exit.SUCCESS;
  }
  let connection: Connection | undefined;
  try {
    connection = new Connection(args.settings);
    return await copyQueues(args, connection);
  } catch (error) {
    console.error(`error: ${(error as Error).message}`);
    return Exit.ERROR;
  } finally {
    connection?.close();
  }
}

void main().then((exit) => (process.exitCode = exit));

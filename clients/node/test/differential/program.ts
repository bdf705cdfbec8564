// Generates random programs for one queue. A program is plain data, so that a failure can print it.
import type * as Bull from "bullmq";
import { HOUR, seeded } from "./support";

/** The payload, which tells the processor what to do. */
export interface Script {
  /** Number of attempts that throw. */
  failures?: number;
  isUnrecoverable?: boolean;
  /** Reports three values, either in turn, concurrently or without awaiting them. */
  progress?: "sequential" | "concurrent" | "unawaited";
  /** Occupies the worker until the next `release`. */
  blocks?: boolean;
}

/** Each job has its own name, which identifies it on both sides. */
export interface NewJob {
  name: string;
  data: Script;
  opts: Bull.JobsOptions;
  children?: NewJob[];
}

export interface Upsert {
  kind: "upsert";
  id: string;
  repeat: { every: number } | { pattern: string; tz: string };
  /**
   * Hours from the start of the program until `startDate`. With "soon", the program waits until
   * that run is due.
   */
  start?: number | "soon" | undefined;
  data: Script;
}

export type Call =
  | { kind: "add" | "addFlow"; job: NewJob }
  | { kind: "addBulk"; jobs: NewJob[] }
  | Upsert
  | { kind: "removeScheduler"; id: string }
  | { kind: "retry" | "promote" | "remove"; name: string }
  | {
      kind:
        | "pause"
        | "resume"
        | "startWorker"
        | "stopWorker"
        | "pauseWorker"
        | "resumeWorker"
        | "block"
        | "release";
    };

const LENGTH = 16;
const SHORT_BACKOFF_MS = 20;
export const SCHEDULER_IDS = ["sync", "report"];

export function flatten(job: NewJob): NewJob[] {
  return [job, ...(job.children ?? []).flatMap(flatten)];
}

export function jobsOf(call: Call): NewJob[] {
  if (call.kind === "addBulk") return call.jobs;
  return "job" in call ? [call.job] : [];
}

export function generate(seed: number): Call[] {
  const pick = seeded(seed);
  const names: string[] = [];
  const intervals = new Map<string, number>();

  function newScript(): Script {
    const outcome = pick<Script>(
      {},
      {},
      {},
      { failures: 1 },
      { failures: 2 },
      { failures: 9, isUnrecoverable: true },
    );
    const progress = pick<Script["progress"]>(
      undefined,
      undefined,
      undefined,
      "sequential",
      "concurrent",
      "unawaited",
    );
    return progress ? { ...outcome, progress } : outcome;
  }

  function newJob(...choices: Bull.JobsOptions[]): NewJob {
    const name = `job${names.length}`;
    names.push(name);
    const opts = {
      ...pick<Bull.JobsOptions>(
        {},
        {},
        {},
        { priority: 1 },
        { priority: 2 },
        { lifo: true },
        { delay: HOUR },
      ),
      ...pick<Bull.JobsOptions>(
        {},
        { attempts: 2 },
        { attempts: 3, backoff: pick(SHORT_BACKOFF_MS, HOUR) },
      ),
      ...pick(...choices),
    };
    return { name, data: newScript(), opts };
  }

  function newSingleJob(): NewJob {
    const identities = [
      { jobId: "first" },
      { jobId: "user:7:mail" },
      { deduplication: { id: "key" } },
    ];
    return newJob({}, {}, {}, { removeOnComplete: true }, { removeOnFail: true }, ...identities);
  }

  function newFlow(depth: number, isChild = false): NewJob {
    const policies = [
      { failParentOnFailure: true },
      { ignoreDependencyOnFailure: true },
      { removeDependencyOnFailure: true },
    ];
    const job = newJob({}, ...(isChild ? policies : []));
    if (depth)
      job.children = Array.from({ length: pick(1, 2) }, () => newFlow(pick(0, depth - 1), true));
    return job;
  }

  function newUpsert(id: string): Upsert {
    const data = pick<Script>({}, {}, { progress: "concurrent" }, { failures: 1 });
    if (pick(true, false, false, false, false)) {
      return {
        kind: "upsert",
        id,
        repeat: { pattern: pick("0 0 1 1 *", "0 0 1 7 *"), tz: "UTC" },
        data,
      };
    }
    // An application usually repeats its upsert, at most with another `startDate`.
    const newInterval = pick(24, 48) * HOUR;
    const every = pick(newInterval, intervals.get(id) ?? newInterval);
    intervals.set(id, every);
    return {
      kind: "upsert",
      id,
      repeat: { every },
      start: pick<Upsert["start"]>(undefined, "soon", "soon", 2, 5),
      data,
    };
  }

  function newCalls(): Call[] {
    const id = pick(...SCHEDULER_IDS);
    const choices: (() => Call[])[] = [
      () => [{ kind: "add", job: newSingleJob() }],
      () => [{ kind: "add", job: newSingleJob() }],
      () => [{ kind: "addBulk", jobs: [newSingleJob(), newSingleJob(), newSingleJob()] }],
      () => [{ kind: "addFlow", job: newFlow(pick(1, 2)) }],
      () => [newUpsert(id)],
      () => [newUpsert(id), pick<Call>(newUpsert(id), { kind: "removeScheduler", id })],
      () => [{ kind: "removeScheduler", id }],
      () =>
        names.length ? [{ kind: pick("retry", "promote", "remove"), name: pick(...names) }] : [],
      () => [{ kind: pick("pause", "resume", "resume", "pauseWorker", "resumeWorker") }],
      () => [{ kind: pick("startWorker", "startWorker", "stopWorker") }],
      () => [{ kind: pick("block", "block", "release") }],
    ];
    return pick(...choices)();
  }

  const calls: Call[] = [];
  while (calls.length < LENGTH) calls.push(...newCalls());
  return [...calls, { kind: "resume" }, { kind: "startWorker" }];
}

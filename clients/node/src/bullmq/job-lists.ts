// Reads ranges of BullMQ's lists of jobs, without downloading the rest of a list.

import { Semaphore } from "../common/async";
import type { Init } from "../common/payloads";
import { oneOf } from "../common/validation";
import * as api from "../generated/api";
import { STATES } from "../jobs/job";
import { listJobs } from "../queries/listing";
import { readJob } from "../queries/lookup";
import { resolveRange, selectRange } from "../queues/ranges";
import type { SchedulerList } from "../queues/schedulers";
import type { Connection } from "../transport/connection";
import type { JobState } from "./job";
import { readOptions } from "./job-options";

export type JobType = JobState | "wait" | "paused" | "repeat";

/** A scheduler's next run, among the delayed jobs. */
export type Upcoming = { scheduler: api.Scheduler; dueAtMs: number };
export type Entry = api.Job | Upcoming;

/** One list of one queue. */
export interface JobList {
  connection: Connection;
  queue: string;
  type: JobType;
  view: api.JobView;
  nextRuns: SchedulerList | undefined;
  /** Returns the length of the list, including `nextRuns`. */
  count(): Promise<number>;
}

const MAX_SORTED_JOBS = 200;
const ALL_TYPES: JobState[] = [
  "active",
  "completed",
  "delayed",
  "failed",
  "prioritized",
  "waiting",
  "waiting-children",
];
const checkType = oneOf(...ALL_TYPES, "wait", "paused", "repeat");

/**
 * Returns the filter for one of BullMQ's lists. Jobs in a paused queue are waiting, so that list is
 * always empty.
 */
export function toFilter(type: JobType): Init<api.JobFilter> | undefined {
  checkType(type, "type");
  if (type === "paused" || type === "repeat") return undefined;
  if (type === "failed") return { states: [STATES.failed, STATES.cancelled] };
  if (type !== "wait" && type !== "waiting" && type !== "prioritized")
    return { states: [STATES[type]] };
  return { states: [STATES.waiting], prioritized: type === "prioritized" };
}

export function toTypes(types: JobType | JobType[] | undefined): JobType[] {
  const distinct = [...new Set([types ?? []].flat())];
  return distinct.length ? distinct : ALL_TYPES;
}

/** Returns an inclusive range. Negative positions count from the end. */
export async function readRange(
  list: JobList,
  start: number,
  end: number,
  asc: boolean,
): Promise<Entry[]> {
  if (start < 0 && end < 0) return (await readRange(list, -end - 1, -start - 1, !asc)).reverse();
  const { connection, type, view } = list;
  const filter = toFilter(type);
  if (!filter) return [];
  const isWaiting = filter.prioritized !== undefined;
  const byFinishTime = type === "completed" || type === "failed";
  const query = { filter: { ...filter, queue: list.queue }, byFinishTime, view };
  const needsSorting = isWaiting || type === "delayed";
  const length = needsSorting || start < 0 || end < -1 ? await list.count() : Infinity;
  const [first, last] = resolveRange(start, end, length);
  if (end >= 0 && last < first) return [];

  // The broker lists unfinished jobs by creation time, so only a list that is read whole can be put
  // in run order.
  const isMostOfList = 2 * (Math.min(last + 1, length) - first) >= length;
  if (needsSorting && (isMostOfList || length <= MAX_SORTED_JOBS)) {
    const omitPayloads = !isMostOfList || view === api.JobView.BASIC;
    const jobs = await listJobs(connection, {
      ...query,
      view: api.JobView.FULL,
      omitPayloads,
      oldestFirst: true,
    });
    const sorted = isWaiting
      ? inRunOrder(jobs)
      : [...jobs, ...(await readNextRuns(list))].sort((a, b) => a.dueAtMs - b.dueAtMs);
    const selected = selectRange<Entry>(sorted, start, end, asc);
    return omitPayloads && view === api.JobView.FULL
      ? loadPayloads(connection, selected)
      : selected;
  }

  // The next runs count as the oldest entries.
  const runCount = (await list.nextRuns?.count()) ?? 0;
  const [runsAt, jobsAt] = asc ? [0, runCount] : [length - runCount, 0];
  const runs =
    runCount && last >= runsAt
      ? await readNextRuns(list, Math.max(0, first - runsAt), last - runsAt, asc)
      : [];
  const [from, to] = [Math.max(0, first - jobsAt), last - jobsAt];
  const jobs =
    to < from
      ? []
      : await listJobs(connection, { ...query, oldestFirst: asc }, from, end === -1 ? -1 : to);
  return asc ? [...runs, ...jobs] : [...jobs, ...runs];
}

async function readNextRuns(
  { nextRuns }: JobList,
  start?: number,
  end?: number,
  asc?: boolean,
): Promise<Upcoming[]> {
  return ((await nextRuns?.read(start, end, asc)) ?? []).map((scheduler) => ({
    scheduler,
    dueAtMs: scheduler.nextTickAtMs,
  }));
}

/** Orders waiting jobs as they will run, given that they are listed by creation time. */
function inRunOrder(jobs: api.Job[]): api.Job[] {
  const isLifo = new Set(jobs.filter((job) => !job.priority && readOptions(job).lifo));
  const ordered = [...[...isLifo].reverse(), ...jobs.filter((job) => !isLifo.has(job))];
  return ordered.sort((a, b) => a.priority - b.priority);
}

async function loadPayloads(connection: Connection, entries: Entry[]): Promise<Entry[]> {
  const reads = new Semaphore(16);
  const load = (entry: Entry) =>
    "jobId" in entry ? reads.run(() => readJob(connection, entry.jobId)) : entry;
  return (await Promise.all(entries.map(load))).flatMap((entry) => entry ?? []);
}

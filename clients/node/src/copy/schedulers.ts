// Copies BullMQ's job schedulers and repeatable jobs, so that each continues with the run that was
// due next.
import { status } from "@grpc/grpc-js";
import type * as bullmq from "bullmq";
import type { RepeatOptions } from "../bullmq/job-options";
import { type JobsOptions, toSpec } from "../bullmq/job-options";
import { toRepeatKey, toRepeatSchedule } from "../bullmq/repeatables";
import { normalize, toSchedule, toSchedulerName } from "../bullmq/schedulers";
import { AnvilError, ignoreNotFound } from "../common/errors";
import type { Init } from "../common/payloads";
import { ConcurrencyPolicy, type SchedulerSpec } from "../generated/api";
import { type Copy, toOptions } from "./jobs";

/** A scheduler or a repeatable job. */
interface Stored {
  key: string;
  /**
   * The schedule that the application gave, so that repeating its call leaves the copy's timing
   * unchanged.
   */
  repeat: RepeatOptions;
  next: number;
  /** Number of runs, including the upcoming one. */
  count: number;
}

/**
 * Returns the IDs of the jobs that BullMQ has added for upcoming runs. The broker's schedulers add
 * those themselves.
 */
export async function copySchedulers(copy: Copy): Promise<Set<string>> {
  const { source, report } = copy;
  const upcomingIds = new Set<string>();
  for (const [key, next] of await source.listSchedules()) {
    const [scheduler, upcoming] = await Promise.all([
      source.readScheduler(key),
      source.readUpcoming(key, next),
    ]);
    if (!upcoming && !scheduler && isOldKey(key)) {
      report.skip("schedulers", key, "its next run was not found. Add it again");
      continue;
    }
    const given: RepeatOptions =
      scheduler ?? (upcoming?.opts as JobsOptions | undefined)?.repeat ?? {};
    // The last run of a scheduler that has ended is an ordinary job.
    if (!upcoming || upcoming.attemptsMade || hasEnded(given)) {
      report.omit("schedulers that have ended", key);
      continue;
    }
    upcomingIds.add(upcoming.id as string);
    try {
      const stored = scheduler
        ? fromScheduler(scheduler, next)
        : fromRepeatable(key, upcoming.name, given, next);
      const spec = convert(copy, stored, upcoming);
      await addScheduler(copy, stored, spec);
    } catch (error) {
      if (error instanceof AnvilError && error.code !== status.INVALID_ARGUMENT) throw error;
      report.skip("schedulers", key, (error as Error).message);
    }
  }
  return upcomingIds;
}

/** Older releases use a list of the job's options as its key. */
function isOldKey(key: string): boolean {
  return key.split(":").length > 4;
}

function hasEnded({ endDate }: RepeatOptions): boolean {
  return Boolean(endDate && +new Date(endDate) < Date.now());
}

function fromScheduler(scheduler: bullmq.JobSchedulerJson, next: number): Stored {
  const {
    key,
    pattern,
    every,
    tz,
    limit,
    startDate,
    endDate,
    iterationCount: count = 1,
  } = scheduler;
  return { key, repeat: normalize({ pattern, every, tz, limit, startDate, endDate }), next, count };
}

function fromRepeatable(key: string, name: string, given: RepeatOptions, next: number): Stored {
  const { jobId, count = 1, offset } = given;
  // The application's next add derives the current form of the key from the options.
  const currentKey = isOldKey(key) && !given.key ? toRepeatKey(name, given, jobId) : key;
  return {
    key: currentKey,
    repeat: toRepeatSchedule(given, jobId),
    next: next + (offset ?? 0),
    count,
  };
}

function convert(
  { target }: Copy,
  { key, repeat, next, count }: Stored,
  upcoming: bullmq.Job,
): Init<SchedulerSpec> {
  const { limit } = repeat;
  // If the upcoming run is overdue, it is triggered separately.
  const remaining = limit && limit - count + (next > Date.now() ? 1 : 0);
  const { schedule } = toSchedule(key, { ...repeat, startDate: next }, 0);
  return {
    schedule: limit && !remaining ? { cron: "@manual" } : { ...schedule, limit: remaining },
    job: toSpec(target, upcoming.name, upcoming.data, toOptions(upcoming.opts), {
      repeat,
      repeatJobKey: key,
    }),
    concurrencyPolicy: ConcurrencyPolicy.COALESCE,
  };
}

async function addScheduler(
  copy: Copy,
  { key, next }: Stored,
  spec: Init<SchedulerSpec>,
): Promise<void> {
  const { connection, report } = copy;
  if (copy.dryRun) {
    report.schedulers.copied++;
    return;
  }
  const name = toSchedulerName(copy.target, key);
  const existing = await connection.call("GetScheduler", { name }).catch(ignoreNotFound);
  const { scheduler } =
    existing ?? (await connection.call("UpsertScheduler", { scheduler: { name, spec } }));
  // This also covers an interruption between the two calls.
  if (scheduler && next <= scheduler.createdAtMs && !scheduler.runCount) {
    await connection.call("TriggerScheduler", { name, runKey: `bullmq-${next}` });
  }
  report.schedulers[existing ? "present" : "copied"]++;
}

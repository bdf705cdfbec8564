// Copies BullMQ's job schedulers, so that each continues with the run that was due next.
import { status } from "@grpc/grpc-js";
import type * as bullmq from "bullmq";
import { toSpec } from "../bullmq/job-options";
import { normalize, toSchedule, toSchedulerName } from "../bullmq/schedulers";
import { AnvilError, ignoreNotFound } from "../common/errors";
import type { Init } from "../common/payloads";
import { ConcurrencyPolicy, type SchedulerSpec } from "../generated/api";
import { type Copy, toOptions } from "./jobs";

type Stored = bullmq.JobSchedulerJson;

/** Returns the IDs of the jobs that BullMQ has added for upcoming runs. The broker's schedulers add those themselves. */
export async function copySchedulers(copy: Copy): Promise<Set<string>> {
  const { source, report } = copy;
  const upcomingIds = new Set<string>();
  for (let index = 0, count = await source.queue.getJobSchedulersCount(); index < count; index++) {
    // They are read one at a time, because a repeatable job in the old format makes the whole call fail.
    const [stored] = await source.queue.getJobSchedulers(index, index, true).catch((error: Error) => {
      report.skip("schedulers", `number ${index + 1}`, error.message);
      return [];
    });
    if (!stored) continue;
    const upcomingId = `repeat:${stored.key}:${stored.next}`;
    const upcoming = await source.queue.getJob(upcomingId);
    // The last run of a scheduler that has ended is an ordinary job.
    if (!upcoming || upcoming.attemptsMade || hasEnded(stored)) {
      report.omit("schedulers that have ended", stored.key);
      continue;
    }
    upcomingIds.add(upcomingId);
    try {
      await addScheduler(copy, stored, convert(copy, stored, upcoming));
    } catch (error) {
      if (error instanceof AnvilError && error.code !== status.INVALID_ARGUMENT) throw error;
      report.skip("schedulers", stored.key, (error as Error).message);
    }
  }
  return upcomingIds;
}

function hasEnded({ endDate }: Stored): boolean {
  return Boolean(endDate && endDate < Date.now());
}

function convert({ target }: Copy, stored: Stored, upcoming: bullmq.Job): Init<SchedulerSpec> {
  const { key, pattern, every, tz, limit, startDate, endDate, iterationCount = 1, next = 0 } = stored;
  // Its key is a hash, so the scheduler that replaces it in the application would run in addition to a copy.
  if (!stored.iterationCount && /^[\da-f]{32}$/.test(key)) {
    throw new Error(`${stored.name} is a repeatable job. Create it with queue.upsertJobScheduler`);
  }
  // This is the schedule that the application gave, so its next upsert leaves the copy's timing unchanged.
  const repeat = normalize({ pattern, every, tz, limit, startDate, endDate });
  const now = Date.now();
  // BullMQ's count includes the upcoming run. If that is overdue, it is triggered separately.
  const remaining = limit && limit - iterationCount + (next > now ? 1 : 0);
  const { schedule } = toSchedule({ ...repeat, startDate: next }, 0);
  return {
    schedule: limit && !remaining ? { cron: "@manual" } : { ...schedule, limit: remaining },
    job: toSpec(target, stored.name, upcoming.data, toOptions(upcoming.opts), { repeat, repeatJobKey: key }),
    concurrencyPolicy: ConcurrencyPolicy.COALESCE,
  };
}

async function addScheduler(copy: Copy, { key, next = 0 }: Stored, spec: Init<SchedulerSpec>): Promise<void> {
  const { connection, report } = copy;
  if (copy.dryRun) {
    report.schedulers.copied++;
    return;
  }
  const name = toSchedulerName(copy.target, key);
  const existing = await connection.call("GetScheduler", { name }).catch(ignoreNotFound);
  const { scheduler } = existing ?? (await connection.call("UpsertScheduler", { scheduler: { name, spec } }));
  // This also covers an interruption between the two calls.
  if (scheduler && next <= scheduler.createdAtMs && !scheduler.runCount) {
    await connection.call("TriggerScheduler", { name, runKey: `bullmq-${next}` });
  }
  report.schedulers[existing ? "present" : "copied"]++;
}

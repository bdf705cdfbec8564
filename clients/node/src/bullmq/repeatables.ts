// BullMQ 5's repeatable jobs, which are schedulers whose IDs are derived from their options.
import { createHash } from "node:crypto";
import { toTimestamp } from "../producer/job-options";
import type { RepeatOptions } from "./job-options";
import { type JobSchedulerJson, normalize } from "./schedulers";

export interface RepeatableJob {
  key: string;
  name: string;
  id?: string | null;
  endDate: number | null;
  tz: string | null;
  pattern: string | null;
  every?: string | null;
  next?: number;
}

/**
 * Returns the key that BullMQ gives the job. Applications store these keys, and copied schedules
 * keep them.
 */
export function toRepeatKey(
  name: string,
  repeat: RepeatOptions,
  jobId: string | undefined,
  algorithm = "md5",
): string {
  const { key, endDate, tz, pattern, cron, every } = repeat;
  const parts = [name, jobId, endDate && toTimestamp(endDate), tz, pattern || cron || every];
  return (
    key ??
    createHash(algorithm)
      .update(parts.map((part) => part || "").join(":"))
      .digest("hex")
  );
}

/** Converts the `repeat` option of a job to the schedule of a scheduler. */
export function toRepeatSchedule(repeat: RepeatOptions, jobId: string | undefined): RepeatOptions {
  const { every, immediately } = repeat;
  // An interval ignores `startDate`, and starts at its next multiple. An offset of one interval has
  // that effect.
  const offset = every && !immediately ? every : undefined;
  return normalize({
    ...repeat,
    jobId,
    offset,
    startDate: every || immediately ? undefined : repeat.startDate,
  });
}

export function toRepeatableJob({
  key,
  name,
  endDate,
  tz,
  pattern,
  every,
  next,
}: JobSchedulerJson): RepeatableJob {
  const interval = every ? String(every) : null;
  return {
    key,
    name,
    endDate: endDate ?? null,
    tz: tz ?? null,
    pattern: pattern ?? null,
    every: interval,
    next,
  };
}

import type { Init } from "../common/payloads";
import { decodeLeniently, type Untyped } from "../common/payloads";
import { date, integer, milliseconds, oneOf, shape, text } from "../common/validation";
import { ConcurrencyPolicy, type Schedule, type Scheduler } from "../generated/api";
import { type JobsOptions, toTimestamp } from "./job-options";

export const POLICIES = {
  allow: ConcurrencyPolicy.ALLOW,
  coalesce: ConcurrencyPolicy.COALESCE,
  forbid: ConcurrencyPolicy.FORBID,
  replace: ConcurrencyPolicy.REPLACE,
};

export interface RepeatOptions {
  /** A cron expression with five fields, or six with seconds first. */
  pattern?: string;
  /** Interval in milliseconds, aligned to the Unix epoch. */
  every?: number;
  /** Shifts each interval later by this many milliseconds. */
  offset?: number;
  /** IANA time zone of the pattern. Defaults to UTC. */
  tz?: string;
  startDate?: Date | number | string;
  endDate?: Date | number | string;
  /** Maximum number of runs. */
  limit?: number;
  /**
   * What happens when an earlier run is unfinished. "allow", the default, adds another run.
   * "coalesce" adds one only if the earlier runs have started. "forbid" skips the run, and
   * "replace" cancels the earlier one.
   */
  concurrencyPolicy?: keyof typeof POLICIES;
}

export interface JobTemplate<Data = Untyped, Name extends string = string> {
  /** Defaults to the scheduler's ID. */
  name?: Name;
  data?: Data;
  opts?: JobsOptions;
}

export interface JobScheduler<Data = Untyped> extends RepeatOptions {
  id: string;
  /** BullMQ's name for `id`. */
  key: string;
  /** Name of the job that the scheduler creates, or of the template that it runs. */
  name: string;
  startDate?: number;
  endDate?: number;
  /** Time of the next run, if there is one. */
  next?: number;
  lastRun?: number;
  iterationCount: number;
  template: { data: Data };
}

const checkRepeat = shape<RepeatOptions>(
  {
    pattern: text,
    every: milliseconds,
    offset: milliseconds,
    tz: text,
    startDate: date,
    endDate: date,
    limit: integer(1),
    concurrencyPolicy: oneOf(...Object.keys(POLICIES)),
  },
  { hints: { immediately: "Call queue.triggerJobScheduler after creating the scheduler" } },
);

export function toSchedule(repeat: RepeatOptions): Init<Schedule> {
  checkRepeat(repeat, "repeat");
  if (!repeat.pattern === (typeof repeat.every !== "number")) {
    throw new TypeError("repeat: set exactly one of pattern and every");
  }
  return {
    cron: repeat.pattern,
    everyMs: repeat.every,
    offsetMs: repeat.offset,
    timeZone: repeat.tz,
    startAtMs: toTimestamp(repeat.startDate),
    endAtMs: toTimestamp(repeat.endDate),
    limit: repeat.limit,
  };
}

export function fromScheduler({
  name,
  spec,
  nextTickAtMs,
  lastTickAtMs,
  runCount,
}: Scheduler): JobScheduler {
  const schedule = spec?.schedule as Schedule;
  return {
    id: name,
    key: name,
    name: spec?.job?.name ?? spec?.flow?.template ?? name,
    pattern: schedule.cron || undefined,
    every: schedule.everyMs || undefined,
    offset: schedule.offsetMs || undefined,
    tz: schedule.timeZone || undefined,
    startDate: schedule.startAtMs || undefined,
    endDate: schedule.endAtMs || undefined,
    limit: schedule.limit || undefined,
    next: nextTickAtMs || undefined,
    lastRun: lastTickAtMs || undefined,
    iterationCount: runCount,
    template: { data: decodeLeniently(spec?.job?.data, spec?.job?.contentType) },
  };
}

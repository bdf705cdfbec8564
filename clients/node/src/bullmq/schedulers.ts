import { isDeepStrictEqual } from "node:util";
import type { Init, Untyped } from "../common/payloads";
import type * as api from "../generated/api";
import { toTimestamp } from "../producer/job-options";
import * as client from "../producer/schedulers";
import { hasNextRun } from "../queues/schedulers";
import { escapeName, type QueueName } from "./client";
import { toCron, toTimeZone } from "./cron";
import { toCount, toNumber } from "./input";
import { type JobsOptions, type RepeatOptions, readName, readOptions } from "./job-options";

export type JobSchedulerTemplateOptions = Omit<
  JobsOptions,
  "jobId" | "delay" | "deduplication" | "repeat"
>;

export interface JobSchedulerJson<Data = Untyped>
  extends Omit<client.RepeatOptions, "concurrencyPolicy" | client.OwnOption> {
  key: string;
  id?: string | null;
  name: string;
  startDate?: number;
  endDate?: number;
  next?: number;
  iterationCount?: number;
  template?: { data?: Data; opts?: JobSchedulerTemplateOptions };
}

/** BullMQ's scheduler IDs are unique only within a queue. */
export function toSchedulerName(queue: QueueName, id: string): string {
  return escapeName(`${queue.brokerName}:${id}`);
}

/** Checks a schedule, and returns it in the form in which it is stored with the job. */
export function normalize(repeat: RepeatOptions): RepeatOptions {
  const { immediately, startDate, endDate, cron, utc, key, jobId, count, prevMillis, ...given } =
    repeat;
  const [pattern, every] = [
    repeat.pattern || cron,
    toCount(repeat.every || undefined, 0, Number.MAX_SAFE_INTEGER),
  ];
  const offset = toNumber(given.offset ?? undefined);
  const others = {
    ...given,
    ...{ pattern: undefined, every: undefined, tz: given.tz || (utc ? "UTC" : undefined) },
    limit: toCount(given.limit ?? undefined, 0),
    // BullMQ ignores a negative offset.
    offset: Number(offset) < 0 ? undefined : offset,
  };
  if (pattern && every)
    throw new TypeError("Both .pattern and .every options are defined for this repeatable job");
  if (!pattern && !every)
    throw new TypeError(
      "Either .pattern or .every options must be defined for this repeatable job",
    );
  if (immediately && startDate)
    throw new TypeError(
      "Both .immediately and .startDate options are defined for this repeatable job",
    );
  for (const name of client.OWN_OPTIONS) {
    if ((repeat as client.RepeatOptions)[name] != null)
      throw new TypeError(`repeat.${name}: unsupported option. Use the Queue of @anvilmq/client.`);
  }
  const timing = pattern ? { pattern } : { every };
  client.toSchedule({
    ...others,
    ...timing,
    startDate: startDate || undefined,
    endDate: endDate || undefined,
  });
  if (endDate && (toTimestamp(endDate) as number) < Date.now())
    throw new RangeError("End date must be greater than current timestamp");
  const dates = {
    startDate: toTimestamp(startDate || undefined),
    endDate: toTimestamp(endDate || undefined),
  };
  return JSON.parse(JSON.stringify({ ...others, ...timing, ...dates, immediately, key, jobId }));
}

export function readRepeat({ spec }: api.Scheduler): RepeatOptions | undefined {
  return spec?.job ? readOptions(spec.job).repeat : undefined;
}

function runsAtOnce(
  { every, offset, startDate, immediately }: RepeatOptions,
  now: number,
): boolean {
  if (!every) return Boolean(immediately);
  const start = toTimestamp(startDate);
  return start ? start <= now : !offset;
}

/**
 * Converts a new schedule. If `runsNow` is set, the caller triggers the first run, and the schedule
 * covers the rest.
 */
export function toSchedule(
  id: string,
  repeat: RepeatOptions,
  now: number,
): { schedule: Init<api.Schedule>; runsNow: boolean } {
  const { immediately, key, jobId, ...options } = repeat;
  const { every, offset, limit, tz } = options;
  const start = toTimestamp(options.startDate);
  const runsNow = runsAtOnce(repeat, now);
  const schedule = client.toSchedule(options);
  if (every) {
    // Intervals count from the first run.
    schedule.offsetMs = (runsNow ? now : (start ?? offset ?? 0)) % every;
    schedule.timeZone = undefined;
    // If the broker's clock is behind, it would otherwise repeat the first run.
    if (runsNow) schedule.startAtMs = now + Math.floor(every / 2);
  } else {
    schedule.offsetMs = undefined;
    schedule.cron = toCron(options.pattern as string, id);
    schedule.timeZone = tz ? toTimeZone(tz) : Intl.DateTimeFormat().resolvedOptions().timeZone;
  }
  if (runsNow && limit === 1) return { schedule: { cron: "@manual" }, runsNow };
  return { schedule: runsNow && limit ? { ...schedule, limit: limit - 1 } : schedule, runsNow };
}

/**
 * Like `toSchedule`, but applications upsert on every start, which must neither move the schedule
 * nor add a run.
 */
export function toUpdatedSchedule(
  id: string,
  repeat: RepeatOptions,
  existing: api.Scheduler | undefined,
): ReturnType<typeof toSchedule> {
  const current = existing?.spec?.schedule;
  if (!current) return toSchedule(id, repeat, Date.now());
  if (isDeepStrictEqual(readRepeat(existing), repeat)) return { schedule: current, runsNow: false };
  if (!repeat.every || current.everyMs !== repeat.every) return toSchedule(id, repeat, Date.now());
  // As in BullMQ, only a new interval moves the runs. A `startDate` that comes from the clock
  // differs at every start.
  const limit = repeat.limit && repeat.limit - Number(hadTriggeredRun(existing));
  if (limit === 0) return { schedule: { cron: "@manual" }, runsNow: false };
  return { schedule: { ...current, endAtMs: toTimestamp(repeat.endDate), limit }, runsNow: false };
}

/** Returns whether the first run was triggered, in which case the broker does not count it. */
function hadTriggeredRun(scheduler: api.Scheduler): boolean {
  const { everyMs, offsetMs, startAtMs } = scheduler.spec?.schedule ?? {};
  // The stored options of an interval can be later ones. Its schedule then starts between two
  // ticks.
  if (everyMs) return Boolean(startAtMs) && Number(startAtMs) % everyMs !== offsetMs;
  const repeat = readRepeat(scheduler);
  return repeat !== undefined && runsAtOnce(repeat, scheduler.createdAtMs);
}

/** Returns whether an upsert leaves the times of the runs unchanged. */
export function hasSameTiming(repeat: RepeatOptions, existing: api.Scheduler): boolean {
  const { every, pattern, tz } = readRepeat(existing) ?? {};
  return every ? every === repeat.every : pattern === repeat.pattern && tz === repeat.tz;
}

/** Returns the number of runs so far, including a first run that was triggered. */
export function countRuns(scheduler: api.Scheduler): number {
  return scheduler.runCount + Number(hadTriggeredRun(scheduler));
}

export function fromScheduler(scheduler: api.Scheduler): JobSchedulerJson {
  const name = readName(scheduler.spec?.job ?? { name: scheduler.name });
  const { next, template, offset, ...stored } = client.fromScheduler(scheduler);
  const { repeat, repeatJobKey, ...opts } = readOptions(scheduler.spec?.job ?? {});
  const { pattern, every, tz, limit, startDate, endDate } = repeat ?? stored;
  const hasData = JSON.stringify(template.data) !== "{}";
  const hasOptions = Object.keys(opts).length > 0;
  const json = {
    ...{
      key: repeatJobKey ?? scheduler.name,
      name,
      next,
      pattern,
      every,
      tz,
      limit,
      startDate,
      endDate,
    },
    offset: offset ?? 0,
    // BullMQ's count includes the run that is due next.
    iterationCount: countRuns(scheduler) + Number(hasNextRun(scheduler)),
    template:
      hasData || hasOptions ? { ...(hasData && template), ...(hasOptions && { opts }) } : undefined,
  };
  return Object.fromEntries(
    Object.entries(json).filter(([, value]) => value !== undefined),
  ) as Untyped;
}

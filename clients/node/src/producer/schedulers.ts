import type { Init } from "../common/payloads";
import { decodeLeniently, type Untyped } from "../common/payloads";
import {
  check,
  date,
  integer,
  milliseconds,
  oneOf,
  shape,
  text,
  texts,
} from "../common/validation";
import {
  ConcurrencyPolicy,
  type Schedule,
  type Scheduler,
  type SchedulerDependency,
} from "../generated/api";
import type { Request } from "../transport/codec";
import type { Connection } from "../transport/connection";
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
  /** Up to 20 cron expressions in place of `pattern`. Equal times give one run. */
  patterns?: string[];
  /** Runs only in every Nth week, counted from the date of `startDate` in `tz`. */
  everyWeeks?: number;
  /**
   * Up to 1,000 dates in `tz` that have no runs, such as "2027-03-26", "2027-03-26/2027-03-29", or
   * "12-24" for every year.
   */
  excludeDates?: string[];
  /**
   * Moves each run to the Nth day from Monday to Friday that is not excluded. Its own date counts,
   * and a negative number counts backwards.
   */
  businessDay?: number;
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
  /**
   * The IDs of up to 20 schedulers whose ticks must be done before a tick of this one starts. Use
   * an object such as `{ import: "all", sync: "latest" }` if only a latest tick matters.
   */
  after?: string[] | Record<string, "all" | "latest">;
}

/** The options that BullMQ does not have. */
export const OWN_OPTIONS = [
  "patterns",
  "everyWeeks",
  "excludeDates",
  "businessDay",
  "after",
] as const;
export type OwnOption = (typeof OWN_OPTIONS)[number];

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
  after?: Record<string, "all" | "latest">;
  /** If ticks wait for other schedulers, what the oldest of them needs. */
  awaitedInput?: string;
}

const checkRequirement = oneOf("all", "latest");

function checkAfter(value: unknown, path: string): void {
  if (Array.isArray(value)) {
    texts(value, path);
    return;
  }
  check("an array of IDs or an object", (after) => typeof after === "object")(value, path);
  for (const [id, required] of Object.entries(value as object))
    checkRequirement(required, `${path}.${id}`);
}

const checkRepeat = shape<RepeatOptions>(
  {
    pattern: text,
    patterns: texts,
    everyWeeks: integer(1, 52),
    excludeDates: texts,
    businessDay: check(
      "an integer from 1 to 23, or from -1 to -23 to count backwards",
      (value) => Number.isInteger(value) && value !== 0 && Math.abs(value as number) <= 23,
    ),
    every: milliseconds,
    offset: milliseconds,
    tz: text,
    startDate: date,
    endDate: date,
    limit: integer(1),
    concurrencyPolicy: oneOf(...Object.keys(POLICIES)),
    after: checkAfter,
  },
  { hints: { immediately: "Call queue.triggerJobScheduler after creating the scheduler" } },
);

export function toSchedule(repeat: RepeatOptions): Init<Schedule> {
  checkRepeat(repeat, "repeat");
  if (repeat.pattern && repeat.patterns)
    throw new TypeError("repeat: set only one of pattern and patterns");
  const [cron, ...extraCrons] = repeat.patterns ?? [repeat.pattern];
  if (!cron === (typeof repeat.every !== "number")) {
    throw new TypeError("repeat: set exactly one of pattern and every");
  }
  return {
    cron,
    extraCrons: extraCrons as string[],
    everyWeeks: repeat.everyWeeks,
    excludeDates: repeat.excludeDates,
    businessDay: repeat.businessDay,
    everyMs: repeat.every,
    offsetMs: repeat.offset,
    timeZone: repeat.tz,
    startAtMs: toTimestamp(repeat.startDate),
    endAtMs: toTimestamp(repeat.endDate),
    limit: repeat.limit,
  };
}

/** Returns them sorted, so that their order in the options does not change the definition. */
export function toDependencies({ after }: RepeatOptions): SchedulerDependency[] {
  const required = Array.isArray(after)
    ? Object.fromEntries(after.map((id) => [id, "all"]))
    : (after ?? {});
  return Object.keys(required)
    .sort()
    .map((scheduler) => ({ scheduler, latestOnly: required[scheduler] === "latest" }));
}

/** Creates or replaces a scheduler, and passes on the broker's warnings about it. */
export async function storeScheduler(
  connection: Connection,
  request: Request<"UpsertScheduler">,
): Promise<Scheduler> {
  const { scheduler, warnings } = await connection.call("UpsertScheduler", request);
  for (const warning of warnings) process.emitWarning(warning);
  return scheduler as Scheduler;
}

export function fromScheduler({
  name,
  spec,
  nextTickAtMs,
  lastTickAtMs,
  runCount,
  health,
}: Scheduler): JobScheduler {
  const schedule = spec?.schedule as Schedule;
  return {
    id: name,
    key: name,
    name: spec?.job?.name ?? spec?.flow?.template ?? name,
    pattern: schedule.cron || undefined,
    ...readCalendar(schedule),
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
    ...readDependencies(spec?.after ?? [], health?.awaitedInput),
  };
}

function readDependencies(
  dependencies: SchedulerDependency[],
  awaitedInput: string | undefined,
): Pick<JobScheduler, "after" | "awaitedInput"> {
  if (!dependencies.length) return {};
  const after = Object.fromEntries(
    dependencies.map((one) => [one.scheduler, one.latestOnly ? "latest" : "all"] as const),
  );
  return awaitedInput ? { after, awaitedInput } : { after };
}

/** Returns only the options that are set, so that other schedulers keep their earlier shape. */
function readCalendar(schedule: Schedule): Omit<RepeatOptions, "after"> {
  const { cron = "", extraCrons, everyWeeks, excludeDates, businessDay } = schedule;
  const options: Omit<RepeatOptions, "after"> = {};
  if (extraCrons.length) {
    options.pattern = undefined;
    options.patterns = [cron, ...extraCrons];
  }
  if (everyWeeks) options.everyWeeks = everyWeeks;
  if (excludeDates.length) options.excludeDates = excludeDates;
  if (businessDay) options.businessDay = businessDay;
  return options;
}

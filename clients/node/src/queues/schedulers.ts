import type { Init } from "../common/payloads";
import * as api from "../generated/api";
import { MAX_BATCH_ITEMS, MAX_SKIP } from "../transport/batches";
import type { Connection } from "../transport/connection";
import { resolveRange, selectRange } from "./ranges";

export type SchedulerSelection = Pick<
  Init<api.ListSchedulersRequestRange>,
  "byNextTick" | "upcomingBeforeAtMs"
>;

/**
 * Returns whether BullMQ would have a delayed job for the scheduler. It has none while a run is
 * waiting to start.
 */
export function hasNextRun({ nextTickAtMs, lastState }: api.Scheduler): boolean {
  return nextTickAtMs > 0 && lastState !== api.JobState.WAITING;
}

/** Counts or reads part of a queue's schedulers. */
export class SchedulerList {
  constructor(
    private readonly connection: Connection,
    private readonly queue: string,
    private readonly selection: SchedulerSelection = {},
  ) {}

  async count(): Promise<number> {
    const range = { ...this.selection, skip: MAX_SKIP };
    return (await this.connection.call("ListSchedulers", { queue: this.queue, range })).total;
  }

  /** Returns an inclusive range. Negative positions count from the end. */
  async read(start = 0, end = -1, asc = true): Promise<api.Scheduler[]> {
    const { connection, queue } = this;
    if (start === 0 && end === -1) {
      return selectRange(await this.#all(), start, end, asc);
    }
    const [first, last] = resolveRange(
      start,
      end,
      start < 0 || end < 0 ? await this.count() : Infinity,
    );
    const schedulers: api.Scheduler[] = [];
    for (let skip = first; skip <= last; skip = first + schedulers.length) {
      const range = { ...this.selection, skip, descending: !asc };
      const page = await connection.call("ListSchedulers", {
        queue,
        range,
        pageSize: Math.min(last - skip + 1, MAX_BATCH_ITEMS),
      });
      if (!page.schedulers.length || first + schedulers.push(...page.schedulers) >= page.total)
        break;
    }
    return schedulers;
  }

  async #all(): Promise<api.Scheduler[]> {
    const { byNextTick, upcomingBeforeAtMs: before } = this.selection;
    const all = await this.connection.collect(
      "ListSchedulers",
      { queue: this.queue },
      (page) => page.schedulers,
    );
    const selected = before
      ? all.filter((scheduler) => hasNextRun(scheduler) && scheduler.nextTickAtMs < before)
      : all;
    return byNextTick ? selected.sort((a, b) => a.nextTickAtMs - b.nextTickAtMs) : selected;
  }
}

import { ignoreNotFound } from "../common/errors";
import { type ChildValue, JobState } from "../generated/api";
import { MAX_BATCH_ITEMS, MAX_SKIP } from "../transport/batches";
import type { Connection } from "../transport/connection";

export const UNFINISHED = [
  JobState.WAITING,
  JobState.DELAYED,
  JobState.WAITING_CHILDREN,
  JobState.ACTIVE,
];
export const COMPLETED = [JobState.COMPLETED];
export const FAILED = [JobState.FAILED, JobState.CANCELLED];

/** Counts or reads a job's children in some states. */
export class ChildList {
  constructor(
    private readonly connection: Connection,
    private readonly jobId: string,
    private readonly states: JobState[],
  ) {}

  async count(): Promise<number> {
    const request = { ...this.#request(true), skip: MAX_SKIP };
    const total = this.connection.sum(
      "GetChildrenValues",
      request,
      (page) => page.skipped + page.children.length,
    );
    return (await total.catch(ignoreNotFound)) ?? 0;
  }

  async read(skip = 0, count = Infinity, omitValues = true): Promise<ChildValue[]> {
    const children: ChildValue[] = [];
    for (let pageToken = ""; children.length < count;) {
      const limit = Math.min(count - children.length, MAX_BATCH_ITEMS);
      const request = { ...this.#request(omitValues), skip, limit, pageToken };
      const page = await this.connection.call("GetChildrenValues", request).catch(ignoreNotFound);
      if (!page) break;
      children.push(...page.children);
      skip = Math.max(0, skip - page.skipped);
      pageToken = page.nextPageToken;
      if (!pageToken) break;
    }
    return children;
  }

  #request(omitValues: boolean) {
    return { jobId: this.jobId, states: this.states, omitValues, pageSize: MAX_BATCH_ITEMS };
  }
}

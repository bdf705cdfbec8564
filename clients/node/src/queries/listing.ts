import { integer } from "../common/validation";
import * as api from "../generated/api";
import { MAX_BATCH_ITEMS, MAX_SKIP } from "../transport/batches";
import type { Request } from "../transport/codec";
import type { Connection } from "../transport/connection";

/** Returns an inclusive range of the jobs that match a query. An `end` of -1 means the last job. */
export async function listJobs(
  connection: Connection,
  query: Request<"ListJobs">,
  start = 0,
  end = -1,
): Promise<api.Job[]> {
  integer(0)(start, "start");
  integer(-1, Number.MAX_SAFE_INTEGER)(end, "end");
  const count = end === -1 ? Infinity : end + 1 - start;
  const jobs: api.Job[] = [];
  let skip = start;
  let pageToken = "";
  while (jobs.length < count) {
    const pageSize = Math.min(count - jobs.length, MAX_BATCH_ITEMS);
    const request = {
      view: api.JobView.FULL,
      skipTotal: true,
      ...query,
      pageSize,
      pageToken,
      skip: skip || undefined,
    };
    const page = await connection.call("ListJobs", request);
    skip -= page.skipped;
    jobs.push(...page.jobs);
    pageToken = page.nextPageToken;
    if (!pageToken) break;
  }
  return jobs;
}

/** Counts the jobs that match a filter. */
export function countJobs(
  connection: Connection,
  filter: Request<"ListJobs">["filter"],
): Promise<number> {
  const request = { filter, skip: MAX_SKIP, skipTotal: true, pageSize: MAX_BATCH_ITEMS };
  return connection.sum("ListJobs", request, (page) => page.skipped + page.jobs.length);
}

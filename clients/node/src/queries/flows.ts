import { Semaphore } from "../common/async";
import { integer, shape, text } from "../common/validation";
import type * as api from "../generated/api";
import type { Connection } from "../transport/connection";
import { findJob, readJob } from "./lookup";

export interface FlowQuery {
  id: string;
  queueName: string;
  prefix?: string;
  /** Number of levels to return, including this job. Defaults to 10. */
  depth?: number;
  /** Maximum number of children per job. Defaults to 20. */
  maxChildren?: number;
}

interface Tree<J> {
  job: J;
  children?: Tree<J>[];
}

const MAX_DEPTH = 100;
const MAX_CHILDREN = 1000;
const checkQuery = shape<FlowQuery>(
  { id: text, queueName: text, prefix: text, depth: integer(1), maxChildren: integer(1) },
  { required: ["id", "queueName"] },
);

/** Reads a job and its descendants with their payloads, which the broker's tree omits. */
export async function readFlow<J>(
  connection: Connection,
  queue: string,
  query: FlowQuery,
  toJob: (fields: api.Job) => J,
): Promise<Tree<J> | undefined> {
  checkQuery(query, "options");
  const root = await findJob(connection, queue, query.id);
  if (!root?.childCount) return root && { job: toJob(root) };
  const reads = new Semaphore(16);

  async function load({ job: summary, children }: api.FlowTree): Promise<Tree<J>[]> {
    const fields = summary && (await reads.run(() => readJob(connection, summary.jobId)));
    if (!fields) return [];
    const job = toJob(fields);
    return [
      children.length ? { job, children: (await Promise.all(children.map(load))).flat() } : { job },
    ];
  }

  const depth = Math.min(query.depth ?? 10, MAX_DEPTH);
  const maxChildren = Math.min(query.maxChildren ?? 20, MAX_CHILDREN);
  const tree = await connection.call("GetFlow", { jobId: root.jobId, depth, maxChildren });
  return tree.root ? (await load(tree.root))[0] : undefined;
}

import { describeReason } from "../common/errors";
import { decodeLeniently, type Untyped } from "../common/payloads";
import { ChildFailurePolicy, type ChildValue, JobState } from "../generated/api";
import { isFinished, readJob } from "../queries/lookup";
import type { Connection } from "../transport/connection";
import { QueueName } from "./client";
import { readOptions } from "./job-options";

/** A job's children, by their keys. */
export interface Dependencies {
  /** The results of the completed children. */
  processed: Record<string, Untyped>;
  /** The children that the parent still waits for. */
  unprocessed: string[];
  /** The errors of the children that failed without blocking or failing the parent. */
  ignored: Record<string, string>;
  /** The children whose failure failed the parent. */
  failed: string[];
}
export type DependencyType = keyof Dependencies;
export type DependenciesOpts = Partial<Record<DependencyType, { cursor?: number; count?: number }>>;

const PAGE_SIZE = 20;

/** Returns `prefix:queue:id`, which is the key under which BullMQ lists a child. */
export function childKey({ key, queue, jobId, customId }: ChildValue): string {
  const id = customId || jobId;
  return key.endsWith(`:${id}`) ? key : `${QueueName.parse(queue).qualifiedName}:${id}`;
}

export async function readDependencies(connection: Connection, children: ChildValue[]): Promise<Dependencies> {
  const dependencies: Dependencies = { processed: {}, unprocessed: [], ignored: {}, failed: [] };
  for (const child of children) {
    const key = childKey(child);
    if (child.state === JobState.COMPLETED) {
      dependencies.processed[key] = decodeLeniently(child.value, child.valueContentType);
      continue;
    }
    // Only the child's own record says what its failure means.
    const job = isFinished(child) ? await readJob(connection, child.jobId) : undefined;
    if (!isFinished(child) || job?.onFailure === ChildFailurePolicy.BLOCK_PARENT) dependencies.unprocessed.push(key);
    else if (job?.onFailure === ChildFailurePolicy.FAIL_PARENT) dependencies.failed.push(key);
    else if (!job || !readOptions(job).removeDependencyOnFailure) {
      dependencies.ignored[key] = child.error?.message ?? describeReason(child.finishReason);
    }
  }
  return dependencies;
}

/** Selects the pages that `options` asks for. A next cursor of 0 means that there are no more. */
export function pageOf(dependencies: Dependencies, options: DependenciesOpts): Partial<Dependencies> {
  const page: Record<string, unknown> = {};
  for (const [type, children] of Object.entries(dependencies)) {
    const request = options[type as DependencyType];
    if (!request) continue;
    const { cursor = 0, count = PAGE_SIZE } = request;
    const entries = Object.entries(children);
    const selected = entries.slice(cursor, cursor + count);
    page[type] = Array.isArray(children) ? selected.map(([, key]) => key) : Object.fromEntries(selected);
    page[`next${type[0]?.toUpperCase()}${type.slice(1)}Cursor`] = cursor + count < entries.length ? cursor + count : 0;
  }
  return Object.keys(page).length ? page : dependencies;
}

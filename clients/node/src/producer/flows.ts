import { status } from "@grpc/grpc-js";
import { Operations } from "../common/async";
import { AnvilError, closedError, hasReason, ignoreNotFound, isTransient } from "../common/errors";
import type { Init } from "../common/payloads";
import * as api from "../generated/api";
import { findJob, readChildren } from "../queries/lookup";
import type { Connection } from "../transport/connection";
import { Batcher, type Entry } from "./batcher";
import { flowDigest } from "./call-digests";
import type { FlowNode } from "./flow-nodes";

/** A node that the broker has stored. */
export interface StoredNode {
  jobId: string;
  node: FlowNode;
  children: StoredNode[];
}

const MAX_BATCH_FLOWS = 100;

/** Adds flows, and attaches jobs to existing parents. */
export class FlowWriter {
  readonly #batcher: Batcher<FlowNode, StoredNode>;
  readonly #operations = new Operations();
  #closed = false;

  constructor(private readonly connection: Connection) {
    this.#batcher = new Batcher(MAX_BATCH_FLOWS, connection, this.#sendBatch.bind(this));
  }

  /** Concurrent calls are batched, but they succeed or fail independently. */
  async add(root: FlowNode): Promise<StoredNode> {
    if (this.#closed) throw closedError();
    return root.parent
      ? this.#operations.track(this.#addOne(root))
      : this.#batcher.submit(root, root.size);
  }

  /** Adds the flows in one transaction, and then attaches those that have a parent. */
  async addBulk(roots: FlowNode[]): Promise<StoredNode[]> {
    if (this.#closed) throw closedError();
    return this.#operations.track(this.#sendMixed(roots));
  }

  /** Adds a graph, and returns the ID of the new or existing flow. */
  async addGraph(graph: Init<api.Graph>): Promise<string> {
    if (this.#closed) throw closedError();
    return this.#operations.track(this.#sendGraph(graph));
  }

  async close(): Promise<void> {
    this.#closed = true;
    await Promise.all([this.#batcher.flush(), this.#operations.wait()]);
  }

  async #sendGraph(graph: Init<api.Graph>): Promise<string> {
    // A generated key is only ever sent again with the identical request.
    const callDigest = graph.idempotencyKey?.startsWith("anvilmq:") ? undefined : flowDigest(graph);
    try {
      return (await this.connection.call("AddFlow", { root: { graph, callDigest } })).flowId;
    } catch (error) {
      if (!isRepeat(error)) throw error;
      return repeatedFlowId(error);
    }
  }

  async #sendBatch(batch: Entry<FlowNode, StoredNode>[], deadline: number): Promise<void> {
    try {
      const nodes = await this.#addAll(
        batch.map(({ item }) => item),
        deadline,
      );
      for (const [index, node] of nodes.entries()) batch[index]?.resolve(node);
    } catch (error) {
      if (isTransient(error)) throw error;
      // One invalid or repeated flow rejects the whole request, so get a separate result for each
      // flow.
      for (const { item, resolve, reject } of batch) {
        try {
          resolve(await this.#addOne(item));
        } catch (flowError) {
          if (isTransient(flowError)) throw flowError;
          reject(flowError);
        }
      }
    }
  }

  async #sendMixed(roots: FlowNode[]): Promise<StoredNode[]> {
    const independent = (await this.#sendBulk(roots.filter(({ parent }) => !parent))).values();
    const stored: StoredNode[] = [];
    for (const root of roots)
      stored.push(
        root.parent ? await this.#addOne(root) : (independent.next().value as StoredNode),
      );
    return stored;
  }

  async #sendBulk(roots: FlowNode[]): Promise<StoredNode[]> {
    if (!roots.length) return [];
    try {
      return await this.#addAll(roots);
    } catch (error) {
      const index = roots.findLastIndex((root) => hasSameId(root, error));
      if (index >= 0) {
        const others = await this.#sendBulk(roots.toSpliced(index, 1));
        return others.toSpliced(index, 0, await this.#addOne(roots[index] as FlowNode));
      }
      if (!isRepeat(error)) throw error;
      // Unless every flow exists, the match is with some other call and this one added nothing.
      for (const { job } of roots) {
        if (!(await this.connection.call("GetReceipt", job).catch(ignoreNotFound))) throw error;
      }
      return Promise.all(roots.map((root) => this.#addOne(root)));
    }
  }

  async #addAll(roots: FlowNode[], deadline?: number): Promise<StoredNode[]> {
    const { flows } = await this.connection.call("AddFlowBulk", { roots }, deadline);
    return roots.map((root, index) => toStoredNode(root, flows[index]?.root as api.AddedNode));
  }

  async #addOne(root: FlowNode): Promise<StoredNode> {
    try {
      const added = root.parent
        ? await this.#attach(root, root.parent)
        : (await this.connection.call("AddFlow", { root })).root;
      return toStoredNode(root, added as api.AddedNode);
    } catch (error) {
      // An existing job is not moved to a new parent, so reporting it as added would let that
      // parent run too early.
      if (!root.parent && hasSameId(root, error))
        return this.#findExisting(root, error.metadata.job_id as string);
      if (!isRepeat(error)) throw error;
      return this.#findExisting(root, repeatedFlowId(error));
    }
  }

  async #attach(
    child: FlowNode,
    { id, queue }: { id: string; queue: string },
  ): Promise<api.AddedNode | undefined> {
    const parent = await findJob(this.connection, queue, id, api.JobView.BASIC);
    if (!parent) {
      const message = `Missing key for parent job ${queue}:${id}. Add the parent first.`;
      throw new AnvilError({ code: status.NOT_FOUND, reason: "FLOW_TARGET_NOT_FOUND", message });
    }
    return (await this.connection.call("AddFlowMerge", { jobId: parent.jobId, children: [child] }))
      .children[0];
  }

  /**
   * Looks up the job IDs of a flow that was already stored. Children that cannot be read are
   * omitted.
   */
  async #findExisting(node: FlowNode, jobId: string): Promise<StoredNode> {
    if (!node.children.length) return { jobId, node, children: [] };
    // The flow is stored, so a failed lookup must not be reported as a failed add.
    const stored = await readChildren(this.connection, jobId, true).catch(() => []);
    const ids = new Map(stored.map((child) => [child.key, child.jobId]));
    const children: StoredNode[] = [];
    for (const [index, child] of node.children.entries()) {
      const childId = ids.get(child.key ?? String(index));
      if (childId) children.push(await this.#findExisting(child, childId));
    }
    return { jobId, node, children };
  }
}

function toStoredNode(node: FlowNode, added: api.AddedNode): StoredNode {
  const children = node.children.map((child, index) =>
    toStoredNode(child, added.children[index] as api.AddedNode),
  );
  return { jobId: added.jobId, node, children };
}

function isRepeat(error: unknown): error is AnvilError {
  return error instanceof AnvilError && error.metadata.same_request === "true";
}

/** A flow's ID is that of its root, which the receipt has even if the flow has been removed. */
function repeatedFlowId({ metadata }: AnvilError): string {
  return (metadata.flow_id || metadata.job_id) as string;
}

function hasSameId({ job }: FlowNode, error: unknown): error is AnvilError {
  return (
    hasReason(error, "CUSTOM_ID_IN_USE") &&
    error.metadata.custom_id === job.customId &&
    error.metadata.queue === job.queue
  );
}

import { randomUUID } from "node:crypto";
import { EventEmitter } from "node:events";
import * as internal from "../common/internal";
import type { Untyped } from "../common/payloads";
import { countAdded, type ProducerTelemetry, type Propagate, traceAdd } from "../common/telemetry";
import { anything, array, ignored, text } from "../common/validation";
import { JobProducer } from "../producer/adds";
import type { FlowNode } from "../producer/flow-nodes";
import { FlowWriter, type StoredNode } from "../producer/flows";
import { estimateSize, toFailurePolicy } from "../producer/job-options";
import { type FlowQuery, readFlow } from "../queries/flows";
import { Connection } from "../transport/connection";
import { readSettings } from "../transport/settings";
import {
  BASE_FIELDS,
  emitSafely,
  type QueueBaseOptions,
  QueueName,
  toProducerConnection,
} from "./client";
import { openShape } from "./input";
import { Job } from "./job";
import {
  type JobsOptions,
  type ParentOptions,
  toFailureOptions,
  toNodeKey,
  toSpec,
} from "./job-options";
import { defineRedisMembers } from "./redis";

export interface FlowJob {
  name: string;
  queueName: string;
  data?: Untyped;
  prefix?: string;
  opts?: JobsOptions;
  children?: FlowJob[];
}

export interface FlowOpts {
  /** Default job options, by queue name. */
  queuesOptions: Record<string, { defaultJobOptions?: JobsOptions }>;
}

/** What applies to every node of a flow. */
type Shared = Partial<FlowOpts> & { propagate: Propagate };

export interface FlowProducerOptions extends QueueBaseOptions, ProducerTelemetry<JobsOptions> {}

export interface FlowProducerListener {
  error: (error: Error) => void;
}

export interface JobNode {
  job: Job;
  children?: JobNode[];
}

// Bull Board creates a producer with a queue's options.
const checkOptions = openShape({
  ...BASE_FIELDS,
  ...ignored("defaultJobOptions", "streams", "skipMetasUpdate", "settings"),
});
const checkNode = openShape<FlowJob>({
  name: anything,
  queueName: anything,
  data: anything,
  prefix: anything,
  opts: anything,
  children: array,
});

function isOrdinaryJob({ children, parent }: FlowNode): boolean {
  return !children.length && !parent;
}

export class FlowProducer extends EventEmitter<{ error: [error: Error] }> {
  /** @internal */
  readonly [internal.connection]: Connection;
  closing: Promise<void> | undefined;
  readonly #options: FlowProducerOptions;
  readonly #writer: FlowWriter;
  readonly #jobs: JobProducer;
  /** The queue of each node. Its name in the broker cannot always be converted back. */
  readonly #queues = new WeakMap<FlowNode, QueueName>();

  constructor(options: FlowProducerOptions = {}) {
    super();
    checkOptions(options, "options");
    this.#options = options;
    this[internal.connection] = new Connection(
      readSettings(toProducerConnection(options.connection)),
    );
    this.#writer = new FlowWriter(this[internal.connection]);
    this.#jobs = new JobProducer(this[internal.connection]);
  }

  get opts(): FlowProducerOptions {
    return this.#options;
  }

  override emit(event: Untyped, ...args: Untyped[]): boolean {
    return emitSafely(this, event, args);
  }

  async add(flow: FlowJob, options?: FlowOpts): Promise<JobNode> {
    const attributes = { "bullmq.flow.name": flow?.name };
    const operation = {
      queue: flow?.queueName,
      name: "addFlow",
      destination: flow?.queueName,
      attributes,
    };
    const root = await traceAdd(this.opts.telemetry, operation, (propagate) =>
      this.#addRoot(this.#toRoot(flow, "flow", { ...options, propagate })),
    );
    return this.#toJobNode(root);
  }

  async addBulk(flows: FlowJob[]): Promise<JobNode[]> {
    array(flows, "flows");
    const attributes = { "bullmq.job.bulk.count": flows.length };
    const operation = { queue: "", name: "addBulkFlows", destination: "", attributes };
    const roots = await traceAdd(this.opts.telemetry, operation, (propagate) =>
      this.#addRoots(
        flows.map((flow, index) => this.#toRoot(flow, `flows[${index}]`, { propagate })),
      ),
    );
    return roots.map((root) => this.#toJobNode(root));
  }

  /** BullMQ's type omits the undefined that is returned if the queue has no such job. */
  async getFlow(query: FlowQuery): Promise<JobNode> {
    const queue = new QueueName(query.queueName, query.prefix ?? this.opts.prefix);
    const tree = await readFlow(this[internal.connection], queue.brokerName, query, (job) =>
      Job[internal.load](this.#owner(queue), job.jobId, job),
    );
    return tree as JobNode;
  }

  async waitUntilReady(): Promise<void> {
    await this[internal.connection].call("GetServerInfo", {});
  }

  close(): Promise<void> {
    this.closing ??= Promise.all([this.#writer.close(), this.#jobs.close()]).then(() =>
      this[internal.connection].close(),
    );
    return this.closing;
  }

  disconnect(): Promise<void> {
    return this.close();
  }

  async #addRoot(root: FlowNode): Promise<StoredNode> {
    if (!isOrdinaryJob(root) || !root.job.deduplication) return this.#writer.add(root);
    return { jobId: await this.#jobs.add(root.job), node: root, children: [] };
  }

  /**
   * Libraries add ordinary jobs to several queues in this way, so the limits of flows must not
   * apply to them.
   */
  async #addRoots(roots: FlowNode[]): Promise<StoredNode[]> {
    if (!roots.every(isOrdinaryJob)) return this.#writer.addBulk(roots);
    const jobIds = await this.#jobs.addBulk(roots.map(({ job }) => job));
    return roots.map((node, index) => ({ jobId: jobIds[index] as string, node, children: [] }));
  }

  #toRoot(flow: FlowJob, path: string, shared: Shared): FlowNode {
    const parent = flow?.opts?.parent;
    const root = this.#toNode(flow, path, parent, shared);
    // The root's ID makes resending safe.
    if (parent) root.parent = { id: parent.id, queue: QueueName.parse(parent.queue).brokerName };
    else root.onFailure = root.key = undefined;
    return root;
  }

  /**
   * Every node gets an ID before it is stored, so that its children can name it in their options.
   */
  #toNode(
    flow: FlowJob,
    path: string,
    parent: ParentOptions | undefined,
    shared: Shared,
  ): FlowNode {
    checkNode(flow, path);
    text(flow.queueName, `${path}.queueName`);
    const queue = new QueueName(flow.queueName, flow.prefix || this.opts.prefix);
    // BullMQ ignores a default ID, which would make all of a queue's jobs duplicates of the first.
    const { jobId: _jobId, ...defaults } =
      shared.queuesOptions?.[flow.queueName]?.defaultJobOptions ?? {};
    const options = shared.propagate({ ...defaults, ...flow.opts, parent });
    const job = toSpec(queue, flow.name, flow.data, options, undefined, `${path}.opts`);
    job.customId ??= randomUUID();
    const self = { id: job.customId, queue: queue.qualifiedName };
    const children =
      flow.children?.map((child, index) =>
        this.#toNode(child, `${path}.children[${index}]`, self, shared),
      ) ?? [];
    const size = children.reduce((total, child) => total + child.size, estimateSize(job));
    const onFailure = toFailurePolicy(toFailureOptions(options), `${path}.opts`);
    const node = { job, children, size, key: toNodeKey(queue, job.customId), onFailure };
    this.#queues.set(node, queue);
    return node;
  }

  #toJobNode({ jobId, node, children }: StoredNode): JobNode {
    const job = Job[internal.load](this.#owner(this.#queues.get(node)), jobId, node.job);
    countAdded(this.opts, [job], (error) => this.emit("error", error));
    return node.children.length
      ? { job, children: children.map((child) => this.#toJobNode(child)) }
      : { job };
  }

  #owner(queueName: QueueName | undefined) {
    return {
      [internal.connection]: this[internal.connection],
      [internal.queueName]: queueName,
      emit: this.emit.bind(this),
      listenerCount: this.listenerCount.bind(this),
    };
  }
}

defineRedisMembers(FlowProducer.prototype);

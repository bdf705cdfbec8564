import { randomUUID } from "node:crypto";
import { EventEmitter } from "node:events";
import type { Untyped } from "../common/payloads";
import { anything, array, shape, text } from "../common/validation";
import type { FlowNode } from "../producer/flow-nodes";
import { FlowWriter, type StoredNode } from "../producer/flows";
import { estimateSize, toFailurePolicy } from "../producer/job-options";
import { type FlowQuery, readFlow } from "../queries/flows";
import { Connection } from "../transport/connection";
import { readSettings } from "../transport/settings";
import { BASE_FIELDS, BASE_HINTS, emitSafely, type QueueBaseOptions, QueueName, toConnection } from "./client";
import { Job } from "./job";
import { type JobsOptions, type ParentOptions, toFailureOptions, toNodeKey, toSpec } from "./job-options";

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

export interface FlowProducerOptions extends QueueBaseOptions {}

export interface FlowProducerListener {
  error: (error: Error) => void;
}

export interface JobNode {
  job: Job;
  children?: JobNode[];
}

// Bull Board creates a producer with a queue's options.
const checkOptions = shape(
  { ...BASE_FIELDS, defaultJobOptions: anything, streams: anything, skipMetasUpdate: anything, settings: anything },
  { hints: BASE_HINTS },
);
const checkNode = shape<FlowJob>(
  { name: text, queueName: text, data: anything, prefix: anything, opts: anything, children: array },
  { required: ["name", "queueName"] },
);

export class FlowProducer extends EventEmitter<{ error: [error: Error] }> {
  /** @internal */
  readonly connection: Connection;
  closing: Promise<void> | undefined;
  readonly #options: FlowProducerOptions;
  readonly #writer: FlowWriter;
  /** The queue of each node. Its name in the broker cannot always be converted back. */
  readonly #queues = new WeakMap<FlowNode, QueueName>();

  constructor(options: FlowProducerOptions = {}) {
    super();
    checkOptions(options, "options");
    this.#options = options;
    this.connection = new Connection(readSettings(toConnection(options.connection)));
    this.#writer = new FlowWriter(this.connection);
  }

  get opts(): FlowProducerOptions {
    return this.#options;
  }

  override emit(event: Untyped, ...args: Untyped[]): boolean {
    return emitSafely(this, event, args);
  }

  async add(flow: FlowJob, options?: FlowOpts): Promise<JobNode> {
    return this.#toJobNode(await this.#writer.add(this.#toRoot(flow, "flow", options)));
  }

  async addBulk(flows: FlowJob[]): Promise<JobNode[]> {
    array(flows, "flows");
    const stored = await this.#writer.addBulk(flows.map((flow, index) => this.#toRoot(flow, `flows[${index}]`)));
    return stored.map((root) => this.#toJobNode(root));
  }

  /** BullMQ's type omits the undefined that is returned if the queue has no such job. */
  async getFlow(query: FlowQuery): Promise<JobNode> {
    const queue = new QueueName(query.queueName, query.prefix ?? this.opts.prefix);
    const tree = await readFlow(this.connection, queue.brokerName, query, (job) =>
      Job.load(this.#owner(queue), job.jobId, job),
    );
    return tree as JobNode;
  }

  async waitUntilReady(): Promise<void> {
    await this.connection.call("GetServerInfo", {});
  }

  close(): Promise<void> {
    this.closing ??= this.#writer.close().then(() => this.connection.close());
    return this.closing;
  }

  disconnect(): Promise<void> {
    return this.close();
  }

  #toRoot(flow: FlowJob, path: string, options?: FlowOpts): FlowNode {
    const parent = flow?.opts?.parent;
    const root = this.#toNode(flow, path, parent, options);
    // The root's ID makes resending safe.
    if (parent) root.parent = { id: parent.id, queue: QueueName.parse(parent.queue).brokerName };
    else root.onFailure = root.key = undefined;
    return root;
  }

  /** Every node gets an ID before it is stored, so that its children can name it in their options. */
  #toNode(flow: FlowJob, path: string, parent: ParentOptions | undefined, flowOptions: FlowOpts | undefined): FlowNode {
    checkNode(flow, path);
    const queue = new QueueName(flow.queueName, flow.prefix || this.opts.prefix);
    const options = { ...flowOptions?.queuesOptions?.[flow.queueName]?.defaultJobOptions, ...flow.opts, parent };
    const job = toSpec(queue, flow.name, flow.data, options, undefined, `${path}.opts`);
    job.customId ??= randomUUID();
    const self = { id: job.customId, queue: queue.qualifiedName };
    const children =
      flow.children?.map((child, index) => this.#toNode(child, `${path}.children[${index}]`, self, flowOptions)) ?? [];
    const size = children.reduce((total, child) => total + child.size, estimateSize(job));
    const onFailure = toFailurePolicy(toFailureOptions(options), `${path}.opts`);
    const node = { job, children, size, key: toNodeKey(queue, job.customId), onFailure };
    this.#queues.set(node, queue);
    return node;
  }

  #toJobNode({ jobId, node, children }: StoredNode): JobNode {
    const job = Job.load(this.#owner(this.#queues.get(node)), jobId, node.job);
    return node.children.length ? { job, children: children.map((child) => this.#toJobNode(child)) } : { job };
  }

  #owner(queueName: QueueName | undefined) {
    return {
      connection: this.connection,
      queueName,
      emit: this.emit.bind(this),
      listenerCount: this.listenerCount.bind(this),
    };
  }
}

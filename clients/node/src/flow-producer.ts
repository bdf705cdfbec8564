import { EventEmitter } from "node:events";
import { toBrokerName } from "./common/names";
import type { Untyped } from "./common/payloads";
import { anything, array, shape, text } from "./common/validation";
import { Graph } from "./graphs/graph";
import { Pipeline } from "./graphs/pipelines";
import { GraphRun } from "./graphs/run";
import { Job } from "./jobs/job";
import { type FlowJob, toRoot } from "./producer/flow-nodes";
import { FlowWriter, type StoredNode } from "./producer/flows";
import type { Spec } from "./producer/job-options";
import { type FlowQuery, readFlow } from "./queries/flows";
import { Connection } from "./transport/connection";
import { type BaseOptions, readSettings } from "./transport/settings";

export interface JobNode {
  job: Job;
  children?: JobNode[];
}

// NestJS passes the name under which it registered the producer.
const checkOptions = shape({ connection: anything, prefix: text, name: text });

/** Adds flows, which are graphs of steps, or trees of jobs in which each parent runs after its children. */
export class FlowProducer extends EventEmitter<{ error: [error: Error] }> {
  /** @internal The producer's jobs share this connection. */
  readonly connection: Connection;
  readonly #options: BaseOptions;
  readonly #writer: FlowWriter;

  constructor(options: BaseOptions = {}) {
    super();
    checkOptions(options, "options");
    this.#options = options;
    this.connection = new Connection(readSettings(options.connection));
    this.#writer = new FlowWriter(this.connection);
  }

  get opts(): BaseOptions {
    return this.#options;
  }

  /** Adds a flow atomically. Concurrent calls are batched, but they succeed or fail independently. */
  async add(flow: FlowJob, options?: never): Promise<JobNode> {
    if (options !== undefined) throw new TypeError("options: unsupported argument. Set opts on each job in the flow.");
    return this.#toJobNode(await this.#writer.add(toRoot(flow, "flow", this.#options.prefix)));
  }

  /** Adds up to 100 flows in one transaction. */
  async addBulk(flows: FlowJob[]): Promise<JobNode[]> {
    array(flows, "flows");
    const roots = flows.map((flow, index) => toRoot(flow, `flows[${index}]`, this.#options.prefix));
    return (await this.#writer.addBulk(roots)).map((root) => this.#toJobNode(root));
  }

  /** Adds a `Graph`, or the result of `chain` or `parallel`, atomically. */
  async addGraph<Result = Untyped>(flow: Graph | Pipeline): Promise<GraphRun<Result>> {
    const { graph, shape } = flow instanceof Pipeline ? flow.toGraph() : { graph: flow, shape: undefined };
    if (!(graph instanceof Graph)) throw new TypeError("flow: must be a Graph, or the result of chain or parallel");
    const message = graph.toMessage(this.#options.prefix);
    const specs = message.steps.flatMap((step) => step.job ?? []);
    const id = await this.#writer.addGraph(message, specs);
    const root = new Job(this, id, { queue: (specs[0] as Spec).queue, name: graph.name, data: Buffer.alloc(0) });
    return new GraphRun(this.connection, id, root, shape);
  }

  /** Returns a job with its descendants, or undefined if the queue has no such job. */
  getFlow(query: FlowQuery): Promise<JobNode | undefined> {
    const queue = toBrokerName(query.queueName, query.prefix ?? this.#options.prefix);
    return readFlow(this.connection, queue, query, (fields) => new Job(this, fields.jobId, fields));
  }

  /** Resolves once the broker responds. Calling this is optional. */
  async waitUntilReady(): Promise<void> {
    await this.connection.call("GetServerInfo", {});
  }

  /** Waits for pending adds, and then disconnects. */
  async close(): Promise<void> {
    await this.#writer.close();
    this.connection.close();
  }

  #toJobNode({ jobId, node, children }: StoredNode): JobNode {
    const job = new Job(this, jobId, node.job);
    return node.children.length ? { job, children: children.map((child) => this.#toJobNode(child)) } : { job };
  }
}

import { randomUUID } from "node:crypto";
import { EventEmitter } from "node:events";
import { status } from "@grpc/grpc-js";
import { AnvilError } from "./common/errors";
import * as internal from "./common/internal";
import { toBrokerName } from "./common/names";
import { rejectLosses, toJson, type Untyped } from "./common/payloads";
import { checkTelemetry, injectContext, type Telemetry } from "./common/telemetry";
import {
  anyObject,
  anything,
  array,
  date,
  integer,
  shape,
  text,
  textMap,
} from "./common/validation";
import * as api from "./generated/api";
import { type Approval, listApprovals } from "./graphs/approvals";
import { Graph } from "./graphs/graph";
import { Pipeline } from "./graphs/pipelines";
import { encodeWithReferences } from "./graphs/references";
import { GraphRun } from "./graphs/run";
import { type TemplateOptions, toTemplate } from "./graphs/templates";
import { Job } from "./jobs/job";
import {
  checkTemplateCall,
  type FlowJob,
  type FlowNode,
  generatedKeyTtlMs,
  type TemplateCall,
  toRoot,
} from "./producer/flow-nodes";
import { FlowWriter, type StoredNode } from "./producer/flows";
import { toTimestamp } from "./producer/job-options";
import {
  fromScheduler,
  type JobScheduler,
  POLICIES,
  type RepeatOptions,
  storeScheduler,
  toDependencies,
  toSchedule,
} from "./producer/schedulers";
import { type FlowQuery, readFlow } from "./queries/flows";
import { findScheduler } from "./queries/lookup";
import { Connection } from "./transport/connection";
import { type BaseOptions, readSettings } from "./transport/settings";

export interface JobNode {
  job: Job;
  children?: JobNode[];
}

export interface FlowProducerOptions extends BaseOptions {
  /** Passes the active trace context to the workers of a flow. */
  telemetry?: Telemetry;
}

const jobsOf = ({ job, children }: FlowNode): FlowNode["job"][] => [
  job,
  ...children.flatMap(jobsOf),
];

// NestJS passes the name under which it registered the producer.
const checkOptions = shape({
  connection: anything,
  prefix: text,
  name: text,
  telemetry: checkTelemetry,
});

/**
 * Adds flows, which are graphs of steps, or trees of jobs in which each parent runs after its
 * children.
 */
export class FlowProducer extends EventEmitter<{ error: [error: Error] }> {
  /** @internal The producer's jobs share this connection. */
  readonly [internal.connection]: Connection;
  readonly #options: FlowProducerOptions;
  readonly #writer: FlowWriter;

  constructor(options: FlowProducerOptions = {}) {
    super();
    checkOptions(options, "options");
    this.#options = options;
    this[internal.connection] = new Connection(readSettings(options.connection));
    this.#writer = new FlowWriter(this[internal.connection]);
  }

  get opts(): FlowProducerOptions {
    return this.#options;
  }

  /**
   * Adds a flow atomically. Concurrent calls are batched, but they succeed or fail independently.
   */
  async add(flow: FlowJob, options?: never): Promise<JobNode> {
    if (options !== undefined)
      throw new TypeError("options: unsupported argument. Set opts on each job in the flow.");
    return this.#toJobNode(await this.#writer.add(this.#toRoot(flow, "flow")));
  }

  /** Adds up to 100 flows in one transaction. */
  async addBulk(flows: FlowJob[]): Promise<JobNode[]> {
    array(flows, "flows");
    const roots = flows.map((flow, index) => this.#toRoot(flow, `flows[${index}]`));
    return (await this.#writer.addBulk(roots)).map((root) => this.#toJobNode(root));
  }

  /** Adds a `Graph`, or the result of `chain` or `parallel`, atomically. */
  async addGraph<Result = Untyped>(flow: Graph | Pipeline): Promise<GraphRun<Result>> {
    const { graph, shape } =
      flow instanceof Pipeline ? flow.toGraph() : { graph: flow, shape: undefined };
    if (!(graph instanceof Graph))
      throw new TypeError("flow: must be a Graph, or the result of chain or parallel");
    const message = graph.toMessage(this.#options.prefix);
    const jobs = [...message.steps, ...message.finallySteps].flatMap((step) => step.job ?? []);
    injectContext(this.#options.telemetry, jobs);
    // A key makes resending safe.
    const generated = {
      idempotencyKey: `anvilmq:${randomUUID()}`,
      policy: { receiptTtlMs: generatedKeyTtlMs() },
    };
    const id = await this.#writer.addGraph(
      message.idempotencyKey ? message : { ...message, ...generated },
    );
    const queue = jobs[0]?.queue;
    if (!queue) return this.getGraph(id);
    return new GraphRun(
      this[internal.connection],
      id,
      new Job(this, id, { queue, name: graph.name, data: Buffer.alloc(0) }),
      shape,
    );
  }

  /** Returns a flow by its ID, such as one that another program or a scheduler started. */
  async getGraph<Result = Untyped>(id: string): Promise<GraphRun<Result>> {
    text(id, "id");
    const { job } = await this[internal.connection].call("GetJob", {
      jobId: id,
      view: api.JobView.BASIC,
    });
    if (job?.flowId !== id)
      throw new TypeError(`id: ${id} is a job, not a flow${job?.flowId && `. Use ${job.flowId}`}`);
    return new GraphRun(this[internal.connection], id, new Job(this, id, job));
  }

  /**
   * Creates or updates a template, and returns whether it changed. Its steps can use `param` and
   * `templateRun`.
   */
  async storeTemplate(name: string, graph: Graph, options: TemplateOptions = {}): Promise<boolean> {
    if (!(graph instanceof Graph)) throw new TypeError("graph: must be a Graph");
    const message = graph.toMessage(this.#options.prefix);
    const template = toTemplate(name, message, options);
    const { outcome } = await this[internal.connection].call("UpsertFlowTemplate", { template });
    return outcome !== api.UpsertOutcome.UNCHANGED;
  }

  /**
   * Starts a flow from a stored template. Repeating a `runKey` with the same parameters returns the
   * existing flow. `at` and `timeZone` replace the current time and UTC as the source of
   * `templateRun.time` and `templateRun.date`.
   */
  async runTemplate<Result = Untyped>(
    name: string,
    params: Record<string, unknown> = {},
    options: {
      runKey?: string;
      headers?: Record<string, string>;
      at?: Date | number;
      timeZone?: string;
    } = {},
  ): Promise<GraphRun<Result>> {
    text(name, "name");
    anyObject(params, "params");
    shape({ runKey: text, headers: textMap, at: date, timeZone: text })(options, "options");
    const time = { runTimeMs: toTimestamp(options.at), timeZone: options.timeZone };
    const runKey = options.runKey ?? `anvilmq:${randomUUID()}`;
    const request = {
      template: name,
      parametersJson: toJson(params, "params", rejectLosses),
      runKey,
      headers: options.headers,
    };
    injectContext(this.#options.telemetry, [request]);
    return this.getGraph(
      (await this[internal.connection].call("RunFlowTemplate", { ...request, ...time })).flowId,
    );
  }

  /**
   * Creates or replaces a scheduler that runs a stored template. Its ID must differ from those of
   * job schedulers.
   */
  async upsertTemplateScheduler(
    id: string,
    repeat: RepeatOptions,
    run: TemplateCall,
  ): Promise<JobScheduler> {
    checkTemplateCall(run, "run");
    const flow = {
      template: run.template,
      parametersJson: encodeWithReferences(run.params ?? {}, "run.params").toString(),
    };
    const spec = {
      schedule: toSchedule(repeat),
      flow,
      concurrencyPolicy: repeat.concurrencyPolicy && POLICIES[repeat.concurrencyPolicy],
      after: toDependencies(repeat),
    };
    if ((await findScheduler(this[internal.connection], id))?.spec?.job) {
      const message = `scheduler '${id}' belongs to a queue. Use an ID that is unique across queues and flows`;
      throw new AnvilError({ code: status.ALREADY_EXISTS, reason: "NAME_CONFLICT", message });
    }
    const request = { scheduler: { name: id, spec }, rejectMistakes: true };
    return fromScheduler(await storeScheduler(this[internal.connection], request));
  }

  /**
   * Deletes a template's scheduler, and keeps its flows and the template. Returns whether it
   * existed.
   */
  async removeTemplateScheduler(id: string): Promise<boolean> {
    if (!(await findScheduler(this[internal.connection], id))?.spec?.flow) return false;
    await this[internal.connection].call("DeleteScheduler", { name: id, allowMissing: true });
    return true;
  }

  /**
   * Lists the steps that are waiting for a decision, newest flow first. `limit` defaults to 100.
   */
  async getApprovals(
    filter: { queueName?: string; flowId?: string; limit?: number } = {},
  ): Promise<Approval[]> {
    shape({ queueName: text, flowId: text, limit: integer(1) })(filter, "filter");
    const queue = filter.queueName && toBrokerName(filter.queueName, this.#options.prefix);
    return listApprovals(
      this[internal.connection],
      { queue, jobId: filter.flowId },
      filter.limit ?? 100,
    );
  }

  /** Returns a job with its descendants, or undefined if the queue has no such job. */
  getFlow(query: FlowQuery): Promise<JobNode | undefined> {
    const queue = toBrokerName(query.queueName, query.prefix ?? this.#options.prefix);
    return readFlow(
      this[internal.connection],
      queue,
      query,
      (fields) => new Job(this, fields.jobId, fields),
    );
  }

  /** Resolves once the broker responds. Calling this is optional. */
  async waitUntilReady(): Promise<void> {
    await this[internal.connection].call("GetServerInfo", {});
  }

  /** Waits for pending adds, and then disconnects. */
  async close(): Promise<void> {
    await this.#writer.close();
    this[internal.connection].close();
  }

  #toRoot(flow: FlowJob, path: string): FlowNode {
    const { prefix, telemetry } = this.#options;
    const root = toRoot(flow, path, prefix);
    if (telemetry) injectContext(telemetry, jobsOf(root));
    return root;
  }

  #toJobNode({ jobId, node, children }: StoredNode): JobNode {
    const job = new Job(this, jobId, node.job);
    return node.children.length
      ? { job, children: children.map((child) => this.#toJobNode(child)) }
      : { job };
  }
}

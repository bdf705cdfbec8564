import { randomUUID } from "node:crypto";
import { toBrokerName } from "../common/names";
import { anyObject, anything, array, shape, text } from "../common/validation";
import { ChildFailurePolicy } from "../generated/api";
import type { Sized } from "../transport/batches";
import { currentCaller } from "../transport/restarts";
import { flowDigest } from "./call-digests";
import {
  checkJobOptions,
  estimateSize,
  type JobsOptions,
  type Spec,
  toFailurePolicy,
  toSpec,
} from "./job-options";

export interface FlowJobOptions extends JobsOptions {}

export interface FlowJob {
  name: string;
  queueName: string;
  /** Defaults to the prefix of the `FlowProducer`. */
  prefix?: string;
  data?: unknown;
  opts?: FlowJobOptions;
  /** Identifies this child in `getChildrenValues`. Defaults to its position: "0", "1" and so on. */
  key?: string;
  children?: FlowJob[];
}

/** A run of a stored template. */
export interface TemplateCall {
  template: string;
  params?: Record<string, unknown>;
}

export interface FlowNode extends Sized {
  job: Spec;
  key: string | undefined;
  onFailure: ChildFailurePolicy | undefined;
  children: FlowNode[];
  callDigest?: Buffer;
  /** The existing job to which this root is attached. */
  parent?: JobsOptions["parent"];
}

export const MAX_KEY_BYTES = 128;
const GENERATED_KEY_TTL_MS = 600_000;
const MAX_RESTART_GRACE_MS = 3_600_000;

/** A running job can resend its request after a whole restart grace period. */
export function generatedKeyTtlMs(): number {
  return GENERATED_KEY_TTL_MS + (currentCaller() ? MAX_RESTART_GRACE_MS : 0);
}
export const checkTemplateCall = shape<TemplateCall>(
  { template: text, params: anyObject },
  { required: ["template"] },
);
const checkNode = shape<FlowJob>(
  {
    name: text,
    queueName: text,
    data: anything,
    prefix: text,
    opts: checkJobOptions,
    key: text,
    children: array,
  },
  { required: ["name", "queueName"] },
);

/**
 * Builds the message for a flow. The root always has an idempotency key, which makes resending
 * safe.
 */
export function toRoot(flow: FlowJob, path: string, defaultPrefix?: string): FlowNode {
  const root = toBareNode(flow, path, defaultPrefix);
  if (flow.opts?.parent) {
    failParentsByDefault(root, flow);
    return withParent(root.job, flow.opts, `${path}.opts`, root);
  }
  // Programs often give every node the same options, but a root has no parent to affect.
  root.onFailure = undefined;
  if (root.job.idempotencyKey) {
    root.callDigest = flowDigest(root);
  } else {
    root.job.idempotencyKey = `anvilmq:${randomUUID()}`;
    root.job.policy = { ...root.job.policy, receiptTtlMs: generatedKeyTtlMs() };
  }
  // The digest covers what the call passed, so that a change of the default does not change it.
  failParentsByDefault(root, flow);
  return root;
}

/** Returns the policy of a child that sets none. The broker's own default ignores a failure. */
function defaultFailurePolicy(options: JobsOptions | undefined): ChildFailurePolicy | undefined {
  const isDeclined = options?.ignoreDependencyOnFailure || options?.failParentOnFailure === false;
  return isDeclined ? undefined : ChildFailurePolicy.FAIL_PARENT;
}

function failParentsByDefault(node: FlowNode, flow: FlowJob): void {
  flow.children?.forEach((childFlow, index) => {
    const child = node.children[index] as FlowNode;
    child.onFailure ??= defaultFailurePolicy(childFlow.opts);
    failParentsByDefault(child, childFlow);
  });
}

/**
 * Builds the message for a child of an existing job. It always has a key, which makes resending
 * safe.
 */
export function withParent(
  job: Spec,
  options: JobsOptions,
  path: string,
  node?: Partial<FlowNode>,
): FlowNode {
  const key =
    node?.key ??
    (job.customId && Buffer.byteLength(job.customId) <= MAX_KEY_BYTES
      ? job.customId
      : randomUUID());
  const onFailure = toFailurePolicy(options, path) ?? defaultFailurePolicy(options);
  return {
    job,
    children: [],
    size: estimateSize(job),
    ...node,
    key,
    onFailure,
    parent: options.parent,
  };
}

export function toNode(flow: FlowJob, path: string): FlowNode {
  const node = toBareNode(flow, path);
  failParentsByDefault(node, flow);
  return node;
}

/** Builds a tree that has only the failure policies that its options set. */
function toBareNode(flow: FlowJob, path: string, defaultPrefix?: string): FlowNode {
  checkNode(flow, path);
  const job = toSpec(
    toBrokerName(flow.queueName, flow.prefix ?? defaultPrefix),
    flow.name,
    flow.data,
    flow.opts ?? {},
  );
  const children =
    flow.children?.map((child, index) => {
      const childPath = `${path}.children[${index}]`;
      if (child?.opts?.parent)
        throw new TypeError(`${childPath}.opts.parent: only the root of a flow can set it`);
      return toBareNode(child, childPath, defaultPrefix);
    }) ?? [];
  const size = children.reduce((total, child) => total + child.size, estimateSize(job));
  return {
    job,
    children,
    size,
    key: flow.key,
    onFailure: flow.opts && toFailurePolicy(flow.opts, `${path}.opts`),
  };
}

import { randomUUID } from "node:crypto";
import { toBrokerName } from "../common/names";
import type { Init } from "../common/payloads";
import { toJson } from "../common/payloads";
import { anything, array, boolean, check, integer, oneOf, shape, text, textMap } from "../common/validation";
import * as api from "../generated/api";
import { GENERATED_KEY_TTL_MS } from "../producer/flow-nodes";
import { checkJobOptions, type JobsOptions, type Spec, toFailurePolicy, toSpec } from "../producer/job-options";
import { Condition, encodeWithReferences, item, Reference } from "./references";

/** A step of a `Graph`. */
export class Step {
  /** @internal */
  constructor(readonly name: string) {}

  /** A step that uses this result depends on this step, and is skipped unless it completes. */
  get result(): Reference {
    return new Reference(`steps.${this.name}.result`);
  }

  /** @internal */
  toJSON(): never {
    throw new TypeError(`step ${this.name} is not a value. Pass step.result, or list the step in dependsOn`);
  }
}

export interface StepConditions {
  /** The steps that must finish first, in addition to those whose results the step uses. */
  dependsOn?: (Step | string)[];
  /** By default, the step runs if no dependency failed. "failed" runs it if one did, and "finished" in both cases. */
  runIf?: keyof typeof RUN_IF;
  /** Skips the step unless the condition is met, such as `check.result.at("ok").isIn(true)`. */
  when?: Condition;
  /** Keeps a failure of this step from failing the flow and from skipping its dependents. */
  optional?: boolean;
}

export interface StepJob extends StepConditions {
  queueName: string;
  /** The job name. Defaults to the step's name. */
  name?: string;
  /** Defaults to the prefix of the `FlowProducer`. */
  prefix?: string;
  /** Can contain references at any depth. With `forEach`, it defaults to the item. */
  data?: unknown;
  opts?: JobsOptions;
  /** Runs the job once per item. The step's result is the array of their results. */
  forEach?: Reference | unknown[];
  /** Maximum number of items to run at a time. By default, there is no limit. */
  parallelism?: number;
}

export interface SignalOptions extends StepConditions {
  /** The step fails if no signal arrives within this many milliseconds of its start. */
  timeout?: number;
}

export interface GraphOptions {
  /** Adding the same graph again with this key returns the existing flow. */
  idempotencyKey?: string;
  labels?: Record<string, string>;
}

type StepMessage = Omit<Init<api.Step>, "job"> & { job?: Spec };

const RUN_IF = { succeeded: undefined, failed: api.RunIf.FAILED, finished: api.RunIf.FINISHED };
const CONDITIONS = {
  dependsOn: check(
    "an array of steps or step names",
    (value) => Array.isArray(value) && value.every((step) => step instanceof Step || typeof step === "string"),
  ),
  runIf: oneOf(...Object.keys(RUN_IF)),
  when: check("a condition, such as step.result.isIn(true)", (value) => value instanceof Condition),
  optional: boolean,
};
const checkSignal = shape<SignalOptions>({ ...CONDITIONS, timeout: integer(1, Number.MAX_SAFE_INTEGER) });
const checkOptions = shape<GraphOptions>({ idempotencyKey: text, labels: textMap });
const checkJob = shape<StepJob>(
  {
    ...CONDITIONS,
    ...{ queueName: text, name: text, prefix: text, data: anything, opts: checkJobOptions, parallelism: integer(1) },
    forEach: (value, path) => value instanceof Reference || array(value, path),
  },
  { required: ["queueName"] },
);

/**
 * A flow whose steps depend on each other and pass their results along. Add it with `FlowProducer.addGraph`.
 *
 * The flow's result is an object with the result of each completed step that no completed step depends on.
 */
export class Graph {
  readonly #options: GraphOptions;
  readonly #steps = new Map<string, { message: StepMessage; prefix?: string | undefined }>();

  /** The flow is listed under `name`. */
  constructor(
    readonly name = "flow",
    options: GraphOptions = {},
  ) {
    text(name, "name");
    checkOptions(options, "options");
    this.#options = options;
  }

  /** @internal */
  get size(): number {
    return this.#steps.size;
  }

  /** Adds a step that runs a job. Its name has up to 63 letters, digits, underscores and hyphens. */
  step(name: string, job: StepJob): Step {
    checkJob(job, name);
    const { forEach, opts = {} } = job;
    if (opts.parent || toFailurePolicy(opts, `${name}.opts`))
      throw new TypeError(`${name}.opts: a step has no parent. Use dependsOn and optional instead.`);
    const data = encodeWithReferences(job.data === undefined && forEach ? item : job.data, `${name}.data`);
    const message = {
      job: { ...toSpec(job.queueName, job.name ?? name, null, opts), data },
      forEachJson: forEach && encodeWithReferences(forEach, `${name}.forEach`).toString(),
      parallelism: job.parallelism,
    };
    return this.#add(name, job, message, job.prefix);
  }

  /** Adds a step that completes when the flow receives the signal with this name. Its value is the step's result. */
  signal(name: string, options: SignalOptions = {}): Step {
    checkSignal(options, name);
    return this.#add(name, options, { signal: { timeoutMs: options.timeout } });
  }

  /** @internal The graph always has an idempotency key, which makes resending safe. */
  toMessage(defaultPrefix: string | undefined): Omit<Init<api.Graph>, "steps"> & { steps: StepMessage[] } {
    const steps = [...this.#steps.values()].map(({ message, prefix = defaultPrefix }) =>
      message.job ? { ...message, job: { ...message.job, queue: toBrokerName(message.job.queue, prefix) } } : message,
    );
    const generated = { idempotencyKey: `anvilmq:${randomUUID()}`, policy: { receiptTtlMs: GENERATED_KEY_TTL_MS } };
    return { name: this.name, steps, ...this.#options, ...(this.#options.idempotencyKey ? {} : generated) };
  }

  #add(name: string, conditions: StepConditions, fields: StepMessage, prefix?: string): Step {
    text(name, "name");
    if (this.#steps.has(name)) throw new TypeError(`name: the graph already has a step named ${name}`);
    const { dependsOn = [], runIf = "succeeded", when, optional } = conditions;
    const message = {
      ...fields,
      name,
      dependsOn: dependsOn.map((step) => (step instanceof Step ? step.name : step)),
      runIf: RUN_IF[runIf],
      optional,
      when: when && {
        valueJson: encodeWithReferences(when.value, `${name}.when`).toString(),
        [when.negated ? "notInJson" : "inJson"]: when.options.map((option) => toJson(option, `${name}.when`)),
      },
    };
    this.#steps.set(name, { message, prefix });
    return new Step(name);
  }
}

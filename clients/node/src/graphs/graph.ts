import { toBrokerName } from "../common/names";
import type { Init } from "../common/payloads";
import {
  anyObject,
  anything,
  array,
  boolean,
  check,
  integer,
  oneOf,
  shape,
  text,
  textMap,
} from "../common/validation";
import * as api from "../generated/api";
import {
  checkJobOptions,
  type JobsOptions,
  type Spec,
  toFailurePolicy,
  toSpec,
} from "../producer/job-options";
import {
  Condition,
  claimConditions,
  encodeWithReferences,
  item,
  PATH,
  Reference,
  rejectUnknownProperties,
} from "./references";

/** A step of a `Graph`. */
export class Step {
  readonly #conditions: Condition[];

  /** @internal */
  constructor(
    readonly name: string,
    conditions: Condition[],
  ) {
    this.#conditions = conditions;
  }

  /** A step that uses this result depends on this step, and is skipped unless it completes. */
  get result(): Reference {
    return new Reference(`steps.${this.name}.result`, this.#conditions);
  }

  /** "completed", "failed", "cancelled", "skipped" or "removed". */
  get state(): Reference {
    return new Reference(`steps.${this.name}.state`, this.#conditions);
  }

  /** Why the step did not complete, or null if it did. */
  get error(): Reference {
    return new Reference(`steps.${this.name}.error`, this.#conditions);
  }

  /** For a loop, an array with an object `{ item, state, result, error }` for each item. */
  get items(): Reference {
    return new Reference(`steps.${this.name}.items`, this.#conditions);
  }

  /** @internal */
  toJSON(): never {
    throw new TypeError(
      `step ${this.name} is not a value. Pass step.result, or list the step in dependsOn`,
    );
  }
}

rejectUnknownProperties(
  Step.prototype,
  (step, name) =>
    `step ${step.name} has no property ${name}. For a field of its result, use step.result.at("${name}").`,
);

export interface StepConditions {
  /** The steps that must finish first, in addition to those whose results the step uses. */
  dependsOn?: (Step | string)[];
  /**
   * By default, the step runs if no dependency failed. "failed" runs it if one did, and "finished"
   * in both cases.
   */
  runIf?: keyof typeof RUN_IF;
  /**
   * Skips the step unless the condition is met, such as `check.result.at("ok").isIn(true)`. The
   * conditions in `all` must all be met, whereas one of those in `any` is enough. Both lists are
   * checked in order. The operators && and || do not combine conditions.
   */
  when?: Condition | { all: Condition[] } | { any: Condition[] };
  /** Keeps a failure of this step from failing the flow and from skipping its dependents. */
  optional?: boolean;
  /**
   * Makes this a clean-up step, which runs after the others even if they failed, timed out or were
   * cancelled.
   */
  finally?: boolean;
}

export interface LoopOptions extends StepConditions {
  /** Runs the job or template once per item. The step's result is the array of their results. */
  forEach?: Reference | unknown[];
  /** Maximum number of items to run at a time. By default, there is no limit. */
  parallelism?: number;
  /**
   * Number of items that can fail without failing the loop. One more failure skips the items that
   * have not started.
   */
  maxFailures?: number;
}

export interface StepTemplate extends LoopOptions {
  /** The name of a stored template. */
  template: string;
  /** Can contain references at any depth. */
  params?: Record<string, unknown>;
}

export interface StepJob extends LoopOptions {
  queueName: string;
  /** The job name. Defaults to the step's name. */
  name?: string;
  /** Defaults to the prefix of the `FlowProducer`. */
  prefix?: string;
  /** Can contain references at any depth. With `forEach`, it defaults to the item. */
  data?: unknown;
  opts?: JobsOptions;
}

export interface SignalOptions extends StepConditions {
  /** The step fails if no signal arrives within this many milliseconds of its start. */
  timeout?: number;
}

export interface GraphOptions {
  /** Adding the same graph again with this key returns the existing flow. */
  idempotencyKey?: string;
  /** Return the flow that has `idempotencyKey` even if its steps differ. */
  matchKeyOnly?: boolean;
  labels?: Record<string, string>;
  /**
   * After this many milliseconds, the unfinished steps are cancelled, clean-up runs, and the flow
   * fails.
   */
  timeout?: number;
  /** Time limit for the clean-up steps in milliseconds. Defaults to 1 hour. */
  finallyTimeout?: number;
}

type StepMessage = Omit<Init<api.Step>, "job"> & { job?: Spec };
/** @internal */
export type GraphMessage = Omit<Init<api.Graph>, "steps" | "finallySteps"> &
  Record<"steps" | "finallySteps", StepMessage[]>;

const RUN_IF = { succeeded: undefined, failed: api.RunIf.FAILED, finished: api.RunIf.FINISHED };
const CONDITIONS = {
  dependsOn: check(
    "an array of steps or step names",
    (value) =>
      Array.isArray(value) &&
      value.every((step) => step instanceof Step || typeof step === "string"),
  ),
  runIf: oneOf(...Object.keys(RUN_IF)),
  when: check(
    "a condition, such as step.result.isIn(true), or a non-empty { all: [...] } or { any: [...] }",
    (value) => {
      if (value instanceof Reference || value instanceof Step) return false;
      const fields = Object(value);
      const list = fields.all ?? fields.any;
      const isList = Array.isArray(list) && list.length > 0 && Object.keys(fields).length === 1;
      return (isList ? list : [value]).every((part) => part instanceof Condition);
    },
  ),
  optional: boolean,
  finally: boolean,
};
const LOOP = {
  ...CONDITIONS,
  forEach: (value: unknown, path: string) => value instanceof Reference || array(value, path),
  parallelism: integer(1),
  maxFailures: integer(0),
};
const timeout = integer(1, Number.MAX_SAFE_INTEGER);
const checkSignal = shape<SignalOptions>({ ...CONDITIONS, timeout });
const checkOptions = shape<GraphOptions>({
  idempotencyKey: text,
  matchKeyOnly: boolean,
  labels: textMap,
  timeout,
  finallyTimeout: timeout,
});
const checkTemplate = shape<StepTemplate>(
  { ...LOOP, template: text, params: anyObject },
  { required: ["template"] },
);
const checkJob = shape<StepJob>(
  { ...LOOP, queueName: text, name: text, prefix: text, data: anything, opts: checkJobOptions },
  { required: ["queueName"] },
);

/**
 * A flow whose steps depend on each other and pass their results along. Add it with
 * `FlowProducer.addGraph`.
 *
 * The flow's result is an object with the result of each completed step that no completed step
 * depends on, unless you call `setResult`.
 */
export class Graph {
  readonly #options: GraphOptions;
  readonly #steps = new Map<
    string,
    { message: StepMessage; prefix?: string | undefined; isCleanup: boolean }
  >();
  /** The conditions that have been built for this graph. */
  readonly #conditions: Condition[] = [];
  #resultJson: string | undefined;

  /** The flow is listed under `name`. */
  constructor(
    readonly name = "flow",
    options: GraphOptions = {},
  ) {
    text(name, "name");
    checkOptions(options, "options");
    this.#options = options;
    claimConditions(); // Earlier conditions may be constants that only other graphs use.
  }

  /** @internal */
  get size(): number {
    return this.#steps.size;
  }

  /**
   * Adds a step that runs a job. Its name has up to 63 letters, digits, underscores and hyphens.
   */
  step(name: string, job: StepJob): Step {
    checkJob(job, name);
    const { forEach, opts = {} } = job;
    if (opts.parent || toFailurePolicy(opts, `${name}.opts`))
      throw new TypeError(
        `${name}.opts: a step has no parent. Use dependsOn and optional instead.`,
      );
    const data = encodeWithReferences(
      job.data === undefined && forEach ? item : job.data,
      `${name}.data`,
    );
    const message = { job: { ...toSpec(job.queueName, job.name ?? name, null, opts), data } };
    return this.#add(name, job, message, job.prefix);
  }

  /**
   * Adds a step that completes when the flow receives the signal with this name. Its value is the
   * step's result.
   */
  signal(name: string, options: SignalOptions = {}): Step {
    checkSignal(options, name);
    return this.#add(name, options, { signal: { timeoutMs: options.timeout } });
  }

  /** Adds a step that runs a stored template. Its result is the template's result. */
  template(name: string, step: StepTemplate): Step {
    checkTemplate(step, name);
    const parametersJson = encodeWithReferences(step.params ?? {}, `${name}.params`).toString();
    return this.#add(name, step, { template: { name: step.template, parametersJson } });
  }

  /**
   * Chooses the result of the flow, or of the step that runs this graph as a template. The value
   * can contain references. If one cannot be resolved, the flow still completes, and reading its
   * result fails.
   */
  setResult(value: unknown): void {
    this.#resultJson = encodeWithReferences(value, "result").toString();
  }

  /** @internal */
  toMessage(defaultPrefix?: string): GraphMessage {
    // JavaScript evaluates `a && b` to `b`, which leaves no other trace of `a`.
    const unused = this.#conditions.find((condition) => !condition.isUsed);
    if (unused)
      throw new TypeError(
        `when: no step uses a condition on ${unused.value[PATH]}. The operators && and || do not ` +
          "combine conditions. Use { all: [a, b] } or { any: [a, b] }, or remove that condition.",
      );
    const select = (cleanup: boolean) =>
      [...this.#steps.values()]
        .filter(({ isCleanup }) => isCleanup === cleanup)
        .map(({ message, prefix = defaultPrefix }) =>
          message.job
            ? {
                ...message,
                job: { ...message.job, queue: toBrokerName(message.job.queue, prefix) },
              }
            : message,
        );
    const { timeout: timeoutMs, finallyTimeout: finallyTimeoutMs, ...others } = this.#options;
    return {
      name: this.name,
      steps: select(false),
      finallySteps: select(true),
      timeoutMs,
      finallyTimeoutMs,
      resultJson: this.#resultJson,
      ...others,
    };
  }

  #add(name: string, conditions: LoopOptions, fields: StepMessage, prefix?: string): Step {
    text(name, "name");
    if (this.#steps.has(name))
      throw new TypeError(`name: the graph already has a step named ${name}`);
    const {
      dependsOn = [],
      runIf = "succeeded",
      when,
      optional,
      forEach,
      parallelism,
      maxFailures,
    } = conditions;
    const convert = (part: Condition) => part.toMessage(`${name}.when`);
    const message = {
      ...fields,
      name,
      dependsOn: dependsOn.map((step) => (step instanceof Step ? step.name : step)),
      runIf: RUN_IF[runIf],
      optional,
      forEachJson: forEach && encodeWithReferences(forEach, `${name}.forEach`).toString(),
      parallelism,
      maxFailures,
      when:
        when instanceof Condition
          ? convert(when)
          : when &&
            ("any" in when ? { any: when.any.map(convert) } : { all: when.all.map(convert) }),
    };
    this.#steps.set(name, { message, prefix, isCleanup: conditions.finally ?? false });
    this.#conditions.push(...claimConditions());
    return new Step(name, this.#conditions);
  }
}

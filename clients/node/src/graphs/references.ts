import { encodePayload, type Init, rejectLosses, toJson } from "../common/payloads";
import { check } from "../common/validation";
import type { StepCondition } from "../generated/api";

type Scalar = string | number | boolean | null;

/**
 * The `when` option of a step. Create one with a method of `Reference`, such as `isIn` or
 * `greaterThan`.
 */
export class Condition {
  /** @internal Whether a step of any graph has this condition. */
  isUsed = false;

  /** @internal */
  constructor(
    readonly value: Reference,
    readonly options: Scalar[],
    readonly negated: boolean,
    /**
     * @internal A limit that takes the place of the options. It is an upper limit if the condition
     *   is negated.
     */
    readonly limit?: number | Reference,
  ) {
    (value[CONDITIONS] ?? unclaimedConditions).push(this);
  }

  /** @internal */
  toMessage(path: string): Init<StepCondition> {
    this.isUsed = true;
    const encode = (value: unknown) => encodeWithReferences(value, path).toString();
    const valueJson = encode(this.value);
    if (this.limit !== undefined)
      return { valueJson, [this.negated ? "lessThanJson" : "greaterThanJson"]: encode(this.limit) };
    return {
      valueJson,
      [this.negated ? "notInJson" : "inJson"]: this.options.map((option) =>
        toJson(option, path, rejectLosses),
      ),
    };
  }
}

/** The conditions on parameters, items and the like, which belong to no particular graph. */
const unclaimedConditions: Condition[] = [];

/** @internal Returns those conditions that have been built since the last call. */
export function claimConditions(): Condition[] {
  return unclaimedConditions.splice(0);
}

const checkLimit = check(
  "a number or a reference",
  (value) => Number.isFinite(value) || value instanceof Reference,
);
let encodingStep = false;
/** @internal The key of a reference's name, which must not look like a field of its value. */
export const PATH = Symbol("path");
/** @internal The key of the list in which a step's graph collects the conditions on its steps. */
export const CONDITIONS = Symbol("conditions");
/**
 * The properties that promises, `util.inspect` and test frameworks, including their mocks, look for
 * on any object.
 */
const PROBED_PROPERTY =
  /^(?:then|href|asymmetricMatch|nodeType|prototype|__esModule|_isMockFunction|\$\$.*|@@.*)$/;

/**
 * @internal Makes an unknown property throw. As undefined, it would silently omit an option such as
 *   `when`.
 */
export function rejectUnknownProperties<T>(
  prototype: T,
  explain: (instance: T, name: string) => string,
): void {
  const get = (target: object, name: string | symbol, instance: T) => {
    if (typeof name === "symbol" || name in target || PROBED_PROPERTY.test(name)) {
      return Reflect.get(target, name, instance);
    }
    throw new TypeError(explain(instance, name));
  };
  Object.setPrototypeOf(prototype, new Proxy({}, { get }));
}

/** A value that the broker fills in before a step starts, such as the result of an earlier step. */
export class Reference {
  /** @internal */
  readonly [PATH]: string;

  /** @internal */
  readonly [CONDITIONS]: Condition[] | undefined;

  /** @internal */
  constructor(path: string, conditions?: Condition[]) {
    this[PATH] = path;
    this[CONDITIONS] = conditions;
  }

  /** @deprecated For a field called "path", use `at("path")`. */
  get path(): string {
    throw new TypeError(`${this[PATH]}: .path is not a field of the value. Use .at("path").`);
  }

  /**
   * Makes a step's result or the item optional. It is null if the step did not complete or a field
   * is missing.
   */
  orNull(): Reference {
    const root = /^(?:steps\.[^.]+\.result|item)(?=\??(?:\.|$))/.exec(this[PATH])?.[0];
    if (!root)
      throw new TypeError(
        `${this[PATH]} always has a value. Only a result or the item can be optional.`,
      );
    const path = `${root}?${this[PATH].slice(root.length).replace(/^\?/, "")}`;
    return new Reference(path, this[CONDITIONS]);
  }

  /** Refers to a field or an array element, as in `listing.result.at("files", 0)`. */
  at(...fields: (string | number)[]): Reference {
    for (const field of fields) {
      const isIndex = Number.isInteger(field) && (field as number) >= 0;
      if (!isIndex && !(typeof field === "string" && /^[^.()"\\\p{Cc}]+$/u.test(field)))
        throw new TypeError(
          `field: must be an index from 0, or a name without . ( ) " or \\, got ${String(field)}`,
        );
    }
    return new Reference([this[PATH], ...fields].join("."), this[CONDITIONS]);
  }

  /** Returns a condition that runs a step only if the value equals one of the options. */
  isIn(...options: Scalar[]): Condition {
    return new Condition(this, options, false);
  }

  /** Returns a condition that skips a step if the value equals one of the options. */
  notIn(...options: Scalar[]): Condition {
    return new Condition(this, options, true);
  }

  /**
   * Returns a condition that runs a step only if the value exceeds a limit. Any value but a number
   * fails the step.
   */
  greaterThan(limit: number | Reference): Condition {
    checkLimit(limit, "limit");
    return new Condition(this, [], false, limit);
  }

  /** Like `greaterThan`, for a value that must be below the limit. */
  lessThan(limit: number | Reference): Condition {
    checkLimit(limit, "limit");
    return new Condition(this, [], true, limit);
  }

  /** @internal Keeps a reference from being sent as an ordinary object. */
  toJSON(): this {
    return encodingStep ? this : this[Symbol.toPrimitive]();
  }

  /** @internal */
  [Symbol.toPrimitive](): never {
    throw new TypeError(
      `${this[PATH]} has no value until the flow runs. Pass it as a whole value in a step's data.`,
    );
  }
}

rejectUnknownProperties(Reference.prototype, (reference, name) => {
  const field = /^\d+$/.test(name) ? name : JSON.stringify(name);
  return `${reference[PATH]} has no value until the flow runs. Use .at(${field}) to refer to a part of it.`;
});

/** In the data of a step with `forEach`, the current item. */
export const item = new Reference("item");

/** In a clean-up step, the outcome of the other steps. */
export const flowOutcome = {
  /** "completed", "failed" or "cancelled". */
  state: new Reference("flow.state"),
  /** A sentence that explains the failure, or null. */
  error: new Reference("flow.error"),
  /** An array with an object `{ step, error }` for each step that failed. */
  errors: new Reference("flow.errors"),
};

/**
 * In a template, the flow's ID, the time of the run in ISO 8601 format, and its date in the
 * schedule's time zone. A scheduled run also has the time and date of the previous tick, which are
 * empty if there is none.
 */
export const templateRun = {
  id: new Reference("run.id"),
  time: new Reference("run.time"),
  date: new Reference("run.date"),
  previousTime: new Reference("run.previousTime"),
  previousDate: new Reference("run.previousDate"),
};

/** Refers to a parameter of a template. See `FlowProducer.storeTemplate`. */
export function param(name: string): Reference {
  check(
    "a name of letters, digits and underscores",
    (value) => typeof value === "string" && /^[A-Za-z_]\w*$/.test(value),
  )(name, "name");
  return new Reference(`params.${name}`);
}

/** Encodes a value in the syntax of steps, in which only references are placeholders. */
export function encodeWithReferences(value: unknown, path: string): Buffer {
  encodingStep = true;
  try {
    return encodePayload(value, path, function (key, part) {
      if (part instanceof Reference) return `$(${part[PATH]})`;
      return typeof part === "string"
        ? part.replaceAll("$(", () => "$$(")
        : rejectLosses.call(this, key, part);
    });
  } finally {
    encodingStep = false;
  }
}

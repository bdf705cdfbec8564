import { AnvilError, UnrecoverableError } from "../common/errors";
import type { Untyped } from "../common/payloads";
import { type Parts, restoreParts, saveParts } from "./error-parts";

const MAX_VALUE_LENGTH = 4 << 10;
const MAX_PROPERTIES = 32;

/**
 * `classes` names the error's class and its bases. It is absent if something other than an error
 * was thrown.
 */
interface Saved {
  classes?: string[];
  properties?: Record<string, unknown>;
  value?: unknown;
  parts?: Parts;
}

const KNOWN_CLASSES: { name: string; prototype: Error }[] = [
  ...[
    AnvilError,
    UnrecoverableError,
    AggregateError,
    EvalError,
    RangeError,
    ReferenceError,
    SyntaxError,
    TypeError,
  ],
  ...[URIError, Error],
];
/**
 * The rebuilt errors whose own class has not been found yet, with the names of that class and its
 * bases.
 */
const unresolved = new WeakMap<object, string[]>();

/** Saves the primitive properties, and the parts of the others that cannot contain credentials. */
export function encodeFailure(thrown: unknown): Buffer {
  if (!(thrown instanceof Error)) {
    const value =
      typeof thrown === "object" && thrown
        ? primitiveProperties(thrown)
        : isSmall(thrown)
          ? thrown
          : null;
    const parts =
      value && typeof value === "object"
        ? saveParts(thrown as object, Object.keys(value), true)
        : undefined;
    return Buffer.from(JSON.stringify({ value, parts } satisfies Saved));
  }
  const properties = {
    ...primitiveProperties(thrown),
    name: `${thrown.name}`,
    message: `${thrown.message}`.slice(0, MAX_VALUE_LENGTH),
  };
  const parts = saveParts(thrown, ["stack", ...Object.keys(properties)], false);
  return Buffer.from(
    JSON.stringify({
      classes: classNames(Object.getPrototypeOf(thrown)),
      properties,
      parts,
    } satisfies Saved),
  );
}

/** Rebuilds a saved error without calling a constructor of the application. */
export function decodeFailure(
  bytes: Uint8Array,
  fallback: { type: string; message: string; stack: string },
  onRead: (path: string) => void,
): unknown {
  let saved: Saved = {
    classes: [],
    properties: { name: fallback.type, message: fallback.message },
  };
  try {
    const parsed = JSON.parse(Buffer.from(bytes).toString());
    if ("value" in parsed || "properties" in parsed) saved = parsed;
  } catch {
    // A worker in another language saved it.
  }
  if (!saved.classes) return restoreParts(saved.value, saved.parts ?? {}, onRead);
  const { classes } = saved;
  const known = KNOWN_CLASSES.find(({ name }) => classes.includes(name)) ?? Error;
  const error = Object.setPrototypeOf(new Error(), known.prototype);
  for (const [key, value] of Object.entries({ ...saved.properties, stack: fallback.stack })) {
    Object.defineProperty(error, key, {
      value,
      writable: true,
      configurable: true,
      enumerable: key !== "stack",
    });
  }
  if (known === AnvilError) error.metadata ??= {};
  restoreParts(error, saved.parts ?? {}, onRead);
  if (classes.length && classes[0] !== known.name) {
    unresolved.set(error, classes);
    resolveClassesOnDemand();
  }
  return error;
}

/**
 * Makes `error instanceof Declined` true for a rebuilt error of that class, and then gives the
 * error its prototype.
 *
 * JavaScript cannot look up a class by name. `instanceof` is the one place where the application
 * presents the class, and every error class inherits this hook from `Error`. It changes the result
 * for no other object.
 */
function resolveClassesOnDemand(): void {
  if (Object.hasOwn(Error, Symbol.hasInstance)) return;
  const isInstance = Function.prototype[Symbol.hasInstance];
  Reflect.defineProperty(Error, Symbol.hasInstance, {
    configurable: true,
    writable: true,
    value(this: Untyped, value: Untyped): boolean {
      if (isInstance.call(this, value)) return true;
      const classes = unresolved.get(value);
      const names = classes && classNames(this.prototype);
      if (!names?.length || `${classes?.slice(-names.length)}` !== `${names}`) return false;
      Object.setPrototypeOf(value, this.prototype);
      return true;
    },
  });
}

function classNames(prototype: Untyped): string[] {
  if (!prototype || prototype === Object.prototype) return [];
  return [prototype.constructor.name, ...classNames(Object.getPrototypeOf(prototype))];
}

function primitiveProperties(source: object): Record<string, unknown> {
  const entries = Object.entries(source).filter(([, value]) => isSmall(value));
  return Object.fromEntries(entries.slice(0, MAX_PROPERTIES));
}

function isSmall(value: unknown): boolean {
  if (typeof value === "string") return value.length <= MAX_VALUE_LENGTH / 4;
  return value === null || typeof value === "boolean" || typeof value === "number";
}

/** The saved failures that one run has reached. */
export class Failures {
  readonly #byName = new Map<string, { turn: number; error: unknown }>();

  /** @param actedOn The latest turn after which a step or wait has begun. */
  constructor(public actedOn: number) {}

  add<T>(name: string, turn: number, error: T): T {
    this.#byName.set(name, { turn, error });
    return error;
  }

  /**
   * Returns the first turn among the failures that are this error or one of its causes, or
   * Infinity.
   */
  firstBehind(error: unknown): number {
    // The loop also visits the errors that it adds, and the set prevents cycles.
    const chain = new Set<Untyped>([error]);
    for (const link of chain) {
      for (const cause of [link?.cause, link instanceof AggregateError ? link.errors : []].flat()) {
        if (cause) chain.add(cause);
      }
    }
    return Math.min(
      ...[...this.#byName.values()].filter(({ error }) => chain.has(error)).map(({ turn }) => turn),
    );
  }

  /**
   * Returns the failures that a retry forgets: those from the given turn on, and those that nothing
   * followed.
   */
  toDiscard(firstTurn: number): string[] {
    return [...this.#byName]
      .filter(([, { turn }]) => turn >= firstTurn || turn > this.actedOn)
      .map(([name]) => name);
  }
}

// Protobuf encoding coerces values silently, so the client checks types. The broker checks its own
// limits.
import type { EventEmitter } from "node:events";
import { inspect } from "node:util";

export type Check = (value: unknown, path: string) => void;

export function check(expected: string, accepts: (value: unknown) => boolean): Check {
  return (value, path) => {
    if (!accepts(value))
      throw new TypeError(`${path}: must be ${expected}, got ${inspect(value, { depth: 0 })}`);
  };
}

export function integer(min: number, max = 2 ** 31 - 1): Check {
  return check(
    `an integer from ${min} to ${max}`,
    (value) => typeof value === "number" && Number.isInteger(value) && value >= min && value <= max,
  );
}

export function oneOf(...choices: unknown[]): Check {
  return check(`one of ${choices.join(", ")}`, (value) => choices.includes(value));
}

const isText = (value: unknown) => typeof value === "string" && value.isWellFormed();
const isObject = (value: unknown) =>
  typeof value === "object" && value !== null && !Array.isArray(value);
export const anyObject = check("an object", isObject);

export const anything: Check = () => {};
export const array = check("an array", Array.isArray);
export const callable = check("a function", (value) => typeof value === "function");
export const boolean = oneOf(true, false);
export const text = check(
  "a non-empty, well-formed string",
  (value) => value !== "" && isText(value),
);
export const string = check("a string", isText);
export const texts: Check = (value, path) => {
  array(value, path);
  for (const [index, item] of (value as unknown[]).entries()) text(item, `${path}[${index}]`);
};
export const milliseconds = integer(0, Number.MAX_SAFE_INTEGER);
export const delayMs = check(
  "a number of milliseconds",
  (value) => typeof value === "number" && Number.isSafeInteger(Math.ceil(value)),
);
export const duration = check(
  "a non-negative number of milliseconds",
  (value) => typeof value === "number" && value >= 0 && Number.isSafeInteger(Math.ceil(value)),
);
export const date = check(
  "a date after 1970",
  (value) => typeof value !== "boolean" && +new Date(value as Date) > 0,
);
export const textMap = check(
  "an object with string values",
  (value) =>
    isObject(value) &&
    Object.entries(value as object)
      .flat()
      .every(isText),
);

interface ShapeOptions<T> {
  required?: (keyof T & string)[];
  /** The replacement for each option that only other libraries support. */
  hints?: Record<string, string>;
  /** Is called instead of rejecting an option that has no hint. */
  onUnknown?: (name: string, path: string) => void;
}

/** Checks an options object, in which null is the same as unset. */
export function shape<T>(
  fields: Record<keyof T, Check>,
  { required = [], hints = {}, onUnknown }: ShapeOptions<T> = {},
): Check {
  const checks = new Map<string, Check>(Object.entries(fields));
  return (value, path) => {
    anyObject(value, path);
    const options = value as Record<string, unknown>;
    for (const name in options) {
      if (options[name] === undefined || options[name] === null) continue;
      const checkField = checks.get(name);
      if (checkField) checkField(options[name], `${path}.${name}`);
      else if (onUnknown && !Object.hasOwn(hints, name)) onUnknown(name, `${path}.${name}`);
      else {
        const hint = Object.hasOwn(hints, name)
          ? hints[name]
          : `The options are ${[...checks.keys()].join(", ")}`;
        throw new TypeError(`${path}.${name}: unsupported option. ${hint}.`);
      }
    }
    for (const name of required) {
      if (options[name] === undefined || options[name] === null)
        throw new TypeError(`${path}.${name}: is required`);
    }
  };
}

/** Returns checks that accept any value for each of these options. */
export function ignored<Name extends string>(...names: Name[]): Record<Name, Check> {
  return Object.fromEntries(names.map((name) => [name, anything])) as Record<Name, Check>;
}

/**
 * Checks a leading name argument. GroupMQ takes an object there, so that mistake gets the correct
 * `usage`.
 */
export function checkName(value: unknown, path: string, usage: string): void {
  if (isObject(value))
    throw new TypeError(`${path}: must be a string, got an object. Use ${usage}.`);
  text(value, path);
}

/**
 * Rejects listeners for events that only other libraries emit. `hints` gives the replacement for
 * each event.
 */
export function rejectEvents(emitter: EventEmitter, hints: Record<string, string>): void {
  emitter.on("newListener", (name) => {
    if (Object.hasOwn(hints, name))
      throw new TypeError(`${name}: unsupported event. ${hints[name]}.`);
  });
}

import type { Untyped } from "../common/payloads";

const MAX_DEPTH = 3;
const MAX_MEMBERS = 200;
const CODE_NAME = /^((error_?|status_?)?code|status|ok)$/i;
const CODE = /^[\w.-]{1,64}$/;
const REQUEST_DATA = /^(_.*|req|request|config|options|headers|cookies|params|auth|socket)$/;
/** The callers that read an error only to describe it. */
const REPORTER =
  /node:internal\/util|@sentry|@opentelemetry|[\\/](pino|winston|logform|bunyan)|toJSON|typeOf|stackWithCauses/;

/** A saved value, the members of an object, or the type of a value that was omitted. */
type Part = { value: unknown } | { members: Parts } | { omitted: string };
export type Parts = Record<string, Part>;

/**
 * An omitted object. Code that logs `error.response?.headers.get("id")` must not fail because the
 * response exists.
 */
const BLANK: Untyped = new Proxy(() => BLANK, {
  get(_, key) {
    if (key === Symbol.toPrimitive || key === "toJSON") return () => "";
    return key === Symbol.iterator
      ? () => [].values()
      : key === "then" || typeof key === "symbol"
        ? undefined
        : BLANK;
  },
});

/**
 * Saves the numbers, flags and error codes of nested objects. Their free text may contain
 * credentials.
 */
export function saveParts(
  source: object,
  skipped: string[],
  inherited: boolean,
  depth = MAX_DEPTH,
  budget = { left: MAX_MEMBERS },
): Parts {
  const names = namesOf(source, inherited).filter((name) => !skipped.includes(name));
  budget.left -= names.length;
  function save(name: string): Part {
    const own = Object.getOwnPropertyDescriptor(source, name);
    try {
      // Other getters could have side effects.
      const value =
        own && "value" in own
          ? own.value
          : !own && CODE_NAME.test(name)
            ? Reflect.get(source, name)
            : BLANK;
      const isCode = typeof value === "string" && CODE_NAME.test(name) && CODE.test(value);
      if (isCode || value === null || ["number", "boolean", "undefined"].includes(typeof value))
        return { value };
      const isRecord =
        typeof value === "object" && !(Symbol.iterator in value) && !(value instanceof Date);
      const fits =
        isRecord && depth && !REQUEST_DATA.test(name) && namesOf(value, true).length <= budget.left;
      return fits
        ? { members: saveParts(value, [], true, depth - 1, budget) }
        : { omitted: typeof value };
    } catch {
      return { omitted: "object" };
    }
  }
  return Object.fromEntries(names.slice(0, MAX_MEMBERS).map((name) => [name, save(name)]));
}

/** Defines the saved members on a copy, and getters that report a read of each omitted one. */
export function restoreParts<T>(
  target: T,
  parts: Parts,
  onRead: (path: string) => void,
  prefix = "",
): T {
  for (const [name, part] of Object.entries(parts)) {
    const set = (value: unknown) =>
      Object.defineProperty(target, name, {
        value,
        writable: true,
        configurable: true,
        enumerable: true,
      });
    if ("omitted" in part) {
      const get = () => {
        if (!REPORTER.test(new Error().stack?.split("\n")[2] ?? "")) onRead(prefix + name);
        return !prefix ? undefined : part.omitted === "string" ? "" : BLANK;
      };
      Object.defineProperty(target, name, { get, set, configurable: true });
    } else
      set(
        "members" in part
          ? restoreParts({}, part.members, onRead, `${prefix}${name}.`)
          : part.value,
      );
  }
  return target;
}

function namesOf(source: object, inherited: boolean): string[] {
  const prototype = inherited && Object.getPrototypeOf(source);
  const others = prototype && prototype !== Object.prototype ? namesOf(prototype, true) : [];
  return [...new Set([...Object.getOwnPropertyNames(source), ...others])].filter(
    (name) => !(name in Object.prototype || name === "toJSON"),
  );
}

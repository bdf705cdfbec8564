/** The default type of payloads and results. */
// biome-ignore lint/suspicious/noExplicitAny: Code that is written for BullMQ's default type parameters must compile.
export type Untyped = any;

/** A message to send. Every field is optional. */
export type Init<T> = T extends Buffer
  ? T
  : T extends (infer Item)[]
    ? Init<Item>[]
    : { [K in keyof T]?: Init<T[K]> };

/**
 * The type of a value after it has been saved as JSON and read back. A Date becomes a string, for
 * example.
 */
export type Saved<T> = T extends { toJSON(): infer Json }
  ? Json
  : T extends ReadonlyMap<unknown, unknown> | ReadonlySet<unknown>
    ? Record<string, never>
    : T extends (...args: never[]) => unknown
      ? undefined
      : T extends object
        ? { [Key in keyof T]: Saved<T[Key]> }
        : T;

/** The content type of a result that was lost or truncated. Its data is the reason. */
export const UNAVAILABLE = "text/vnd.anvilmq.unavailable";

type Replacer = (this: Record<string, unknown>, key: string, value: unknown) => unknown;

export function toJson(value: unknown, path: string, replacer?: Replacer): string {
  try {
    const json = JSON.stringify(value ?? null, replacer);
    if (json === undefined) throw new TypeError(`got a ${typeof value}`);
    return json;
  } catch (cause) {
    throw new TypeError(`${path}: must be serializable as JSON (${cause})`, { cause });
  }
}

export function encodePayload(value: unknown, path: string, replacer?: Replacer): Buffer {
  return Buffer.from(toJson(value, path, replacer));
}

/** Returns why JSON would lose the contents of a value itself, without looking inside it. */
function lossOf(value: unknown): string | undefined {
  if (typeof value === "number")
    return Number.isFinite(value) ? undefined : `${value}, which would arrive as null`;
  if (typeof value !== "object" || value === null || Array.isArray(value)) return undefined;
  if (Object.getPrototypeOf(value) === Object.prototype) return undefined;
  if (value instanceof Date)
    return Number.isNaN(value.getTime())
      ? "an invalid Date, which would arrive as null"
      : undefined;
  if ("toJSON" in value) return undefined;
  if (value instanceof Set) return "a Set, which would arrive as {}. Use Array.from()";
  if (value instanceof Map) return "a Map, which would arrive as {}. Use Object.fromEntries()";
  if (value instanceof Promise) return "a Promise, which would arrive as {}. Await it";
  if (value instanceof RegExp) return "a RegExp, which would arrive as {}. Send its source";
  if (value instanceof ArrayBuffer) return "an ArrayBuffer, which would arrive as {}. Use Base64";
  // A typed array arrives as an object of its elements, so an empty one loses nothing.
  if (ArrayBuffer.isView(value)) return undefined;
  if (Symbol.iterator in value && JSON.stringify(value) === "{}")
    return "an iterable, which would arrive as {}. Use Array.from()";
  return undefined;
}

function describeLoss(key: string | number, loss: string): string {
  return `${key === "" ? "the value" : `"${key}"`} is ${loss}`;
}

/** A replacer that throws for a value whose contents JSON would lose. */
export function rejectLosses(this: Record<string, unknown>, key: string, value: unknown): unknown {
  // An invalid Date has already become null.
  const loss = lossOf(value ?? this[key]);
  if (loss) throw new TypeError(describeLoss(key, loss));
  return value;
}

/** Describes the first part of a value whose contents are missing from its JSON, if any. */
export function findLoss(value: unknown, json: string): string | undefined {
  // Each loss leaves one of these marks.
  return json.includes("{}") || json.includes("null") ? search(value, "") : undefined;
}

/** Visits a value as `JSON.stringify` does, which is several times slower with a replacer. */
function search(original: unknown, key: string | number): string | undefined {
  const ownLoss = lossOf(original);
  if (ownLoss) return describeLoss(key, ownLoss);
  if (typeof original !== "object" || original === null || original instanceof Date)
    return undefined;
  const { toJSON } = original as { toJSON?: unknown };
  const value = typeof toJSON === "function" ? toJSON.call(original, String(key)) : original;
  // `toJSON` is called only once, even if its result has that method too.
  const resultLoss = value === original ? undefined : lossOf(value);
  if (resultLoss) return describeLoss(key, resultLoss);
  if (typeof value !== "object" || value === null) return undefined;
  for (const name of Array.isArray(value) ? value.keys() : Object.keys(value)) {
    const loss = search(value[name], name);
    if (loss) return loss;
  }
  return undefined;
}

/** Like `encodePayload`, but throws for a value whose contents JSON would lose, such as a Map. */
export function encodeWithoutLosses(value: unknown, path: string): Buffer {
  const json = toJson(value, path);
  const loss = findLoss(value, json);
  if (loss) throw new TypeError(`${path}: must be serializable as JSON (TypeError: ${loss})`);
  return Buffer.from(json);
}

/** Parses JSON. Other content types, which other clients can send, are returned as a Buffer. */
export function decodePayload(bytes?: Buffer, contentType?: string): unknown {
  if (contentType === UNAVAILABLE) throw new Error(`the result is not available, because ${bytes}`);
  if (contentType && !contentType.startsWith("application/json")) return Buffer.from(bytes ?? []);
  return bytes?.length ? JSON.parse(bytes.toString()) : null;
}

/**
 * Like `decodePayload`, but returns invalid JSON as a string, so that one bad job cannot break a
 * listing.
 */
export function decodeLeniently(bytes?: Buffer, contentType?: string): unknown {
  try {
    return decodePayload(bytes, contentType);
  } catch {
    return contentType === UNAVAILABLE ? undefined : bytes?.toString();
  }
}

/** Shortens text, and replaces the lone surrogates and NUL characters that the broker rejects. */
export function truncate(text: string, maxLength: number): string {
  return text.slice(0, maxLength).toWellFormed().replaceAll("\0", "\ufffd");
}

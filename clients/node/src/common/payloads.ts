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
const UNAVAILABLE = "text/vnd.anvilmq.unavailable";

type Replacer = (key: string, value: unknown) => unknown;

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

/** A replacer that throws for a value whose contents JSON would lose. */
export function rejectLosses(key: string, value: unknown): unknown {
  const subject = key ? `"${key}"` : "the value";
  if (value instanceof Set)
    throw new TypeError(`${subject} is a Set, which would arrive as {}. Use Array.from()`);
  if (value instanceof Map)
    throw new TypeError(`${subject} is a Map, which would arrive as {}. Use Object.fromEntries()`);
  if (typeof value === "number" && !Number.isFinite(value))
    throw new TypeError(`${subject} is ${value}, which would arrive as null`);
  return value;
}

/** Like `encodePayload`, but throws for a Set, a Map or a number that is not finite. */
export function encodeWithoutLosses(value: unknown, path: string): Buffer {
  const json = toJson(value, path);
  // A replacer is slow, and each value that this one rejects leaves one of these marks.
  if (json.includes("{}") || json.includes("null")) toJson(value, path, rejectLosses);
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

/**
 * Digests by which the broker recognizes a repeated call whose request differs, because of the
 * order of an object's keys or a change of `defaultJobOptions`. Receipts store them, so the
 * encoding must not change between releases.
 */
import { createHash } from "node:crypto";

const IGNORED = new Set(["idempotencyKey", "matchKeyOnly", "callDigest", "size"]);
const TRACE_HEADERS = new Set(["traceparent", "tracestate", "baggage"]);

/** Returns the digest of one job, given its JSON payload and the options that the call passed. */
export function jobDigest(data: Buffer, options: object): Buffer {
  return digest([data], options);
}

/** Returns the digest of a flow, given the message for its root. */
export function flowDigest(root: object): Buffer {
  return digest([], root);
}

function digest(payloads: Buffer[], options: object): Buffer {
  // A payload in a flow is collected on the way, so that each half of the digest covers its own
  // part.
  const outline = (value: unknown, name = ""): unknown => {
    if (Buffer.isBuffer(value)) return payloads.push(value);
    if (typeof value !== "object" || value === null || value instanceof Date) return value;
    if (Array.isArray(value)) return value.map((item) => outline(item));
    const kept = sortedEntries(value)
      .filter(
        ([key]) => name === "labels" || !(name === "headers" ? TRACE_HEADERS : IGNORED).has(key),
      )
      .map(([key, item]) => [key, outline(item, key)])
      .filter(([, item]) => item !== undefined);
    return kept.length ? kept : undefined;
  };
  const optionsHalf = half(outline(options));
  return Buffer.concat([
    half(payloads.map((data) => JSON.parse(data.toString(), sortKeys))),
    optionsHalf,
  ]);
}

function sortKeys(_key: string, value: unknown): unknown {
  return typeof value === "object" && value && !Array.isArray(value)
    ? Object.fromEntries(sortedEntries(value))
    : value;
}

function sortedEntries(value: object): [string, unknown][] {
  return Object.entries(value).sort(([first], [second]) => (first < second ? -1 : 1));
}

function half(value: unknown): Buffer {
  return createHash("sha256")
    .update(JSON.stringify(value ?? null))
    .digest()
    .subarray(0, 16);
}

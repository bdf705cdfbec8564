// BullMQ checks little of its input. These helpers accept the values whose meaning is clear, and
// leave the rest to be rejected.
import { type Check, shape } from "../common/validation";
import { warnOnce } from "../common/warnings";

/**
 * Converts a numeric string, such as the value of an environment variable. NaN means that it was
 * not set.
 */
export function toNumber<T>(value: T): T | number | undefined {
  const number = typeof value === "string" && value.trim() ? Number(value) : Number.NaN;
  if (!Number.isNaN(number)) return number;
  return Number.isNaN(value) || value === "" ? undefined : value;
}

/** Returns the nearest integer that the broker allows. Fractions are rounded up. */
export function toCount<T>(value: T, min: number, max = 2 ** 31 - 1): T | number | undefined {
  const number = toNumber(value);
  return typeof number === "number" ? Math.min(Math.max(Math.ceil(number), min), max) : number;
}

export function toFlag<T>(value: T): T | boolean {
  return value === 0 || value === 1 ? Boolean(value) : value;
}

/**
 * Like `shape`, but an option that has neither a check nor a hint causes only a warning, because
 * BullMQ ignores it.
 */
export function openShape<T>(
  fields: Record<keyof T, Check>,
  hints: Record<string, string> = {},
): Check {
  return shape(fields, {
    hints,
    onUnknown: (name, path) => warnOnce(name, `${path}: unknown option, which has no effect`),
  });
}

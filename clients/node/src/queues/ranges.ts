import { integer } from "../common/validation";

/**
 * Returns the first and last index of an inclusive range. Negative positions count from the end of
 * the list.
 */
export function resolveRange(
  start: number,
  end: number,
  length: number,
): [first: number, last: number] {
  integer(-(2 ** 31))(start, "start");
  integer(-(2 ** 31), Number.MAX_SAFE_INTEGER)(end, "end");
  return [start < 0 ? Math.max(0, length + start) : start, end < 0 ? length + end : end];
}

/** Returns an inclusive range of a list. */
export function selectRange<T>(ascending: T[], start: number, end: number, asc: boolean): T[] {
  const [first, last] = resolveRange(start, end, ascending.length);
  return (asc ? ascending : ascending.toReversed()).slice(first, Math.max(0, last + 1));
}

import { integer } from "../common/validation";

/** Checks a range in which `end` is inclusive and -1 means the last item. */
export function toExclusiveEnd(start: number, end: number): number {
  integer(0)(start, "start");
  integer(-1, Number.MAX_SAFE_INTEGER)(end, "end");
  return end === -1 ? Infinity : end + 1;
}

/** Returns an inclusive range of a list. Negative positions count from its end. */
export function selectRange<T>(ascending: T[], start: number, end: number, asc: boolean): T[] {
  integer(-(2 ** 31))(start, "start");
  integer(-(2 ** 31), Number.MAX_SAFE_INTEGER)(end, "end");
  return (asc ? ascending : ascending.toReversed()).slice(start, end === -1 ? undefined : end + 1);
}

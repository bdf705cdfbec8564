/** The broker's limit on the number of jobs, outcomes or leases in one request. */
export const MAX_BATCH_ITEMS = 1000;
const MAX_BATCH_BYTES = 1 << 20;

/** An item with an estimate of its encoded size in bytes. */
export interface Sized {
  size: number;
}

/**
 * Removes and returns the items for one request. The first item is included regardless of its size.
 */
export function takeBatch<T extends Sized>(
  items: T[],
  maxItems = MAX_BATCH_ITEMS,
  maxBytes = MAX_BATCH_BYTES,
): T[] {
  let count = 0;
  let bytes = 0;
  for (const { size } of items) {
    bytes += size;
    if (count === maxItems || (count > 0 && bytes > maxBytes)) break;
    count++;
  }
  return items.splice(0, count);
}

export function totalSize(items: Sized[]): number {
  return items.reduce((total, { size }) => total + size, 0);
}

export function* chunks<T>(items: T[], length = MAX_BATCH_ITEMS): Generator<T[]> {
  for (let start = 0; start < items.length; start += length)
    yield items.slice(start, start + length);
}

/** Skipping this many entries of a list only counts them. */
export const MAX_SKIP = 2 ** 31 - 1;

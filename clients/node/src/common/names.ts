/** BullMQ's default prefix, which is the same as none. */
export const DEFAULT_PREFIX = "bull";

/**
 * Returns the broker's name for a queue. Braces only choose a Redis Cluster slot, so they are
 * dropped.
 */
export function toBrokerName(name: string, prefix?: string): string {
  return (prefix && prefix !== DEFAULT_PREFIX ? `${prefix}:${name}` : name).replace(/[{}]/g, "");
}

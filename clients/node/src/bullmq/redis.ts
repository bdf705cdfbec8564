// Libraries that own their Redis connection pass a client to BullMQ, and some of them read BullMQ's
// keys with it.
import { EventEmitter } from "node:events";
import type { Untyped } from "../common/payloads";
import { warnOnce } from "../common/warnings";

const SEE_GUIDE = 'See "Migrate from BullMQ" in the AnvilMQ manual.';
const KEY_TYPES =
  `active wait waiting-children paused id delayed prioritized stalled-check completed failed stalled
  repeat limiter meta events pc marker de`.split(/\s+/);

export function isRedisClient(connection: unknown): boolean {
  if (typeof connection !== "object" || connection === null) return false;
  return connection instanceof EventEmitter || "sendCommand" in connection;
}

/**
 * Accepts a Redis client as a connection, provided that the environment names a broker to use
 * instead.
 */
export function checkRedisClient(): void {
  if (!process.env.ANVILMQ_URL) {
    throw new TypeError(
      'connection: a Redis client cannot reach the broker. Use { url: "host:port" }, or set ANVILMQ_URL.',
    );
  }
  warnOnce(
    "redis client",
    "connection: the Redis client is not used. Jobs are stored in the broker at ANVILMQ_URL.",
  );
}

/** Defines `client` and `keys`, so that code that needs Redis learns why it cannot have it. */
export function defineRedisMembers(prototype: object): void {
  defineReplaceable(prototype, "client", () => {
    const client = Promise.reject(unsupported("client"));
    // Merely reading the member, as a logger or a mocking library does, must not end the process.
    client.catch(() => {});
    return client;
  });
  defineReplaceable(prototype, "keys", keysOf);
}

/**
 * A library that has its own Redis client gets the names, and finds the keys as empty as those of
 * an unused queue.
 */
function keysOf({ opts, qualifiedName }: Untyped): Record<string, string> {
  if (!qualifiedName || !isRedisClient(opts.connection)) throw unsupported("keys");
  warnOnce("redis keys", `keys: AnvilMQ stores nothing under these Redis keys. ${SEE_GUIDE}`);
  return Object.fromEntries(["", ...KEY_TYPES].map((type) => [type, `${qualifiedName}:${type}`]));
}

function unsupported(member: string): TypeError {
  return new TypeError(
    `${member}: unsupported member, because AnvilMQ does not use Redis. ${SEE_GUIDE}`,
  );
}

/**
 * Defines a computed member that a subclass can replace with a method, a field or an assignment.
 */
function defineReplaceable(
  target: object,
  name: string,
  read: (instance: Untyped) => unknown,
): void {
  Object.defineProperty(target, name, {
    configurable: true,
    get() {
      return read(this);
    },
    set(value) {
      Object.defineProperty(this, name, {
        value,
        configurable: true,
        enumerable: true,
        writable: true,
      });
    },
  });
}

// What all of the layer's classes have in common: their connection, their names and their handling
// of listeners.

import { createHash } from "node:crypto";
import { EventEmitter } from "node:events";
import { DEFAULT_PREFIX, toBrokerName } from "../common/names";
import type { Untyped } from "../common/payloads";
import { checkTelemetry, type Telemetry } from "../common/telemetry";
import { anything, type Check, callable, ignored, text } from "../common/validation";
import * as settings from "../transport/settings";
import { openShape, toCount } from "./input";
import { checkRedisClient, isRedisClient } from "./redis";

/** The client's connection options. The broker's address can also be given as `host` and `port`. */
export interface ConnectionOptions extends settings.ConnectionOptions {
  host?: string;
  /** Defaults to 50051. */
  port?: number;
  /** If false, a producer's calls are rejected almost at once during an outage. */
  enableOfflineQueue?: boolean;
  /** The `timeout` of a queue or flow producer. */
  commandTimeout?: number;
  /** Options that only tune ioredis, such as `lazyConnect`, have no effect. */
  [ioredisOption: string]: unknown;
}

export interface QueueBaseOptions {
  connection?: ConnectionOptions | string;
  /** Unless this is "bull", the queue's name in the broker is `prefix:name`. */
  prefix?: string;
  blockingConnection?: boolean;
  skipVersionCheck?: boolean;
  skipWaitingForReady?: boolean;
  telemetry?: Telemetry;
}

/**
 * A map of listeners, as BullMQ declares it, converted to the map of arguments that Node's types
 * use.
 */
export type EventsOf<Listeners> = {
  [Name in keyof Listeners]: Listeners[Name] extends (...args: infer Args) => void ? Args : never;
};

const REDIS_TUNING = new Set(
  `autoResendUnfulfilledCommands autoResubscribe commandTimeout connectTimeout connectionName disconnectTimeout
  enableAutoPipelining enableOfflineQueue enableReadyCheck family keepAlive lazyConnect maxRetriesPerRequest noDelay
  reconnectOnError retryStrategy showFriendlyErrorStack skipVersionCheck socketTimeout maxLoadingRetryTime
  offlineQueue disableClientInfo`.split(/\s+/),
);
export const MAX_NAME_LENGTH = 128;

export const BASE_FIELDS: Record<string, Check> = {
  connection: anything,
  prefix: anything,
  telemetry: checkTelemetry,
  jobsAddedMetricAttributes: anything,
  ...ignored("blockingConnection", "skipVersionCheck", "skipWaitingForReady"),
  // NestJS passes its own options along with BullMQ's.
  ...ignored("sharedConnection", "configKey", "forceDisconnectOnShutdown", "processors", "name"),
};

export const checkSettings = openShape(
  { backoffStrategy: callable, repeatKeyHashAlgorithm: text },
  { repeatStrategy: "Use a cron pattern or an interval" },
);

export function toConnection(
  connection: QueueBaseOptions["connection"],
): settings.BaseOptions["connection"] {
  if (typeof connection !== "object" || connection === null) return connection;
  if (isRedisClient(connection)) {
    checkRedisClient();
    return undefined;
  }
  const { host, port, tls, ...others } = connection;
  // An application's settings often include empty credentials and the default database.
  const isUnused = (name: string, value: unknown) =>
    REDIS_TUNING.has(name) || value === "" || value === false || (name === "db" && !Number(value));
  const options = Object.fromEntries(
    Object.entries(others).filter(([name, value]) => !isUnused(name, value)),
  );
  if (tls && (Object.keys(tls).length || !host || others.url)) {
    throw new TypeError(
      "connection.tls: unsupported option. Use an anvilmqs:// URL, with caFile for your own CA.",
    );
  }
  if (!host && !port) return options;
  const address = host?.includes(":") ? `[${host}]` : host || "localhost";
  return { url: `${tls ? "anvilmqs://" : ""}${address}:${port || 50051}`, ...options };
}

/** Like `toConnection`, and also applies the ioredis options that limit how long a call waits. */
export function toProducerConnection(
  connection: QueueBaseOptions["connection"],
): settings.BaseOptions["connection"] {
  const options = toConnection(connection);
  if (typeof connection !== "object" || typeof options !== "object" || !options)
    return settings.withLongTimeout(options);
  const timeout = toCount(connection.commandTimeout || undefined, 1, settings.MAX_TIMEOUT_MS);
  const limited = { failFast: connection.enableOfflineQueue === false, timeout, ...options };
  const givesUp = limited.failFast || typeof connection.maxRetriesPerRequest === "number";
  return givesUp ? limited : settings.withLongTimeout(limited);
}

/**
 * Returns a name that the broker accepts. If characters had to be replaced, a hash keeps it
 * distinct from others.
 */
export function escapeName(name: string): string {
  const escaped = name.replace(/^\W|[^\w.:-]/g, "_");
  if (escaped === name && name.length <= MAX_NAME_LENGTH) return name;
  const hash = createHash("sha256").update(name).digest("hex").slice(0, 12);
  return `${escaped.slice(0, MAX_NAME_LENGTH - hash.length - 1)}-${hash}`;
}

/** A queue's names in BullMQ and in the broker. */
export class QueueName {
  readonly prefix: string;
  readonly qualifiedName: string;
  readonly brokerName: string;

  constructor(
    readonly name: string,
    prefix: string | undefined,
  ) {
    if (!name) throw new TypeError("Queue name must be provided");
    text(name, "queue name");
    if (name.includes(":")) throw new TypeError("Queue name cannot contain :");
    if (prefix) text(prefix, "options.prefix");
    this.prefix = prefix || DEFAULT_PREFIX;
    this.qualifiedName = `${this.prefix}:${name}`;
    this.brokerName = escapeName(toBrokerName(name, this.prefix));
  }

  /** Parses a qualified name, or a name in the broker. */
  static parse(qualifiedName: string): QueueName {
    const separator = qualifiedName.lastIndexOf(":");
    return new QueueName(
      qualifiedName.slice(separator + 1),
      qualifiedName.slice(0, Math.max(0, separator)),
    );
  }
}

/**
 * Emits an event without ever throwing. An exception that no `error` listener handles is printed.
 */
export function emitSafely(emitter: object, event: Untyped, args: Untyped[]): boolean {
  try {
    return EventEmitter.prototype.emit.call(emitter, event, ...args);
  } catch (error) {
    if (event !== "error") return emitSafely(emitter, "error", [error]);
    console.error(error);
    return false;
  }
}

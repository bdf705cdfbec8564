import { AsyncResource } from "node:async_hooks";
import type { Untyped } from "./payloads";

/** An event emitter with any map of events. */
export interface Emitter {
  emit(event: Untyped, ...args: Untyped): boolean;
  listenerCount(event: Untyped): number;
}

/** A promise that is settled from outside. Its rejection does not have to be handled. */
export class Deferred<T = void> {
  resolve!: (value: T) => void;
  reject!: (error: unknown) => void;
  readonly promise = new Promise<T>((resolve, reject) => {
    this.resolve = resolve;
    this.reject = reject;
  });

  constructor() {
    this.promise.catch(() => {});
  }
}

/** Tracks operations in progress, so that `close` can wait for them. */
export class Operations {
  readonly #pending = new Set<Promise<unknown>>();

  get size(): number {
    return this.#pending.size;
  }

  track<T>(operation: Promise<T>): Promise<T> {
    this.#pending.add(operation);
    return operation.finally(() => this.#pending.delete(operation));
  }

  async wait(): Promise<void> {
    await Promise.allSettled(this.#pending);
  }
}

/** Limits the number of operations that run at once. The others start in order. */
export class Semaphore {
  readonly #waiting: (() => void)[] = [];

  constructor(private free: number) {}

  async run<T>(operation: () => Promise<T>): Promise<T> {
    if (this.free) this.free--;
    else await new Promise<void>((resolve) => this.#waiting.push(resolve));
    try {
      return await operation();
    } finally {
      const next = this.#waiting.shift();
      if (next) next();
      else this.free++;
    }
  }
}

/**
 * Emits an event. A listener's exception is emitted as `error`. If nothing handles that, it is
 * rethrown later, so that it cannot interrupt the caller's batch.
 */
export function notify(emitter: Emitter, event: string, ...args: unknown[]): void {
  try {
    emitter.emit(event, ...args);
  } catch (error) {
    if (event !== "error" && emitter.listenerCount("error")) notify(emitter, "error", error);
    else {
      process.nextTick(() => {
        throw error;
      });
    }
  }
}

/** Emits `disconnected`, or prints a warning if the event has no listener. */
export function notifyDisconnected(emitter: Emitter, error: Error): void {
  if (emitter.listenerCount("disconnected")) notify(emitter, "disconnected", error);
  else process.emitWarning(`Reconnecting to the broker: ${error.message}`, "AnvilMQWarning");
}

/** The AsyncLocalStorage context in which this object was created. */
export class AsyncContext {
  readonly #origin = new AsyncResource("anvilmq");

  /** Each call gets its own copy, so that `enterWith` cannot affect later ones. */
  run<T>(callback: () => T): T {
    return this.#origin
      .runInAsyncScope(() => new AsyncResource("anvilmq"))
      .runInAsyncScope(callback);
  }
}

// Released type declarations included internal members under ordinary names, so those names remain
// as aliases. The client never uses an alias, and a subclass can redefine it. A new internal member
// needs no alias.
import * as internal from "./internal";
import type { Untyped } from "./payloads";

const KEYS = { ...internal };

/**
 * Defines a computed member that a subclass can replace with a method, a field or an assignment.
 */
export function defineReplaceable(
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

/** Makes each name return the internal member that has the same name. */
export function defineAliases(target: object, names: readonly (keyof typeof internal)[]): void {
  for (const name of names) {
    defineReplaceable(target, name, (instance) => instance[KEYS[name]]);
  }
}

export const QUEUE_ALIASES = [
  "connection",
  "keepsOutcomesForParents",
  "toJob",
  "find",
  "describe",
  "addOne",
  "addMany",
  "update",
  "limitRate",
  "retryAll",
  "drainJobs",
  "cleanJobs",
  "removeEverything",
  "findScheduler",
  "schedulerList",
  "storeScheduler",
] as const;

/** Both `Queue` classes have these. */
export declare class QueueAliases {
  /** @deprecated */ connection: Untyped;
  /** @deprecated */ protected keepsOutcomesForParents: Untyped;
  /** @deprecated */ protected toJob(...args: Untyped[]): Untyped;
  /** @deprecated */ protected find(...args: Untyped[]): Untyped;
  /** @deprecated */ protected describe(...args: Untyped[]): Untyped;
  /** @deprecated */ protected addOne(...args: Untyped[]): Untyped;
  /** @deprecated */ protected addMany(...args: Untyped[]): Untyped;
  /** @deprecated */ protected update(...args: Untyped[]): Untyped;
  /** @deprecated */ protected limitRate(...args: Untyped[]): Untyped;
  /** @deprecated */ protected retryAll(...args: Untyped[]): Untyped;
  /** @deprecated */ protected drainJobs(...args: Untyped[]): Untyped;
  /** @deprecated */ protected cleanJobs(...args: Untyped[]): Untyped;
  /** @deprecated */ protected removeEverything(...args: Untyped[]): Untyped;
  /** @deprecated */ protected findScheduler(...args: Untyped[]): Untyped;
  /** @deprecated */ protected schedulerList(...args: Untyped[]): Untyped;
  /** @deprecated */ protected storeScheduler(...args: Untyped[]): Untyped;
}

export const LAYER_QUEUE_ALIASES = ["queueName", "store", "storeBulk"] as const;

/** The BullMQ layer's `Queue` also has these. */
export declare class LayerQueueAliases {
  /** @deprecated */ queueName: Untyped;
  /** @deprecated */ store(...args: Untyped[]): Untyped;
  /** @deprecated */ storeBulk(...args: Untyped[]): Untyped;
}

export const QUEUE_EVENTS_ALIASES = [
  "connection",
  "isRunning",
  "publish",
  "namesOf",
  "detailsOf",
] as const;

/** Both `QueueEvents` classes have these. */
export declare class QueueEventsAliases {
  /** @deprecated */ protected connection: Untyped;
  /** @deprecated */ protected isRunning: Untyped;
  /** @deprecated */ protected publish(...args: Untyped[]): Untyped;
  /** @deprecated */ protected namesOf(...args: Untyped[]): Untyped;
  /** @deprecated */ protected detailsOf(...args: Untyped[]): Untyped;
}

export const WORKER_ALIASES = [
  "connection",
  "retriesUnserializable",
  "abandonsJobs",
  "readsSchedulers",
  "toJob",
  "onInterrupted",
  "connect",
  "start",
  "claim",
] as const;

/** Both `Worker` classes have these. */
export declare class WorkerAliases {
  /** @deprecated */ connection: Untyped;
  /** @deprecated */ protected retriesUnserializable: Untyped;
  /** @deprecated */ protected abandonsJobs: Untyped;
  /** @deprecated */ protected readsSchedulers: Untyped;
  /** @deprecated */ protected toJob(...args: Untyped[]): Untyped;
  /** @deprecated */ protected onInterrupted(...args: Untyped[]): Untyped;
  /** @deprecated */ protected connect(...args: Untyped[]): Untyped;
  /** @deprecated */ protected start(...args: Untyped[]): Untyped;
  /** @deprecated */ protected claim(...args: Untyped[]): Untyped;
}

export const JOB_ALIASES = [
  "recordOutcome",
  "connection",
  "owner",
  "brokerId",
  "attempt",
  "keepsOutcomeForParent",
  "keepLogLines",
  "reporter",
  "complete",
  "fail",
  "read",
  "children",
  "childKey",
  "describeChildFailures",
  "requeue",
  "lock",
] as const;

/** Both `Job` classes have these. */
export declare class JobAliases {
  /** @deprecated */ recordOutcome(...args: Untyped[]): Untyped;
  /** @deprecated */ protected connection: Untyped;
  /** @deprecated */ protected owner: Untyped;
  /** @deprecated */ protected brokerId: Untyped;
  /** @deprecated */ protected attempt: Untyped;
  /** @deprecated */ protected keepsOutcomeForParent: Untyped;
  /** @deprecated */ protected keepLogLines: Untyped;
  /** @deprecated */ protected reporter: Untyped;
  /** @deprecated */ protected complete(...args: Untyped[]): Untyped;
  /** @deprecated */ protected fail(...args: Untyped[]): Untyped;
  /** @deprecated */ protected read(...args: Untyped[]): Untyped;
  /** @deprecated */ protected children(...args: Untyped[]): Untyped;
  /** @deprecated */ protected childKey(...args: Untyped[]): Untyped;
  /** @deprecated */ protected describeChildFailures(...args: Untyped[]): Untyped;
  /** @deprecated */ protected requeue(...args: Untyped[]): Untyped;
  /** @deprecated */ protected lock(...args: Untyped[]): Untyped;
}

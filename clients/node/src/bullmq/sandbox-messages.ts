// The messages between a worker and the processes or threads that run its processor file.
import {
  DelayedError,
  RateLimitError,
  UnrecoverableError,
  WaitingChildrenError,
  WaitingError,
} from "../common/errors";
import type { Untyped } from "../common/payloads";
import { wrapThrown } from "./errors";

export const REMOTE_METHODS = [
  "getChildrenValues",
  "getDependencies",
  "getDependenciesCount",
  "getIgnoredChildrenFailures",
  "log",
  "moveToDelayed",
  "moveToWait",
  "moveToWaitingChildren",
  "updateData",
  "updateProgress",
] as const;
const KINDS = [
  DelayedError,
  RateLimitError,
  UnrecoverableError,
  WaitingChildrenError,
  WaitingError,
];

interface PlainError {
  /** The position of the error's class in KINDS, or -1. */
  kind: number;
  fields: object;
}

export interface Outcome {
  value?: unknown;
  error?: PlainError;
  /**
   * The process or thread cannot be reused. It crashed, was signalled, or failed to load the file,
   * which Node.js caches.
   */
  isBroken?: boolean;
}

/** The values that the methods of the job's `Caller` return. */
export interface OutageState {
  waitsForBroker: boolean;
  waitsForRestart: boolean;
  isCutOff: boolean;
}

export interface ToChild {
  run?: { file: string; job: Untyped; token: string };
  outage?: OutageState;
  reply?: Outcome & { id: number };
  abort?: { reason: unknown };
}

export interface FromChild {
  call?: { id: number; method: (typeof REMOTE_METHODS)[number]; args: unknown[] };
  outcome?: Outcome;
  /** Whether the processor's own clients are waiting for a restarting broker. */
  isWaitingForBroker?: boolean;
}

/**
 * Keeps the error's properties that can be encoded as JSON, and its class if the worker acts on
 * that.
 */
export function toPlainError(thrown: unknown): PlainError {
  const error = wrapThrown(thrown);
  const fields: Record<string, unknown> = {};
  const source = typeof thrown === "object" && thrown !== null ? thrown : error;
  for (const name of Object.keys(source)) {
    try {
      fields[name] = JSON.parse(JSON.stringify(Reflect.get(source, name)));
    } catch {
      // A circular property, such as an HTTP request, is left out.
    }
  }
  const { name, message, stack } = error;
  const kind = KINDS.findIndex((errorClass) => error instanceof errorClass);
  return { kind, fields: { ...fields, name, message, stack } };
}

export function fromPlainError({ kind, fields }: PlainError): Error {
  return Object.assign(new (KINDS[kind] ?? Error)(), fields);
}

// Identifies the running job that makes a call, so that the call can wait while the job's worker
// cannot reach the broker. A call that timed out would fail the job, whose finished work would then
// be repeated. A client waits whatever its address, because a proxy may lead to the job's broker.
// While the worker is connected, calls keep their timeouts, so no call waits forever for another
// broker.
import { AsyncLocalStorage } from "node:async_hooks";

export interface Caller {
  /** The worker's connection, on which calls can wait even if it has its own timeout. */
  readonly connection?: object;
  /** Returns the caller to use on that connection if it has its own timeout. */
  despiteTimeout?(): Caller;
  /** Returns whether calls must be resent despite their timeouts. `error` is the latest failure. */
  waitsForBroker(error?: unknown): boolean;
  /** Returns whether calls wait for a planned restart, after which any request can be resent. */
  waitsForRestart(): boolean;
  /** Returns whether the worker has no working session at this moment. */
  isCutOff(): boolean;
  /** Records that a call has begun or ended. During a restart, a call pauses the job's timeout. */
  countCall(change: 1 | -1): void;
}

const callers = new AsyncLocalStorage<Caller | undefined>();

export function currentCaller(): Caller | undefined {
  return callers.getStore();
}

/** Attributes the calls of `run`, and of everything that it starts, to a job or to none. */
export function callAs<T>(caller: Caller | undefined, run: () => T): T {
  // Tracking a context slows down every promise, which a mere producer must not pay for.
  return callers.getStore() === caller ? run() : callers.run(caller, run);
}

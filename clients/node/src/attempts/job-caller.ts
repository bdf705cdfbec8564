import { performance } from "../common/timers";
import { type Caller, currentCaller } from "../transport/restarts";

/** How long calls keep trying after an outage, because each connection returns separately. */
const RECOVERY_MS = 30_000;
/** How long after the session a waiting call may reconnect. */
const RECONNECT_MS = 3000;
/**
 * How long before a lease would expire calls stop waiting. They notice within two seconds, and a
 * processor that catches the error then continues.
 */
export const FALLBACK_MS = 5000;
/** The session updates `cutOffAt` several times within this period. */
const CUT_OFF_MS = 1000;

/**
 * Decides how long the calls of one attempt wait. Times come from `performance.now`.
 *
 * Every timer and socket that a processor creates keeps this object, so it must not refer to the
 * attempt or its job.
 */
export class JobCaller implements Caller {
  /** When the latest restart grace period ends or ended. The lease does not expire before then. */
  restartGraceUntil = 0;
  /** The latest time at which the worker held the lease without a working session, or 0. */
  cutOffAt = 0;
  /** From this time, an unplanned outage no longer makes the processor's calls wait. */
  givesUpAt = Infinity;
  /** Whether the user's function has ended. Only the broker can then end the attempt. */
  hasReturned = false;
  isInterrupted = false;
  #pendingCalls = 0;

  constructor(readonly connection: object) {}

  /** Whether a call is waiting for an absent broker, which pauses the attempt's limits. */
  get isWaiting(): boolean {
    const awayUntil = Math.max(this.restartGraceUntil, this.cutOffAt);
    if (!this.#pendingCalls || !awayUntil) return false;
    return performance.now() < awayUntil + RECONNECT_MS;
  }

  waitsForBroker(): boolean {
    if (this.waitsForRestart()) return true;
    if (!this.hasReturned && performance.now() >= this.givesUpAt) return false;
    return this.#waitsAfter(this.cutOffAt, RECOVERY_MS);
  }

  waitsForRestart(): boolean {
    return this.#waitsAfter(this.restartGraceUntil, RECOVERY_MS);
  }

  isCutOff(): boolean {
    return this.#waitsAfter(this.cutOffAt, CUT_OFF_MS);
  }

  /** The worker's timeout ends its processor's wait in an unplanned outage, but not its own. */
  despiteTimeout(): Caller {
    return {
      connection: this.connection,
      waitsForBroker: () => (this.hasReturned ? this.waitsForBroker() : this.waitsForRestart()),
      waitsForRestart: () => this.waitsForRestart(),
      isCutOff: () => this.isCutOff(),
      countCall: (change) => this.countCall(change),
    };
  }

  countCall(change: 1 | -1): void {
    this.#pendingCalls += change;
  }

  #waitsAfter(moment: number, durationMs: number): boolean {
    if (!moment || this.isInterrupted) return false;
    return performance.now() < moment + durationMs;
  }
}

/** Lets a layer's own processor say that the user's function has ended. */
export function markReturned(): void {
  const caller = currentCaller();
  if (caller instanceof JobCaller) caller.hasReturned = true;
}

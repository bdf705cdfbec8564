// Detects a stream that will never respond. Keepalive pings cannot, because a proxy responds to
// them itself.
//
// Time alone cannot distinguish such a stream from a slow broker, to which resending would add
// load. An overdue stream therefore causes one unary call, the probe. It is replaced only if the
// broker responds to the probe alone, or if the probe fails.
import { AnvilError, hasReason } from "../common/errors";
import { nextIteration, performance, setTimeout, sleep } from "../common/timers";
import type { Connection } from "./connection";

/** How long a response can take before the probe is sent. Each silent stream doubles it. */
const OVERDUE_AFTER_MS = 5000;
/** That time returns to normal for a request that is sent this long after a replacement. */
const RESET_AFTER_MS = 30_000;
/** The shortest time for which the stream can still respond after the probe has succeeded. */
const LAST_CHANCE_MS = 1000;
const PROBE_TIMEOUT_MS = 30_000;
const SLOW_LINK_BYTES_PER_MS = (64 << 10) / 1000;

export interface SilenceListener {
  /** Returns how much may have to be uploaded before the broker can respond. */
  uploadBytes(): number;
  /** Must end the stream, and treat the error as the stream's own. */
  onSilence(error: AnvilError): void;
}

/** Watches the successive streams of one client. */
export class SilenceWatch {
  #waitingSince: number | undefined;
  /** The value of `#waitingSince` for which a check has been started. */
  #checkedSince: number | undefined;
  #overdueAfterMs = OVERDUE_AFTER_MS;
  #replacedAt = -Infinity;
  #timer: NodeJS.Timeout | undefined;

  constructor(
    private readonly connection: Connection,
    private readonly listener: SilenceListener,
  ) {}

  /** Records that a request which needs a response is being sent. */
  expectResponse(): void {
    this.#waitingSince ??= performance.now();
    // The timer is left running after a response, so a busy stream rarely has to set one.
    this.#timer ??= setTimeout(() => this.#onTimer(), OVERDUE_AFTER_MS).unref();
  }

  /** Records a response of any kind, or the end of the stream. */
  stopWaiting(): void {
    this.#waitingSince = undefined;
  }

  #onTimer(): void {
    this.#timer = undefined;
    const since = this.#waitingSince;
    if (since === undefined || since === this.#checkedSince) return;
    if (since - this.#replacedAt > RESET_AFTER_MS) this.#overdueAfterMs = OVERDUE_AFTER_MS;
    const remainingMs = since + this.#overdueAfterMs - performance.now();
    if (remainingMs > 0) {
      this.#timer = setTimeout(() => this.#onTimer(), remainingMs).unref();
    } else {
      this.#checkedSince = since;
      void this.#check(() => this.#waitingSince === since);
    }
  }

  async #check(isStillWaiting: () => boolean): Promise<void> {
    const startedAt = performance.now();
    for (;;) {
      const error = await this.connection
        .send("GetServerInfo", {}, Date.now() + PROBE_TIMEOUT_MS)
        .then(
          () => undefined,
          (failure: AnvilError) => failure,
        );
      if (!isStillWaiting()) return;
      if (!error) break;
      if (!isSlow(error)) return this.listener.onSilence(error);
      await pause(this.#overdueAfterMs);
      if (!isStillWaiting()) return;
    }
    const probeMs = performance.now() - startedAt;
    await pause(LAST_CHANCE_MS + probeMs + this.listener.uploadBytes() / SLOW_LINK_BYTES_PER_MS);
    if (!isStillWaiting()) return;
    this.#overdueAfterMs *= 2;
    this.#replacedAt = performance.now();
    const message = `${this.connection.settings.address}: the broker responds to other calls, but not on this stream`;
    this.listener.onSilence(new AnvilError({ message }));
  }
}

function isSlow(error: unknown): boolean {
  return hasReason(error, "DEADLINE_EXCEEDED", "OVERLOADED");
}

/**
 * Waits without keeping the process alive, and then reads any response that a blocked event loop
 * has left unread.
 */
async function pause(delayMs: number): Promise<void> {
  await sleep(delayMs, undefined, { ref: false });
  await nextIteration();
}

import { randomUUID } from "node:crypto";
import { Attempt, claimedAttempts, type Holder } from "../attempts/attempt";
import { performance } from "../common/timers";
import type { Delivery } from "../generated/api";
import type { Stream } from "../transport/connection";
import type { SessionOptions } from "./session";

/** Claims jobs one at a time for `getNextJob`. Their leases are not renewed automatically. */
export class Claims {
  readonly #polls = new Set<Stream<"ClaimJobs">>();
  #closed = false;

  constructor(
    private readonly holder: Holder,
    private readonly options: SessionOptions,
  ) {}

  async next(token: string, waitMs: number): Promise<Attempt | undefined> {
    const { connection } = this.holder;
    await connection.retry(
      connection.deadline(),
      (until) => connection.checkVersion([], until),
      "read",
    );
    const claimId = randomUUID();
    const delivery = await connection.retry(connection.deadline() + waitMs, () =>
      this.#poll(claimId, waitMs),
    );
    const now = performance.now();
    // Callers can abandon their jobs. The oldest entries come first.
    for (const earlier of claimedAttempts.values()) {
      if (now < earlier.expiresAt + earlier.delivery.leaseMs) break;
      this.forget(earlier);
    }
    if (!delivery) return undefined;
    const attempt = new Attempt(delivery, now, this.holder);
    attempt.token = token;
    claimedAttempts.set(attempt.jobId, attempt);
    return attempt;
  }

  forget(attempt: Attempt): void {
    if (claimedAttempts.get(attempt.jobId) === attempt) claimedAttempts.delete(attempt.jobId);
  }

  close(): void {
    this.#closed = true;
    for (const poll of this.#polls) poll.cancel("the worker was closed");
  }

  /** The unary call is sent as a stream, so that `close` can cancel it. */
  async #poll(claimId: string, waitMs: number): Promise<Delivery | undefined> {
    if (this.#closed) return undefined;
    const { worker, pools: [{ queues, leaseMs, maxStalled } = {}] = [] } = this.options.opening;
    let deliveries: Delivery[] | undefined;
    const poll = this.holder.connection.stream("ClaimJobs", (response) => {
      deliveries = response.deliveries;
    });
    this.#polls.add(poll);
    poll.write({ worker, queues, leaseMs, maxStalled, maxJobs: 1, waitMs, claimId });
    poll.end();
    const error = await poll.ended;
    this.#polls.delete(poll);
    if (!deliveries && !this.#closed) throw error;
    return deliveries?.[0];
  }
}

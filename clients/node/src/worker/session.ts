import { Attempt, type Holder, NO_RETRY, RENEW_FRACTION } from "../attempts/attempt";
import { FALLBACK_MS } from "../attempts/job-caller";
import { StreamedReports } from "../attempts/reports";
import { AnvilError } from "../common/errors";
import type { Init } from "../common/payloads";
import {
  clearInterval,
  performance,
  setImmediate,
  setInterval,
  setTimeout,
} from "../common/timers";
import * as api from "../generated/api";
import { chunks, MAX_BATCH_ITEMS, takeBatch, totalSize } from "../transport/batches";
import type { Request } from "../transport/codec";
import type { Connection, Stream } from "../transport/connection";
import { NO_RESPONSE_REMEDY, STREAM_LIMIT_REMEDY } from "../transport/failures";
import { SilenceWatch } from "../transport/silence";
import { versionError } from "../transport/versions";
import { PACED_BATCH_BYTES, Pacing } from "./pacing";
import { Watchdog } from "./watchdog";

/** A session has a single pool of capacity. */
export const POOL_ID = 1;
const TICK_MS = 200;
/**
 * A quicker reconnection does not count as an outage. A proxy may end each stream after a fixed
 * time, which must not extend a call's wait again and again.
 */
const MIN_OUTAGE_MS = 1000;
const MAX_CREDIT = 1000;
const MISSED_PINGS = 3;
/** Calls begin to wait before the stream is replaced, by which time they could have timed out. */
const OUTAGE_AFTER_PINGS = 2;
/**
 * A round trip can overtake the jobs that the broker is assigning at the same moment, but a second
 * one cannot.
 */
const PROBES = 2;
/** The worker cannot know when its process will exit, so it keeps the whole restart grace period. */
const CLOSING = { drain: {} };
const JAMMED = `Several sessions in a row have stored no result, so the worker takes no more jobs. ${STREAM_LIMIT_REMEDY}`;
const LEASE_EXPIRED = "the lease expired before it could be renewed";
const NO_LEASE = { jobId: "none", leaseToken: "none" };

export interface SessionOptions {
  opening: Init<api.WorkRequestOpen>;
  renewsLeases: boolean;
}

export interface SessionListener {
  /** Returns the number of additional jobs that the worker can hold. */
  capacity(): number;
  /** Returns the number of jobs that could start now, less those that are waiting for a slot. */
  freeSlots(): number;
  onOpen(): void;
  onOutage(error: Error): void;
  onDeliveries(attempts: Attempt[]): void;
  /** The broker has stored the attempt's outcome. */
  onSettled(attempt: Attempt, state: api.JobState): void;
  onLeaseLost(attempt: Attempt): void;
  onRenewed(attempts: Attempt[]): void;
  /** The broker reports jobs whose leases expired, and jobs that it failed itself. */
  onNotices(stalls: api.Job[], failures: api.Job[]): void;
  onRoundTrip(elapsedMs: number): void;
  onDrainRequested(): void;
  /** Called after each response and timer tick. */
  onActivity(): void;
}

/** Requests that the broker has not acknowledged, by sequence number. */
type InFlight = Map<number, { sentAt: number; attempts: Attempt[] }>;

/**
 * A worker's stream to the broker. It requests jobs, renews leases and reports outcomes,
 * reconnecting as needed.
 */
export class Session {
  /**
   * Attempts by lease token. An attempt stays here until its outcome is acknowledged or its lease
   * is lost.
   */
  readonly held = new Map<string, Attempt>();
  readonly reports = new StreamedReports();
  maxFrameBytes = 4 << 20;
  readonly #settling: InFlight = new Map();
  readonly #renewing: InFlight = new Map();
  /**
   * The interrupted attempts whose leases are renewed until their processors stop. Each has timed
   * out, or is in a group and has a lease that expired here. A broker that was down still honours it.
   */
  readonly #stopping = new Map<Attempt, "timedOut" | "expired">();
  readonly #pacing = new Pacing();
  readonly #silence: SilenceWatch;
  #unsent: Attempt[] = [];
  #watchdog: Watchdog | undefined;
  #stream: Stream<"Work"> | undefined;
  #isOpen = false;
  #draining = false;
  #flushScheduled = false;
  #seq = 0;
  /** Number of jobs that have been requested but not delivered. */
  #credit = 0;
  /** The part of the credit that the broker leaves unused under a rate limit. */
  #reportedPrefetch = 0;
  #probeSeq: number | undefined;
  #answeredProbes = 0;
  /** Whether the broker has yet to confirm that the credit is withdrawn. */
  #withdrawing = false;
  #fatalError: Error | undefined;
  #pingEveryMs = 10_000;
  #pingAt = 0;
  #openSentAt = 0;
  #lastOpenAt = 0;
  #lastResponseAt = 0;
  #lastTickAt = performance.now();

  constructor(
    private readonly connection: Connection,
    private readonly holder: Holder,
    private readonly options: SessionOptions,
    private readonly listener: SessionListener,
  ) {
    this.#silence = new SilenceWatch(connection, {
      uploadBytes: () => totalSize(this.#settling.values().next().value?.attempts ?? []),
      onSilence: (error) => this.#stream?.fail(error),
    });
  }

  /** Whether no job is held or can still be delivered. */
  get idle(): boolean {
    return !this.held.size && !this.#credit;
  }

  get isOpen(): boolean {
    return this.#isOpen;
  }

  /** Whether the broker is restarting, and has promised to keep a lease that is still held. */
  get isInRestartGrace(): boolean {
    const now = performance.now();
    return [...this.held.values()].some(({ caller }) => now < caller.restartGraceUntil);
  }

  /**
   * Whether an outage delays the outcome of a job whose lease is still valid. If the worker left
   * now, that job would run again.
   */
  get hasDelayedOutcomes(): boolean {
    const now = performance.now();
    return [...this.held.values()].some((attempt) => {
      if (!attempt.isFinished) return false;
      return this.#isOpen ? attempt.caller.waitsForBroker() : !attempt.hasExpired(now);
    });
  }

  /**
   * Returns whether the worker is asking for jobs and the broker has none to give. If that is not
   * known yet, it renews a lease that does not exist. The response shows that the broker has seen
   * the request for jobs.
   */
  checkStarved(): boolean {
    if (!this.#credit || this.#withdrawing || this.#settling.size || this.#unsent.length)
      return false;
    if (this.#answeredProbes >= PROBES) return true;
    if (this.#probeSeq === undefined) {
      this.#probeSeq = ++this.#seq;
      this.#send({ renew: { seq: this.#probeSeq, leases: [NO_LEASE] } });
    }
    return false;
  }

  /** Runs until the connection is closed. Rejects on an error that reconnecting cannot fix. */
  async run(): Promise<void> {
    if (this.options.renewsLeases) this.#watchdog = new Watchdog(this.connection.settings);
    const timer = setInterval(() => this.#tick(), TICK_MS);
    try {
      await this.connection.keepStreaming(
        (onOpen) => this.#runStream(onOpen),
        this.listener.onOutage,
      );
      if (this.#fatalError) throw this.#fatalError;
    } finally {
      clearInterval(timer);
      this.#watchdog?.close();
      for (const attempt of this.held.values())
        this.#lose(attempt, "LEASE_LOST", "the worker has stopped");
    }
  }

  /**
   * Sends the attempt's outcome unless its lease was lost, and requests jobs for any free capacity.
   */
  settle(attempt: Attempt): void {
    const cause = this.#stopping.get(attempt);
    if (cause) {
      this.#stopping.delete(attempt);
      const isSuccess = attempt.settlement?.outcome === api.SettleOutcome.COMPLETE;
      if (isSuccess && attempt.maySucceedLate) this.held.set(attempt.leaseToken, attempt);
      else this.#reportStopped(attempt, cause === "timedOut");
    }
    if (this.held.has(attempt.leaseToken)) this.#unsent.push(attempt);
    this.#scheduleFlush();
  }

  /** Adjusts the requests for jobs after the worker's capacity has changed. */
  updateCredit(): void {
    if (
      this.#credit > Math.max(0, this.listener.capacity()) &&
      !this.#withdrawing &&
      !this.#draining
    ) {
      this.#withdrawing = true;
      this.#send({ drain: { pools: [POOL_ID] } });
    }
    this.#scheduleFlush();
  }

  /** Stops requesting jobs. */
  drain(): void {
    if (!this.#draining && this.#isOpen) this.#send(CLOSING);
    this.#draining = true;
  }

  async #runStream(onOpen: () => void): Promise<AnvilError> {
    this.#stream = this.connection.stream("Work", (response) => {
      if (response.opened) onOpen();
      this.#onResponse(response);
    });
    this.#lastResponseAt = performance.now();
    this.#openSentAt = performance.now();
    const supportsRestartGrace = this.options.renewsLeases;
    // The broker releases every lease that is missing from `resume`.
    const resume = [...this.held.values(), ...this.#stopping.keys()];
    this.#send({
      open: { ...this.options.opening, supportsRestartGrace, reportsStoppedHandlers: true, resume },
    });
    const error = await this.#stream.ended;
    this.#stream = undefined;
    this.#silence.stopWaiting();
    const unacknowledged = [...this.#settling.values()].flatMap(({ attempts }) => attempts);
    this.#pacing.onClose(totalSize(unacknowledged));
    this.reports.onClose();
    if (this.#isOpen) this.#lastOpenAt = performance.now();
    this.#isOpen = false;
    this.#credit = 0;
    this.#withdrawing = false;
    this.#unsent = unacknowledged.concat(this.#unsent);
    this.#settling.clear();
    this.#renewing.clear();
    return error;
  }

  /**
   * An interrupted job stays active until this report. If it is lost, reconnecting has the same
   * effect.
   */
  #reportStopped({ jobId, leaseToken }: Attempt, timedOut: boolean): void {
    const outcome = api.SettleOutcome.RELEASE;
    const reason = timedOut ? undefined : LEASE_EXPIRED;
    const settlements = [{ jobId, leaseToken, outcome, timedOut, reason }];
    if (this.#isOpen) this.#send({ settle: { seq: ++this.#seq, settlements } });
  }

  #send(frame: Request<"Work">): void {
    if (!this.#stream) return;
    if (frame.open || frame.renew || frame.settle || frame.ping) this.#silence.expectResponse();
    this.#stream.write(frame);
  }

  #scheduleFlush(): void {
    if (this.#flushScheduled) return;
    this.#flushScheduled = true;
    setImmediate(() => this.#flush());
  }

  /** Sends the outcomes of one event loop iteration together with the credit that they freed. */
  #flush(): void {
    this.#flushScheduled = false;
    if (!this.#isOpen || this.#canAccumulate()) return;
    const jobs = this.#missingCredit();
    if (jobs) this.#resetProbes();
    this.#credit += jobs;
    let credits: Init<api.Credit>[] | undefined;
    if (jobs || this.#hasUnreportedSlots()) {
      this.#reportedPrefetch = this.#prefetch();
      credits = [{ pool: POOL_ID, jobs, prefetch: this.#reportedPrefetch }];
    }
    while (credits || this.#canSendOutcomes()) {
      const frame: Request<"Work"> = { credits };
      if (this.#canSendOutcomes()) {
        const maxBytes = this.#pacing.isActive ? PACED_BATCH_BYTES : undefined;
        const attempts = takeBatch(this.#unsent, MAX_BATCH_ITEMS, maxBytes);
        const settlements = attempts.map(({ settlement }) => settlement as Init<api.Settlement>);
        frame.settle = {
          seq: this.#track(this.#settling, attempts),
          settlements,
          retention: this.holder.retention,
        };
      }
      credits = undefined;
      this.#send(frame);
    }
  }

  #canSendOutcomes(): boolean {
    if (!this.#unsent.length) return false;
    return !this.#pacing.isActive || (!this.#pacing.isPaused && !this.#settling.size);
  }

  /** Whether pacing holds back outcomes, so that more jobs would only lengthen their queue. */
  #isBehind(): boolean {
    return (
      this.#pacing.isActive &&
      (this.#pacing.isJammed || totalSize(this.#unsent) > PACED_BATCH_BYTES)
    );
  }

  /**
   * Completions can wait for an acknowledgement that is due, unless they hold up other jobs or
   * credit is running low.
   */
  #canAccumulate(): boolean {
    if (!this.#settling.size || this.#draining || this.#credit <= this.#missingCredit())
      return false;
    return this.#unsent.every(
      ({ settlement, delivery }) =>
        settlement?.outcome === api.SettleOutcome.COMPLETE && !delivery.groupId && !delivery.flowId,
    );
  }

  /** Returns the number of held and requested jobs that have no slot. */
  #prefetch(): number {
    return Math.max(0, this.#credit - this.listener.freeSlots());
  }

  #hasUnreportedSlots(): boolean {
    return (
      this.#credit > 0 &&
      !this.#draining &&
      !this.#withdrawing &&
      this.#prefetch() < this.#reportedPrefetch
    );
  }

  #resetProbes(): void {
    this.#probeSeq = undefined;
    this.#answeredProbes = 0;
  }

  #missingCredit(): number {
    return this.#draining || this.#withdrawing || this.#isBehind()
      ? 0
      : Math.max(0, Math.min(this.listener.capacity(), MAX_CREDIT) - this.#credit);
  }

  #track(inFlight: InFlight, attempts: Attempt[]): number {
    inFlight.set(++this.#seq, { sentAt: performance.now(), attempts });
    return this.#seq;
  }

  #onResponse(response: api.WorkResponse): void {
    const now = performance.now();
    this.#lastResponseAt = now;
    this.#silence.stopWaiting();
    if (response.pong) this.#pacing.isPaused = false;
    if (response.opened) this.#onOpened(response.opened, now);
    for (const reported of response.reported) this.reports.onResponse(reported);
    for (const settled of response.settled) this.#onSettled(settled, now);
    if (response.deliveries.length) this.#onDeliveries(response.deliveries, now);
    if (response.renewed) this.#onRenewed(response.renewed);
    this.#onInterrupts(response.interrupts);
    if (response.stalls.length || response.failures.length)
      this.listener.onNotices(response.stalls, response.failures);
    if (response.drained) {
      this.#credit = 0;
      this.#withdrawing = false;
    }
    if (response.goAway?.drain) this.listener.onDrainRequested();
    else if (response.goAway) this.#onGoAway(response.goAway, now);
    // Completions may have accumulated, or the worker's capacity may exceed the credit limit.
    if (this.#unsent.length || !this.#credit || this.#hasUnreportedSlots()) this.#scheduleFlush();
    this.listener.onActivity();
  }

  #onGoAway({ restartGraceMs }: api.WorkResponseGoAway, now: number): void {
    if (restartGraceMs) {
      for (const attempt of this.held.values())
        attempt.caller.restartGraceUntil = now + restartGraceMs;
    }
    this.#stream?.cancel("the broker asked the worker to reconnect");
  }

  /** Gives the leases their ordinary duration again, because a new session has opened. */
  #endRestartGrace(now: number): void {
    for (const attempt of this.held.values()) {
      const { caller } = attempt;
      if (caller.restartGraceUntil <= now) continue;
      const { leaseMs } = attempt.delivery;
      // The broker renewed the lease when the session opened. It also honours the period until the
      // next renewal, which has not been sent yet. That saves a short lease if the session was slow
      // to open.
      const stillGrantedUntil = Math.min(caller.restartGraceUntil, now + leaseMs);
      attempt.expiresAt = Math.max(
        attempt.expiresAt,
        this.#openSentAt + leaseMs,
        stillGrantedUntil,
      );
      caller.restartGraceUntil = now;
    }
  }

  #onOpened(opened: api.WorkResponseOpened, now: number): void {
    this.#fatalError = versionError(opened.brokerVersion);
    if (this.#fatalError) {
      this.connection.close();
      return;
    }
    this.#isOpen = true;
    this.reports.onOpen((frame) => this.#send(frame));
    this.maxFrameBytes = opened.maxFrameBytes || this.maxFrameBytes;
    this.#pingEveryMs = opened.pingEveryMs || this.#pingEveryMs;
    this.#pingAt = now + this.#pingEveryMs;
    this.#endRestartGrace(now);
    this.#onInterrupts(opened.interrupts);
    this.#renew([...this.held.values()], now);
    if (this.#draining) this.#send(CLOSING);
    if (this.#pacing.isJammed) process.emitWarning(JAMMED, "AnvilMQWarning");
    this.#scheduleFlush();
    this.listener.onOpen();
  }

  #onDeliveries(deliveries: api.Delivery[], now: number): void {
    this.#credit = Math.max(0, this.#credit - deliveries.length);
    const attempts = deliveries.map((delivery) => new Attempt(delivery, now, this.holder));
    this.#resetProbes();
    for (const attempt of attempts) this.held.set(attempt.leaseToken, attempt);
    this.#watchdog?.update(attempts, false);
    this.listener.onDeliveries(attempts);
  }

  #onSettled({ seq, states, errors }: api.SettleJobsResponse, now: number): void {
    const request = this.#settling.get(seq);
    if (!request) return;
    this.#settling.delete(seq);
    if (this.#pacing.isActive) this.#scheduleFlush();
    this.#pacing.onStored(totalSize(request.attempts));
    this.listener.onRoundTrip(now - request.sentAt);
    request.attempts.forEach((attempt, index) => {
      const state = states[index];
      if (state && this.held.delete(attempt.leaseToken)) this.listener.onSettled(attempt, state);
    });
    for (const error of errors) this.#onRejected(request.attempts[error.index] as Attempt, error);
  }

  #onRejected(attempt: Attempt, error: api.ItemError): void {
    const isResult = attempt.settlement?.outcome === api.SettleOutcome.COMPLETE;
    if (error.retryAfterMs) {
      setTimeout(() => this.settle(attempt), error.retryAfterMs).unref();
    } else if (error.reason !== "LEASE_LOST" && (isResult || attempt.isSuspended)) {
      // The lease is still valid, so record why the outcome was rejected instead of letting the job
      // stall.
      attempt.fail(
        new AnvilError({
          ...error,
          message: error.message.replace(/settle again.*/, "return a reference"),
        }),
        NO_RETRY,
      );
      this.settle(attempt);
    } else if (attempt.maySucceedLate) {
      // The listener already knows about the timeout.
      this.held.delete(attempt.leaseToken);
    } else {
      this.#lose(attempt, error.reason, error.message);
    }
  }

  #renew(attempts: Attempt[], now: number): void {
    if (!this.options.renewsLeases) return;
    for (const attempt of attempts)
      attempt.renewAt = now + attempt.delivery.leaseMs * RENEW_FRACTION;
    for (const leases of chunks(attempts))
      this.#send({ renew: { seq: this.#track(this.#renewing, leases), leases } });
  }

  #onRenewed({ seq, interrupts }: api.RenewLeasesResponse): void {
    if (seq === this.#probeSeq) {
      this.#probeSeq = undefined;
      this.#answeredProbes++;
    }
    const request = this.#renewing.get(seq);
    this.#renewing.delete(seq);
    if (request) {
      for (const attempt of request.attempts) {
        attempt.expiresAt = Math.max(attempt.expiresAt, request.sentAt + attempt.delivery.leaseMs);
        attempt.waitedSinceRenewalMs = 0;
      }
    }
    this.#onInterrupts(interrupts);
    if (request) this.listener.onRenewed(request.attempts.filter((attempt) => attempt.isHeld));
  }

  #onInterrupts(interrupts: api.Interrupt[]): void {
    for (const { leaseToken, cause, reason } of interrupts) {
      const attempt = this.held.get(leaseToken);
      // The attempt's own outcome may have ended the lease. The response to that outcome will show
      // whether it did.
      if (!attempt || attempt.settlement) continue;
      // After a lease has expired, the broker sends nothing more until a renewal or credit shows
      // that the worker is alive.
      if (cause === api.InterruptCause.LEASE_LOST) this.#send({ renew: { leases: [attempt] } });
      if (cause === api.InterruptCause.ATTEMPT_TIMEOUT) this.#stopping.set(attempt, "timedOut");
      if (cause === api.InterruptCause.CANCEL_REQUESTED)
        attempt.interrupt("CANCEL_REQUESTED", reason);
      else this.#lose(attempt, api.InterruptCause[cause] ?? "LEASE_LOST", reason);
    }
  }

  #lose(attempt: Attempt, reason: string, message: string): void {
    this.held.delete(attempt.leaseToken);
    attempt.interrupt(reason, message);
    this.listener.onLeaseLost(attempt);
  }

  /** A renewal of such a lease keeps its group blocked, and ends its restart grace period. */
  #renewStopping(now: number, isPingDue: boolean): void {
    // A restarted broker gives the lease its ordinary duration, which may end before the next ping.
    const due = [...this.#stopping.keys()].filter(({ renewAt }) => isPingDue || now >= renewAt);
    for (const attempt of due) attempt.renewAt = now + attempt.delivery.leaseMs * RENEW_FRACTION;
    for (const leases of chunks(due)) this.#send({ renew: { leases } });
  }

  /** One timer serves all leases, because most jobs finish long before they need a renewal. */
  #tick(): void {
    const now = performance.now();
    const elapsedMs = now - this.#lastTickAt;
    // The watchdog renews leases while the event loop is blocked, so that time does not count
    // toward their expiry.
    const blockedMs = Math.max(0, elapsedMs - 2 * TICK_MS);
    this.#lastTickAt = now;
    this.#lastResponseAt = Math.min(now, this.#lastResponseAt + blockedMs);
    const isSilent = now - this.#lastResponseAt > this.#pingEveryMs * OUTAGE_AFTER_PINGS;
    const isCutOff = this.#isOpen ? isSilent : now - this.#lastOpenAt >= MIN_OUTAGE_MS;
    const due: Attempt[] = [];
    for (const attempt of this.held.values()) {
      attempt.expiresAt = Math.min(attempt.expiresAt + blockedMs, now + attempt.delivery.leaseMs);
      if (attempt.caller.isWaiting) postponeLimits(attempt, elapsedMs, now);
      // Only the broker knows whether the lease of a finished job has expired.
      const hasExpired = attempt.hasExpired(now) && !attempt.isFinished;
      if (isCutOff && !hasExpired) attempt.caller.cutOffAt = now;
      const mayExpire = (!this.#isOpen || isSilent) && !attempt.isFinished;
      attempt.caller.givesUpAt = mayExpire ? attempt.expiresAt - FALLBACK_MS : Infinity;
      if (hasExpired && this.options.renewsLeases) {
        if (attempt.delivery.groupId) this.#stopping.set(attempt, "expired");
        this.#lose(attempt, "LEASE_LOST", LEASE_EXPIRED);
      } else if (timesOutDuringRestart(attempt, now)) {
        this.#stopping.set(attempt, "timedOut");
        this.#lose(attempt, "ATTEMPT_TIMEOUT", "the attempt took longer than its timeout");
      } else if (now >= attempt.renewAt) {
        due.push(attempt);
      }
    }
    this.#watchdog?.update(this.held.values(), true);
    if (now - this.#lastResponseAt > this.#pingEveryMs * MISSED_PINGS) {
      this.#stream?.cancel(`the broker stopped responding. ${NO_RESPONSE_REMEDY}`);
    } else if (this.#isOpen) {
      this.#renew(due, now);
      this.#renewStopping(now, now >= this.#pingAt);
      if (now >= this.#pingAt) {
        this.#pingAt = now + this.#pingEveryMs;
        this.#send({ ping: { atMs: Date.now() } });
      }
    }
    this.listener.onActivity();
  }
}

/** Gives an attempt back the time that its calls have spent waiting for an absent broker. */
function postponeLimits(attempt: Attempt, byMs: number, now: number): void {
  attempt.waitedMs += byMs;
  // In a partition, time beyond the lease overlaps the next attempt. It is therefore only for a
  // processor that continues after its call has given up, and never for the job of a group.
  const { restartGraceUntil, givesUpAt } = attempt.caller;
  if (attempt.delivery.groupId || now >= attempt.expiresAt) attempt.waitedSinceRenewalMs = 0;
  else if (restartGraceUntil <= now && now < givesUpAt) attempt.waitedSinceRenewalMs += byMs;
}

/** The broker normally enforces an attempt's timeout, but it cannot while it is restarting. */
function timesOutDuringRestart(attempt: Attempt, now: number): boolean {
  if (now >= attempt.caller.restartGraceUntil || attempt.isFinished) return false;
  return now >= timesOutAt(attempt);
}

function timesOutAt({ receivedAt, waitedMs, delivery }: Attempt): number {
  return delivery.attemptTimeoutMs ? receivedAt + waitedMs + delivery.attemptTimeoutMs : Infinity;
}

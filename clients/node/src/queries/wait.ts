import { status } from "@grpc/grpc-js";
import { Deferred, Semaphore } from "../common/async";
import {
  AnvilError,
  closedError,
  describeFailure,
  describeReason,
  isTransient,
} from "../common/errors";
import { performance, sleep } from "../common/timers";
import { check, integer, shape } from "../common/validation";
import { type Event, EventKind, type Job } from "../generated/api";
import type { Connection, Stream } from "../transport/connection";
import { isFinished } from "./lookup";

export interface WaitOptions {
  /** Maximum time to wait, in milliseconds. The job keeps running after a timeout. */
  timeout?: number;
  signal?: AbortSignal;
}

export interface Outcome extends Pick<Job, "state" | "result" | "resultContentType"> {
  failure: string;
}

const LONG_POLL_MS = 30_000;
/**
 * A poll that fails after this long on a working connection has met a proxy's timeout, which is not
 * an outage.
 */
const HEALTHY_POLL_MS = 2000;
/**
 * The broker limits the calls on a connection, which all clients in a process share. Further waits
 * use its events.
 */
const MAX_LONG_POLLS = 200;
const POLL_EVERY_MS = 500;
const FINISHING_KINDS = [
  EventKind.COMPLETED,
  EventKind.FAILED,
  EventKind.CANCELLED,
  EventKind.REMOVED,
];
const checkOptions = shape<WaitOptions>(
  { timeout: integer(1), signal: check("an AbortSignal", (value) => value instanceof AbortSignal) },
  {
    hints: {
      _events: "A QueueEvents argument is not needed. Use job.waitUntilFinished({ timeout })",
    },
  },
);

let longPolls = 0;
const checks = new Semaphore(16);
const watchers = new WeakMap<Connection, Map<string, Watcher>>();

function toOutcome(job: Job): Outcome {
  return {
    state: job.state,
    result: job.result,
    resultContentType: job.resultContentType,
    failure: describeFailure(job),
  };
}

/**
 * Reads a job for a caller that waits for it. Only a few reads run at once, so that other calls are
 * not held up.
 */
export function checkJob(connection: Connection, jobId: string): Promise<Job> {
  const read = async () => (await connection.call("GetJob", { jobId })).job as Job;
  return connection.outlastOutage(() => checks.run(read));
}

/** Returns a job's outcome once it has reached a terminal state. */
export async function waitForJob(
  connection: Connection,
  queue: string,
  jobId: string,
  options: WaitOptions,
): Promise<Outcome> {
  checkOptions(options, "options");
  const { timeout, signal } = options;
  signal?.throwIfAborted();
  const stopping = new AbortController();
  const stop = () => stopping.abort();
  signal?.addEventListener("abort", stop);
  const timer = timeout && setTimeout(stop, timeout);
  try {
    const outcome = await (longPolls < MAX_LONG_POLLS
      ? longPoll(connection, jobId, stopping.signal)
      : connection.outlastOutage(() => Watcher.of(connection, queue).wait(jobId, stopping.signal)));
    if (outcome) return outcome;
  } finally {
    clearTimeout(timer);
    signal?.removeEventListener("abort", stop);
  }
  signal?.throwIfAborted();
  const message = `job ${jobId} did not finish within ${timeout} ms`;
  throw new AnvilError({ code: status.DEADLINE_EXCEEDED, reason: "WAIT_TIMEOUT", message });
}

async function longPoll(
  connection: Connection,
  jobId: string,
  signal: AbortSignal,
): Promise<Outcome | undefined> {
  // The unary call is sent as a stream, so that the signal or `close` can cancel it.
  let stream: Stream<"WaitJob"> | undefined;
  signal.addEventListener("abort", () => stream?.cancel("the caller stopped waiting"));

  async function poll(): Promise<Job | null> {
    if (signal.aborted) return null;
    let job: Job | null | undefined;
    const sentAt = performance.now();
    stream = connection.stream("WaitJob", (response) => {
      job = response.finished ? response.job : null;
    });
    stream.write({ jobId, waitMs: LONG_POLL_MS });
    stream.end();
    const error = await stream.ended;
    if (job !== undefined || signal.aborted) return job ?? null;
    const wasOpenLong = performance.now() - sentAt >= HEALTHY_POLL_MS;
    if (wasOpenLong && isTransient(error) && connection.isConnected) return null;
    throw error;
  }

  longPolls++;
  try {
    while (!signal.aborted) {
      const job = await connection.retry(connection.deadline() + LONG_POLL_MS, poll, "read");
      if (job) return toOutcome(job);
    }
    return undefined;
  } finally {
    longPolls--;
  }
}

/**
 * Waits for any number of a queue's jobs with one event stream. It polls if the token cannot read
 * events.
 */
class Watcher {
  readonly #waiters = new Map<string, Set<Deferred<Outcome | undefined>>>();
  #stream: Stream<"WatchEvents"> | undefined;
  #isRunning = false;
  #isOpen = false;
  #cursor: string | undefined;

  static of(connection: Connection, queue: string): Watcher {
    const byQueue = watchers.getOrInsertComputed(connection, () => new Map());
    return byQueue.getOrInsertComputed(queue, () => new Watcher(connection, queue));
  }

  private constructor(
    private readonly connection: Connection,
    private readonly queue: string,
  ) {}

  async wait(jobId: string, signal: AbortSignal): Promise<Outcome | undefined> {
    if (signal.aborted) return undefined;
    const waiter = new Deferred<Outcome | undefined>();
    const waiters = this.#waiters.getOrInsertComputed(jobId, () => new Set());
    waiters.add(waiter);
    signal.addEventListener("abort", () => waiter.resolve(undefined));
    if (!this.#isRunning) void this.#run();
    else if (this.#isOpen) void this.#check(jobId);
    try {
      return await waiter.promise;
    } finally {
      waiters.delete(waiter);
      if (!waiters.size) this.#waiters.delete(jobId);
      if (!this.#waiters.size) this.#stream?.cancel("nothing is waiting");
    }
  }

  async #run(): Promise<void> {
    this.#isRunning = true;
    let canWatch = true;
    while (this.#waiters.size && !this.connection.closed) {
      if (canWatch)
        canWatch = (await this.#watch().catch((error) => error)).code !== status.PERMISSION_DENIED;
      // These reads also end the waits if the broker stays unreachable.
      await this.#checkAll();
      if (this.#waiters.size) await sleep(POLL_EVERY_MS);
    }
    for (const jobId of this.#waiters.keys()) this.#reject(jobId, closedError());
    this.#cursor = undefined;
    this.#isRunning = false;
  }

  async #watch(): Promise<AnvilError> {
    this.#stream = this.connection.stream("WatchEvents", ({ events, cursor, gap }) => {
      this.#cursor = cursor;
      for (const event of events) if (this.#waiters.has(event.jobId)) this.#onEvent(event);
      if (gap || !this.#isOpen) void this.#checkAll();
      this.#isOpen = true;
    });
    this.#stream.write({
      queues: [this.queue],
      kinds: FINISHING_KINDS,
      cursor: this.#cursor,
      includePayload: true,
    });
    this.#stream.end();
    const error = await this.#stream.ended;
    this.#isOpen = false;
    return error;
  }

  #onEvent(event: Event): void {
    const { jobId, state, result, resultContentType } = event;
    const failure = event.error?.message ?? describeReason(event.finishReason);
    const outcome =
      event.kind === EventKind.REMOVED || event.resultUnavailable
        ? undefined
        : { state, result, resultContentType, failure };
    // A job that is still stored has the complete error message.
    if (outcome && event.kind === EventKind.COMPLETED) this.#resolve(jobId, outcome);
    else void this.#check(jobId, outcome);
  }

  async #checkAll(): Promise<void> {
    await Promise.all([...this.#waiters.keys()].map((jobId) => this.#check(jobId)));
  }

  async #check(jobId: string, fallback?: Outcome): Promise<void> {
    try {
      const job = await checkJob(this.connection, jobId);
      if (isFinished(job)) this.#resolve(jobId, toOutcome(job));
      else if (fallback) this.#resolve(jobId, fallback);
    } catch (error) {
      if (fallback) return this.#resolve(jobId, fallback);
      // If the job was removed as it finished, its event can still be on the way.
      if (this.#isOpen) await sleep(POLL_EVERY_MS);
      this.#reject(jobId, error);
    }
  }

  #resolve(jobId: string, outcome: Outcome): void {
    for (const waiter of this.#waiters.get(jobId) ?? []) waiter.resolve(outcome);
  }

  #reject(jobId: string, error: unknown): void {
    for (const waiter of this.#waiters.get(jobId) ?? []) waiter.reject(error);
  }
}

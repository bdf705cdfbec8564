import type { Attempt } from "../attempts/attempt";
import { Deferred } from "../common/async";
import { hasReason, isTransient } from "../common/errors";
import type { Init } from "../common/payloads";
import { truncate } from "../common/payloads";
import { nextIteration } from "../common/timers";
import type { JobLogLine } from "../generated/api";
import { chunks } from "../transport/batches";
import type { Connection } from "../transport/connection";

const MAX_PROGRESS_BYTES = 64 << 10;
/** The broker's event log does not store a longer value. */
const MAX_EVENT_PROGRESS_LENGTH = 1024;
/** Limits on the progress values of one job that wait to be sent. */
const MAX_QUEUED_VALUES = 1000;
const MAX_QUEUED_BYTES = 4 << 20;
const MAX_LINE_LENGTH = 4 << 10;
const MAX_LINES_PER_REQUEST = 100;
export const MAX_STORED_LINES = 1000;

const TOO_FAST =
  "reports progress faster than it can be stored, so some values are skipped. Await updateProgress to keep all of them.";
const TOO_LARGE =
  "reports progress values of over 1,024 characters, whose events have the latest value instead. Report smaller values to keep all of them.";
const emittedWarnings = new Set<string>();

function warnOnce(jobId: string, problem: string): void {
  if (emittedWarnings.has(problem)) return;
  emittedWarnings.add(problem);
  process.emitWarning(`Job ${jobId} ${problem}`, "AnvilMQWarning");
}

class Batch {
  readonly progressValues: string[] = [];
  progressBytes = 0;
  readonly lines: Init<JobLogLine>[] = [];
  /** Number of lines that were logged, including those that newer ones have displaced. */
  logged = 0;
  /** Resolves to the job's number of lines. */
  readonly stored = new Deferred<number>();
}

/**
 * Stores one job's progress and log lines. Calls that arrive while a request is in flight share the
 * next one.
 */
export class Reporter {
  /** Resolves once every report has been stored or has failed. It is unset while there is none. */
  pending: Promise<void> | undefined;
  #next: Batch | undefined;

  constructor(
    private readonly connection: Connection,
    private readonly jobId: string,
    private readonly attempt: Attempt | undefined,
    private readonly keepLines: number | undefined,
  ) {}

  /**
   * @param keepsEarlier Also store the values that are still waiting to be sent, so that each has
   *   its own event.
   */
  async progress(json: string, keepsEarlier = false): Promise<void> {
    const bytes = Buffer.byteLength(json);
    if (bytes > MAX_PROGRESS_BYTES)
      throw new RangeError("progress: must be at most 64 KiB of JSON");
    const batch = this.#batch();
    const isFull =
      batch.progressValues.length >= MAX_QUEUED_VALUES || batch.progressBytes >= MAX_QUEUED_BYTES;
    if (keepsEarlier && isFull) warnOnce(this.jobId, TOO_FAST);
    const previous = batch.progressValues.at(-1) ?? "";
    if (keepsEarlier && previous.length > MAX_EVENT_PROGRESS_LENGTH)
      warnOnce(this.jobId, TOO_LARGE);
    if (!keepsEarlier || isFull) batch.progressValues.pop();
    batch.progressValues.push(json);
    batch.progressBytes += bytes;
    await batch.stored.promise;
  }

  /** Resolves to the number of lines up to and including this one. */
  async log(line: string, level = "info"): Promise<number> {
    const batch = this.#batch();
    batch.lines.push({ atMs: Date.now(), level, line: truncate(String(line), MAX_LINE_LENGTH) });
    if (batch.lines.length > MAX_STORED_LINES) batch.lines.shift();
    const position = ++batch.logged;
    const count = (await batch.stored.promise) - batch.logged + position;
    return Math.min(Math.max(count, position), this.keepLines ?? MAX_STORED_LINES);
  }

  #batch(): Batch {
    this.pending ??= this.#run();
    this.#next ??= new Batch();
    return this.#next;
  }

  async #run(): Promise<void> {
    await nextIteration();
    for (let batch = this.#next; batch; batch = this.#next) {
      this.#next = undefined;
      try {
        batch.stored.resolve(await this.#send(batch));
      } catch (error) {
        if (!this.attempt) {
          batch.stored.reject(error);
          continue;
        }
        // Processors often do not await reports, so a rejection would end the process. The worker
        // reports a lost lease.
        if (
          !this.attempt.interruption &&
          !hasReason(error, "LEASE_LOST", "JOB_NOT_FOUND", "CLOSED")
        ) {
          process.emitWarning(
            `Progress or log lines of job ${this.jobId} were not stored: ${error}`,
            "AnvilMQWarning",
          );
        }
        batch.stored.resolve(0);
      }
    }
    this.pending = undefined;
  }

  async #send({ progressValues, lines }: Batch): Promise<number> {
    const { connection, jobId, attempt, keepLines } = this;
    // An interrupted attempt keeps using its token, so that it cannot overwrite the progress of its
    // successor.
    const hasLease = attempt && (!attempt.settlement || attempt.interruption);
    const target = hasLease
      ? { jobId, leaseToken: attempt.leaseToken }
      : { jobId, withoutLease: true };
    // If the stream cannot store a report, the unary call either stores it or says why.
    const stream = hasLease ? attempt : undefined;
    let count = 0;
    for (const chunk of chunks(lines, MAX_LINES_PER_REQUEST)) {
      const logs = { ...target, lines: chunk, keepLines };
      count =
        (await stream?.report({ logs })) ??
        (await this.#persist(() => connection.call("AppendJobLogs", logs))).lineCount;
    }
    const reports = progressValues.map((progressJson) => ({ ...target, progressJson }));
    // The stream keeps their order. Resending every value after a failed one keeps the latest value
    // last.
    const responses = await Promise.all(reports.map((progress) => stream?.report({ progress })));
    const firstFailure = responses.indexOf(undefined);
    for (const progress of firstFailure < 0 ? [] : reports.slice(firstFailure)) {
      await this.#persist(() => connection.call("ReportProgress", progress));
    }
    return count;
  }

  /** Keeps trying during an outage for as long as the attempt has its lease. */
  async #persist<T>(send: () => Promise<T>): Promise<T> {
    for (;;) {
      try {
        return await send();
      } catch (error) {
        if (
          !isTransient(error) ||
          !this.attempt?.isHeld ||
          this.attempt.hasExpired(performance.now())
        )
          throw error;
      }
    }
  }
}

import { randomUUID } from "node:crypto";
import { status } from "@grpc/grpc-js";
import { Operations } from "../common/async";
import { AnvilError, closedError, isTransient } from "../common/errors";
import { clearTimeout, setTimeout } from "../common/timers";
import {
  type AddJobStreamResponse,
  Atomicity,
  type EarlierJob,
  type Job,
  JobView,
  MatchedBy,
} from "../generated/api";
import { MAX_BATCH_ITEMS, takeBatch, totalSize } from "../transport/batches";
import type { Request } from "../transport/codec";
import type { Connection, Stream } from "../transport/connection";
import { SilenceWatch } from "../transport/silence";
import { Batcher, type Entry } from "./batcher";
import { estimateSize, type Spec } from "./job-options";

const MAX_BULK_BYTES = 8 << 20;

/**
 * Numbers a series of batches. The broker replays its response to a repeated number, which makes
 * resending safe.
 */
class Sequence {
  readonly #producerId = randomUUID();
  #seq = 0;

  next(jobs: Spec[], atomic: Atomicity) {
    return { jobs, atomic, producerId: this.#producerId, seq: ++this.#seq };
  }
}

/**
 * Adds jobs and returns their IDs. Single jobs share a stream, and bulk adds run in parallel with
 * it.
 */
export class JobProducer {
  readonly #batcher: Batcher<Spec, string>;
  readonly #sequence = new Sequence();
  readonly #idleBulkSequences: Sequence[] = [];
  readonly #bulks = new Operations();
  readonly #silence: SilenceWatch;
  #bytesInFlight = 0;
  #stream: Stream<"AddJobStream"> | undefined;
  #onOutcome: ((outcome: AddJobStreamResponse | AnvilError) => void) | undefined;
  #closed = false;

  constructor(private readonly connection: Connection) {
    this.#batcher = new Batcher(MAX_BATCH_ITEMS, connection, this.#sendBatch.bind(this));
    this.#silence = new SilenceWatch(connection, {
      uploadBytes: () => this.#bytesInFlight,
      onSilence: (error) => this.#stream?.fail(error),
    });
  }

  add(spec: Spec): Promise<string> {
    if (this.#closed) throw closedError();
    return this.#batcher.submit(spec, estimateSize(spec));
  }

  addBulk(specs: Spec[]): Promise<string[]> {
    if (this.#closed) throw closedError();
    return this.#bulks.track(this.#sendBulk(specs));
  }

  async close(): Promise<void> {
    this.#closed = true;
    await Promise.all([this.#batcher.flush(), this.#bulks.wait()]);
  }

  async #sendBulk(specs: Spec[]): Promise<string[]> {
    const sequence = this.#idleBulkSequences.pop() ?? new Sequence();
    const unsent = specs.map((spec) => ({ spec, size: estimateSize(spec) }));
    const ids: string[] = [];
    try {
      const newFields = specs.flatMap((spec) => this.connection.unconfirmed("JobSpec", spec));
      if (newFields.length) {
        // Refuse the whole call before its first request stores anything.
        const check = (until: number) => this.connection.checkVersion(newFields, until);
        await this.connection.retry(this.connection.deadline(), check, "read");
      }
      while (unsent.length) {
        const jobs = takeBatch(unsent, MAX_BATCH_ITEMS, MAX_BULK_BYTES).map(({ spec }) => spec);
        const response = await this.connection.call(
          "AddJobBulk",
          sequence.next(jobs, Atomicity.ALL_OR_NOTHING),
        );
        await this.#adoptIds(jobs, response.jobIds, response.earlier);
        ids.push(...response.jobIds);
      }
      return ids;
    } catch (error) {
      if (error instanceof AnvilError) {
        error.addedJobIds = ids;
        if (ids.length)
          error.message += ` (in the batch after the first ${ids.length} jobs, which were added)`;
      }
      throw error;
    } finally {
      this.#idleBulkSequences.push(sequence);
    }
  }

  async #sendBatch(batch: Entry<Spec, string>[], deadline: number): Promise<void> {
    const specs = batch.map(({ item }) => item);
    for (const entry of batch) {
      const newFields = this.connection.unconfirmed("JobSpec", entry.item);
      if (!newFields.length) continue;
      try {
        await this.connection.retry(
          deadline,
          (until) => this.connection.checkVersion(newFields, until),
          "read",
        );
      } catch (error) {
        // The batch holds the jobs of many callers, so send the others.
        entry.reject(error as Error);
        const others = batch.filter((other) => other !== entry);
        return others.length ? this.#sendBatch(others, deadline) : undefined;
      }
    }
    const request = this.#sequence.next(specs, Atomicity.PER_ITEM);
    const { jobIds, earlier, errors, refused } = await this.connection.retry(
      deadline,
      async (until) => {
        await this.#checkVersion(until);
        return this.#exchange(request, totalSize(batch), until);
      },
    );
    if (refused) {
      if (batch.length === 1 || !("index" in refused.metadata)) throw new AnvilError(refused);
      // One job caused the rejection and nothing was stored, so send the others again.
      batch[refused.index]?.reject(new AnvilError(refused));
      return this.#sendBatch(batch.toSpliced(refused.index, 1), deadline);
    }
    for (const error of errors) batch[error.index]?.reject(new AnvilError(error));
    if (earlier.length) await this.#adoptIds(specs, jobIds, earlier);
    jobIds.forEach((id, index) => {
      if (id) batch[index]?.resolve(id);
    });
  }

  /** A timeout has the same code as one of the stream. */
  async #checkVersion(deadline: number): Promise<void> {
    await this.connection.checkVersion([], deadline).catch((error) => {
      if (error.code !== status.DEADLINE_EXCEEDED) throw error;
      const message = `${this.connection.settings.address}: timed out waiting for the broker`;
      throw new AnvilError({ message });
    });
  }

  /**
   * Replaces the custom ID of each job that was not added because it matched a job with another ID.
   */
  async #adoptIds(specs: Spec[], jobIds: string[], earlier: EarlierJob[]): Promise<void> {
    const originals = new Map<string | undefined, Job | null | undefined>();
    for (const { index, existing, matchedBy } of earlier) {
      const [spec, jobId] = [specs[index] as Spec, jobIds[index]];
      if (!(spec.customId || spec.adoptsId) || !existing || matchedBy === MatchedBy.CUSTOM_ID)
        continue;
      if (!originals.has(jobId)) {
        // The add has succeeded. If this lookup fails, the broker's ID identifies the job just as
        // well.
        const response = await this.connection
          .send("GetJob", { jobId, view: JobView.BASIC })
          .catch(() => undefined);
        originals.set(jobId, response?.job);
      }
      spec.customId = originals.get(jobId)?.customId;
    }
  }

  async #exchange(
    request: Request<"AddJobStream">,
    bytes: number,
    deadline: number,
  ): Promise<AddJobStreamResponse> {
    const previousStream = this.#stream;
    const stream = previousStream ?? this.#openStream();
    const onTimeout = () =>
      stream.cancel("timed out waiting for the broker to acknowledge the job");
    const timer = setTimeout(onTimeout, Math.max(1, deadline - Date.now()));
    const outcome = await new Promise<AddJobStreamResponse | AnvilError>((resolve) => {
      this.#onOutcome = resolve;
      this.#bytesInFlight = bytes;
      this.#silence.expectResponse();
      stream.write(request);
    });
    this.#silence.stopWaiting();
    clearTimeout(timer);
    const error =
      outcome instanceof AnvilError ? outcome : outcome.refused && new AnvilError(outcome.refused);
    if (error?.reason === "TOKEN_INVALID" && stream === previousStream) {
      // The token file may have changed since this stream was opened.
      stream.cancel("the token was rejected");
      await stream.ended;
      return this.#exchange(request, bytes, deadline);
    }
    if (outcome instanceof AnvilError || isTransient(error)) throw error;
    return outcome;
  }

  #openStream(): Stream<"AddJobStream"> {
    this.#stream = this.connection.stream("AddJobStream", (response) =>
      this.#onOutcome?.(response),
    );
    void this.#stream.ended.then((error) => {
      this.#stream = undefined;
      this.#onOutcome?.(error);
    });
    return this.#stream;
  }
}

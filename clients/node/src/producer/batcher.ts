import { rethrowInCaller } from "../common/errors";
import { nextIteration } from "../common/timers";
import { type Sized, takeBatch } from "../transport/batches";

export interface Entry<Item, Result> extends Sized {
  item: Item;
  queuedAt: number;
  resolve(result: Result): void;
  reject(error: unknown): void;
}

/**
 * Combines concurrent calls into batches.
 *
 * One batch is in flight at a time, which preserves the order of the calls. Calls that arrive in
 * the meantime form the next batch, so no timer is needed. `send` must either settle every entry or
 * throw.
 */
export class Batcher<Item, Result> {
  readonly #waiting: Entry<Item, Result>[] = [];
  #running: Promise<void> | undefined;

  constructor(
    private readonly maxItems: number,
    private readonly timeoutMs: number,
    private readonly send: (batch: Entry<Item, Result>[], deadline: number) => Promise<void>,
  ) {}

  submit(item: Item, size: number): Promise<Result> {
    return new Promise<Result>((resolve, reject) => {
      this.#waiting.push({ item, size, queuedAt: Date.now(), resolve, reject });
      this.#running ??= this.#run();
    }).catch(rethrowInCaller);
  }

  async flush(): Promise<void> {
    await this.#running;
  }

  async #run(): Promise<void> {
    let lastSuccessAt = 0;
    while (this.#waiting.length) {
      await nextIteration();
      const batch = takeBatch(this.#waiting, this.maxItems);
      try {
        // Time spent behind successful batches does not count toward the timeout.
        await this.send(
          batch,
          Math.max(lastSuccessAt, batch.at(-1)?.queuedAt ?? 0) + this.timeoutMs,
        );
        lastSuccessAt = Date.now();
      } catch (error) {
        for (const entry of batch) entry.reject(error);
      }
    }
    this.#running = undefined;
  }
}

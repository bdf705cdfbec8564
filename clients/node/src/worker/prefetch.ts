const MAX_PREFETCH = 512;
const MAX_PREFETCH_PER_SLOT = 32;
/** A prefetched job is released after waiting this long, because another worker may be idle. */
export const MAX_WAIT_MS = 1000;
const COOLDOWN_RUNS = 100;
const SAMPLE_WEIGHT = 1 / 16;

/** Estimates how many extra jobs keep every slot busy for one round trip to the broker. */
export class Prefetch {
  #meanRunMs = 0;
  #roundTripMs = 0;
  #cooldownRuns = 0;

  constructor(
    public concurrency: number,
    private readonly limit = Math.min(MAX_PREFETCH, MAX_PREFETCH_PER_SLOT * concurrency),
  ) {}

  get count(): number {
    if (this.#cooldownRuns || !this.#meanRunMs) return 0;
    return Math.min(this.limit, Math.floor((this.concurrency * this.#roundTripMs) / this.#meanRunMs));
  }

  recordRun(elapsedMs: number): void {
    this.#meanRunMs = movingAverage(this.#meanRunMs, elapsedMs);
    if (elapsedMs > MAX_WAIT_MS) this.suspend();
    else if (this.#cooldownRuns) this.#cooldownRuns--;
  }

  recordRoundTrip(elapsedMs: number): void {
    this.#roundTripMs = movingAverage(this.#roundTripMs, elapsedMs);
  }

  /** Stops prefetching until a series of short runs has finished. */
  suspend(): void {
    this.#cooldownRuns = COOLDOWN_RUNS;
  }
}

function movingAverage(mean: number, sample: number): number {
  return mean ? mean + (sample - mean) * SAMPLE_WEIGHT : sample;
}

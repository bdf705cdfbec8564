const MAX_PREFETCH = 512;
const MAX_PREFETCH_PER_SLOT = 32;
/** A prefetched job is released after waiting this long, because another worker may be idle. */
export const MAX_WAIT_MS = 1000;
/**
 * With the `prefetch` option, jobs that are this short are buffered even if they outlast a round
 * trip.
 */
const SHORT_RUN_MS = 100;
const COOLDOWN_RUNS = 100;
const SAMPLE_WEIGHT = 1 / 16;

/** Estimates how many extra jobs keep every slot busy for one round trip to the broker. */
export class Prefetch {
  readonly #limit: number;
  #meanRunMs = 0;
  #roundTripMs = 0;
  #cooldownRuns = 0;

  constructor(
    public concurrency: number,
    private readonly requested?: number,
  ) {
    this.#limit = requested ?? Math.min(MAX_PREFETCH, MAX_PREFETCH_PER_SLOT * concurrency);
  }

  get count(): number {
    if (this.#cooldownRuns || !this.#meanRunMs) return 0;
    const round = this.requested && this.#meanRunMs < SHORT_RUN_MS ? Math.ceil : Math.floor;
    return Math.min(this.#limit, round((this.concurrency * this.#roundTripMs) / this.#meanRunMs));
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

// A proxy may reset a stream that exceeds a size, which is 1 MB for nginx. Resending all outcomes
// at once would then break each new stream before the broker had acknowledged anything.

/** The size of a paced batch. A larger outcome is sent by itself. */
export const PACED_BATCH_BYTES = 256 << 10;
/** A stream that breaks with less in flight causes no pacing, which would slow down small jobs. */
const PACED_ABOVE_BYTES = 64 << 10;
/** Pacing ends once a stream has carried this much. */
const TRUSTED_AFTER_BYTES = 4 << 20;
const JAMMED_AFTER_STREAMS = 3;

/** Paces a worker's outcomes after a stream has broken with some of them in flight. */
export class Pacing {
  /** Whether each batch must be small, and must wait until the previous one is acknowledged. */
  isActive = false;
  /** Whether batches must wait for a pong, so that a jammed worker can renew its leases. */
  isPaused = false;
  #storedBytes = 0;
  #hasStored = false;
  #fruitlessStreams = 0;

  /** Whether several streams in a row have broken without storing what they were sent. */
  get isJammed(): boolean {
    return this.#fruitlessStreams >= JAMMED_AFTER_STREAMS;
  }

  /** Records that the broker has acknowledged a batch. */
  onStored(bytes: number): void {
    this.#hasStored = true;
    this.#fruitlessStreams = 0;
    this.#storedBytes += bytes;
    if (this.#storedBytes >= TRUSTED_AFTER_BYTES) this.isActive = false;
  }

  onClose(bytesInFlight: number): void {
    if (bytesInFlight && !this.#hasStored) this.#fruitlessStreams++;
    if (bytesInFlight > PACED_ABOVE_BYTES || this.isJammed) this.isActive = true;
    this.isPaused = this.isJammed;
    this.#storedBytes = 0;
    this.#hasStored = false;
  }
}

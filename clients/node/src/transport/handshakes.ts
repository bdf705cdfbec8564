// grpc-js waits forever for an HTTP/2 handshake, which a proxy that has lost its backend may never
// complete. The channel makes no other attempt in the meantime, so a spare client has to make one.
// The spare takes over only once it has connected, because the first attempt may only be slow.
import { type Client, connectivityState } from "@grpc/grpc-js";
import { clearInterval, setInterval } from "../common/timers";

const CHECK_EVERY_MS = 250;
/** The limit doubles with each spare, so that its own handshake can be slow too. */
const FIRST_LIMIT_MS = 5000;
const MAX_LIMIT_MS = 20_000;

/** The connection whose client is watched. */
interface Watched {
  state(): connectivityState;
  /** Returns a client with a socket of its own, or undefined if none can be created now. */
  createSpare(): Client | undefined;
  replaceClient(spare: Client): void;
}

/** Replaces a client that has been trying to connect for too long, if another one connects first. */
export class HandshakeWatch {
  #limitMs = FIRST_LIMIT_MS;
  /** Counting checks leaves out the time for which the event loop is blocked. */
  #waitedMs = 0;
  #timer: NodeJS.Timeout | undefined;
  #spare: Client | undefined;

  constructor(private readonly watched: Watched) {}

  /** Records that a call is starting, which makes the channel connect if necessary. */
  onCall(): void {
    if (this.#timer || this.watched.state() === connectivityState.READY) return;
    this.#limitMs = FIRST_LIMIT_MS;
    this.#waitedMs = 0;
    this.#timer = setInterval(() => this.#check(), CHECK_EVERY_MS).unref();
  }

  stop(): void {
    clearInterval(this.#timer);
    this.#timer = undefined;
    this.#spare?.close();
    this.#spare = undefined;
  }

  #check(): void {
    const state = this.watched.state();
    // After one failure, a channel reports that failure throughout its later attempts.
    const isConnecting =
      state === connectivityState.CONNECTING || state === connectivityState.TRANSIENT_FAILURE;
    const spare = this.#spare;
    this.#waitedMs += CHECK_EVERY_MS;
    if (!isConnecting) {
      this.stop();
    } else if (spare && connect(spare) === connectivityState.READY) {
      this.#spare = undefined;
      this.stop();
      this.watched.replaceClient(spare);
    } else if (this.#waitedMs >= this.#limitMs) {
      this.#renewSpare();
    }
  }

  #renewSpare(): void {
    this.#waitedMs = 0;
    this.#limitMs = Math.min(2 * this.#limitMs, MAX_LIMIT_MS);
    this.#spare?.close();
    this.#spare = this.watched.createSpare();
    if (this.#spare) connect(this.#spare);
  }
}

/** Makes an idle client connect, and returns its state. */
function connect(client: Client): connectivityState {
  return client.getChannel().getConnectivityState(true);
}

import { setMaxListeners } from "node:events";
import { isIP } from "node:net";
import { Client, connectivityState, Metadata, type StatusObject, status } from "@grpc/grpc-js";
import { AsyncContext, Semaphore } from "../common/async";
import {
  AnvilError,
  closedError,
  isTokenRefused,
  isTransient,
  rethrowInCaller,
} from "../common/errors";
import { clearInterval, setInterval, sleep } from "../common/timers";
import { describeMethod, type Method, messageType, type Request, type Response } from "./codec";
import { toError } from "./failures";
import { HandshakeWatch } from "./handshakes";
import { type Caller, callAs, currentCaller } from "./restarts";
import {
  certificatesVersion,
  ipAddress,
  isLocal,
  MAX_TIMEOUT_MS,
  readCredentials,
  readToken,
  type Settings,
  serverNameOptions,
} from "./settings";
import { isCurrent, newFieldsOf, versionError } from "./versions";

const CHANNEL_OPTIONS = {
  "grpc.max_receive_message_length": 20 << 20,
  "grpc.initial_reconnect_backoff_ms": 100,
  "grpc.max_reconnect_backoff_ms": 1000,
  "grpc.dns_min_time_between_resolutions_ms": 1000,
  "grpc.keepalive_time_ms": 10_000,
  "grpc.keepalive_timeout_ms": 5000,
  "grpc.enable_retries": 0,
  "grpc.enable_channelz": 0,
  "grpc.service_config_disable_resolution": 1,
  "grpc-node.flow_control_window": 4 << 20,
};

/** How long `failFast` still retries, which is enough to replace one broken connection. */
const FAIL_FAST_MS = 250;
/**
 * Further calls wait here, because the broker would reject a larger burst and each retry would add
 * to its load.
 */
const MAX_CALLS = 64;
/** The limit for one outage, in case a proxy words each of its errors differently. */
const MAX_REPORTED_CAUSES = 20;

type PagedMethod = {
  [M in Method]: Response<M> extends { nextPageToken: string } ? M : never;
}[Method];

export interface Stream<M extends Method> {
  write(request: Request<M>): void;
  /** Tells the broker that there are no more requests. */
  end(): void;
  cancel(message: string): void;
  /** Ends the stream as if it had failed with this error. */
  fail(error: AnvilError): void;
  /** Resolves to the reason why the stream ended. No responses are delivered after that. */
  ended: Promise<AnvilError>;
}

function isUnavailable(error: unknown): boolean {
  return error instanceof AnvilError && error.code === status.UNAVAILABLE;
}

/** The broker recognizes a repeat of a "write" for a limited time, and never one of "once". */
type RequestKind = "read" | "write" | "once";

function kindOf(method: Method): RequestKind {
  return /^(Get|BatchGet|List|Wait|Read|Preview|Plan)/.test(method) ? "read" : "write";
}

/** Returns whether another try could succeed, and cannot make the request take effect twice. */
function canResend(kind: RequestKind, error: unknown, elapsedMs: number, caller: Caller): boolean {
  // A broker that stops gracefully responds to the requests that it has applied.
  if (kind === "once") return isUnavailable(error) && caller.waitsForRestart();
  // The broker's downtime does not count, but an unplanned outage may be a network partition.
  const isRecognized = kind === "read" || elapsedMs < MAX_TIMEOUT_MS || caller.waitsForRestart();
  return isTransient(error) && isRecognized;
}

function warnOfLaterCause(error: Error): void {
  const summary = isTokenRefused(error)
    ? "The broker refuses to reconnect"
    : "Still reconnecting to the broker";
  process.emitWarning(`${summary}: ${error.message}`, "AnvilMQWarning");
}

/**
 * A gRPC channel with authentication, error conversion and retries. Deadlines are Unix times in
 * milliseconds.
 */
export class Connection {
  /**
   * Clients share a socket, so their callbacks would otherwise run in the context of whichever call
   * opened it.
   */
  context = new AsyncContext();
  readonly #calls = new Semaphore(MAX_CALLS);
  #lastResponseAt = 0;
  #hasReachedBroker = false;
  #client: Client;
  readonly #handshakes = new HandshakeWatch({
    state: () => this.#state(),
    createSpare: () => this.#createSpareClient(),
    replaceClient: (spare) => this.#replaceClient(spare),
  });
  #certificatesVersion: string;
  readonly #closing = new AbortController();
  #brokerVersion: string | undefined;
  #hasCurrentBroker = false;
  #probeRequest: Promise<unknown> | undefined;

  constructor(readonly settings: Settings) {
    // Keep the token out of the output of console.log.
    Object.defineProperty(this, "settings", { enumerable: false });
    this.#certificatesVersion = certificatesVersion(settings);
    this.#client = this.#createClient();
    setMaxListeners(0, this.#closing.signal);
  }

  get closed(): boolean {
    return this.#closing.signal.aborted;
  }

  /** Whether there is a connection to the broker, or to its proxy. */
  get isConnected(): boolean {
    return this.#state() === connectivityState.READY;
  }

  deadline(): number {
    return Date.now() + this.settings.timeout;
  }

  /** Returns the running job that is making a call, if that call can wait for the broker. */
  caller(): Caller | undefined {
    const caller = currentCaller();
    if (!caller || !this.settings.hasOwnTimeout) return caller;
    if (caller.connection !== this) return undefined;
    return caller.despiteTimeout?.() ?? caller;
  }

  /**
   * Calls `send`. If that fails while the calling job waits for the broker, keeps calling `resend`,
   * which must send the same request. Every call passes through here.
   */
  outlastOutage<T>(send: () => Promise<T>, resend = send, kind: RequestKind = "read"): Promise<T> {
    const caller = this.caller();
    if (!caller) return send();
    if (kind !== "write" || !caller.isCutOff()) return this.#resendFor(caller, send, resend, kind);
    // A read waits in the write's place, because a write can be resent only for a limited time.
    return this.#probe().then(() => this.#resendFor(caller, resend, resend, kind));
  }

  #resendFor<T>(
    caller: Caller,
    send: () => Promise<T>,
    resend: () => Promise<T>,
    kind: RequestKind,
  ): Promise<T> {
    const startedAt = Date.now();
    const waits = (error: unknown) =>
      canResend(kind, error, Date.now() - startedAt, caller) && caller.waitsForBroker(error);
    // The tries share slots and requests with other calls, which must keep their timeouts.
    return callAs(undefined, async () => {
      caller.countCall(1);
      try {
        for (let next = send; ; next = resend) {
          try {
            return await next();
          } catch (error) {
            if (!waits(error)) throw error;
            await this.#backOff(startedAt, error);
            if (!waits(error)) throw error;
          }
        }
      } finally {
        caller.countCall(-1);
      }
    });
  }

  /** Returns a message's new fields, unless the broker is known to accept them. */
  unconfirmed(typeName: string, message: object): string[] {
    return this.#hasCurrentBroker ? [] : newFieldsOf(messageType(typeName), message);
  }

  /** Rejects if the broker is too old. It asks again first, in case of an upgrade. */
  async checkVersion(newFields: string[], deadline: number): Promise<void> {
    if (this.#brokerVersion !== undefined && !versionError(this.#brokerVersion, newFields)) return;
    // While grpc-js connects, only a global timer keeps the process alive, and tests may fake it.
    const keepAlive = setInterval(() => {}, 60_000);
    const { version } = await this.#sendUnchecked("GetServerInfo", {}, deadline).finally(() =>
      clearInterval(keepAlive),
    );
    this.#brokerVersion = version;
    this.#hasCurrentBroker = isCurrent(version);
    const error = versionError(version, newFields);
    if (error) throw error;
  }

  /** Sends a request that is safe to repeat, and retries transient failures. */
  call<M extends Method>(method: M, request: Request<M>, deadline?: number): Promise<Response<M>> {
    const send = (until: number) => this.send(method, request, until);
    if (deadline !== undefined) return this.retry(deadline, send, kindOf(method));
    return this.outlastOutage(
      () => this.#inTurn((until) => this.#retryUntil(until, send)),
      () => this.#inTurn(send),
      kindOf(method),
    );
  }

  /**
   * Sends a request that is not safe to repeat. A harmless request goes first, to wait for the end
   * of any outage.
   */
  async callOnce<M extends Method>(method: M, request: Request<M>): Promise<Response<M>> {
    await this.#probe();
    const send = () => this.#inTurn((deadline) => this.send(method, request, deadline));
    return this.outlastOutage(send, send, "once");
  }

  /** Sends a request at once, without retrying it. */
  async send<M extends Method>(
    method: M,
    request: Request<M>,
    deadline = this.deadline(),
  ): Promise<Response<M>> {
    if (!this.#hasCurrentBroker) {
      await this.checkVersion(this.unconfirmed(`${method}Request`, request), deadline);
    }
    return await this.#sendUnchecked(method, request, deadline);
  }

  #sendUnchecked<M extends Method>(
    method: M,
    request: Request<M>,
    deadline: number,
  ): Promise<Response<M>> {
    return new Promise<Response<M>>((resolve, reject) => {
      this.#handshakes.onCall();
      this.#client.makeUnaryRequest(
        ...describeMethod(method),
        request,
        this.#metadata(),
        { deadline },
        (error, response) => {
          const failure = error && this.#toError(error);
          if (!isTransient(failure)) this.#lastResponseAt = Date.now();
          this.#hasReachedBroker ||= !failure;
          if (failure) reject(failure);
          else resolve(response as Response<M>);
        },
      );
    }).catch(rethrowInCaller);
  }

  async *pages<M extends PagedMethod>(method: M, request: Request<M>): AsyncGenerator<Response<M>> {
    let pageToken = "";
    do {
      const page = await this.call(method, { ...request, pageToken });
      yield page;
      pageToken = page.nextPageToken;
    } while (pageToken);
  }

  /** Requests every page and concatenates the values that `select` returns. */
  async collect<M extends PagedMethod, T>(
    method: M,
    request: Request<M>,
    select: (page: Response<M>) => T[],
  ): Promise<T[]> {
    const selections = await Array.fromAsync(this.pages(method, request), select);
    return selections.flat();
  }

  /** Requests every page and adds up the numbers that `count` returns. */
  async sum<M extends PagedMethod>(
    method: M,
    request: Request<M>,
    count: (page: Response<M>) => number,
  ): Promise<number> {
    const counts = await Array.fromAsync(this.pages(method, request), count);
    return counts.reduce((total, part) => total + part, 0);
  }

  stream<M extends Method>(method: M, onResponse: (response: Response<M>) => void): Stream<M> {
    const onData = (response: Response<M>) => {
      this.#hasReachedBroker = true;
      this.context.run(() => onResponse(response));
    };
    this.#handshakes.onCall();
    const call = this.#client.makeBidiStreamRequest(...describeMethod(method), this.#metadata());
    const { signal } = this.#closing;
    let finish: (error: AnvilError) => void;
    const onClose = () => finish(closedError());
    const ended = new Promise<AnvilError>((resolve) => {
      finish = (error) => {
        resolve(error);
        signal.removeEventListener("abort", onClose);
        call.off("data", onData).cancel();
      };
    });
    const cancel = (message: string) =>
      finish(new AnvilError({ message: `${this.settings.address}: ${message}` }));
    signal.addEventListener("abort", onClose);
    call.on("data", onData);
    call.on("error", (error: Error & StatusObject) => finish(this.#toError(error)));
    call.on("end", () => cancel("the broker closed the stream"));
    const fail = (error: AnvilError) => finish(error);
    return { write: (request) => call.write(request), end: () => call.end(), cancel, fail, ended };
  }

  /** Retries transient failures until the deadline. `send` receives the deadline of each try. */
  retry<T>(
    deadline: number,
    send: (deadline: number) => Promise<T>,
    kind: RequestKind = "write",
  ): Promise<T> {
    return this.outlastOutage(
      () => this.#retryUntil(deadline, send),
      () => send(this.deadline()),
      kind,
    );
  }

  async #retryUntil<T>(deadline: number, send: (deadline: number) => Promise<T>): Promise<T> {
    const startedAt = Date.now();
    for (;;) {
      try {
        return await send(deadline);
      } catch (error) {
        if (!isTransient(error)) throw error;
        const failsFast = this.settings.failFast && isUnavailable(error);
        const giveUpAt = failsFast ? Math.min(deadline, startedAt + FAIL_FAST_MS) : deadline;
        await this.#backOff(startedAt, error, giveUpAt);
        if (Date.now() >= giveUpAt) throw error;
      }
    }
  }

  /**
   * Calls `run` again whenever its stream ends, until the connection is closed. `onOutage` is
   * called once per outage, and each later cause of that outage is printed as a warning.
   *
   * Rejects if reconnecting cannot help. Credentials that worked before are retried, because they
   * may be in rotation.
   */
  async keepStreaming(
    run: (onOpen: () => void) => Promise<AnvilError>,
    onOutage: (error: Error) => void,
  ): Promise<void> {
    let hasOpened = false;
    const reportedCauses = new Set<string>();
    let outageStartedAt = 0;
    while (!this.closed) {
      const error = await run(() => {
        hasOpened = true;
        outageStartedAt = 0;
        reportedCauses.clear();
      }).catch((thrown: Error) => thrown);
      if (this.closed) return;
      const isInvalid = error instanceof AnvilError && error.code === status.INVALID_ARGUMENT;
      if (hasOpened ? isInvalid : !isTransient(error)) throw error;
      // Times, ports and addresses vary between occurrences of one cause.
      const cause = error.message.replace(/\d+/g, "");
      if (!reportedCauses.has(cause) && reportedCauses.size < MAX_REPORTED_CAUSES) {
        reportedCauses.add(cause);
        if (outageStartedAt) warnOfLaterCause(error);
        else onOutage(error);
      }
      outageStartedAt ||= Date.now();
      await this.#backOff(outageStartedAt, error);
    }
  }

  close(): void {
    this.#closing.abort();
    this.#handshakes.stop();
    this.#client.close();
  }

  #probe(): Promise<unknown> {
    return this.outlastOutage(
      () => this.#shareProbe(),
      () => this.#inTurn((deadline) => this.send("GetServerInfo", {}, deadline)),
    );
  }

  #shareProbe(): Promise<unknown> {
    this.#probeRequest ??= this.call("GetServerInfo", {}).finally(
      () => (this.#probeRequest = undefined),
    );
    return this.#probeRequest.catch(rethrowInCaller);
  }

  /**
   * Waits for a free slot. Time spent behind calls that received a response does not count toward
   * the timeout.
   */
  #inTurn<T>(send: (deadline: number) => Promise<T>): Promise<T> {
    if (this.settings.failFast) return send(this.deadline());
    const queuedAt = Date.now();
    return this.#calls.run(() =>
      send(Math.max(queuedAt, this.#lastResponseAt) + this.settings.timeout),
    );
  }

  /**
   * The delay grows with the length of the outage, so clients recover quickly from a short restart.
   */
  async #backOff(outageStartedAt: number, error: unknown, deadline = Infinity): Promise<void> {
    this.#reloadCertificates();
    const windowMs = Math.min(2000, Math.max(200, (Date.now() - outageStartedAt) / 2));
    const delayMs =
      Math.random() * windowMs + (error instanceof AnvilError ? error.retryAfterMs : 0);
    // Timers can fire slightly early. A retry just before the deadline would replace the real error
    // with a timeout.
    const remainingMs = Math.max(0, deadline - Date.now()) + 5;
    await sleep(Math.min(delayMs, remainingMs), undefined, { signal: this.#closing.signal }).catch(
      () => {},
    );
  }

  #state(): connectivityState {
    return this.#client.getChannel().getConnectivityState(false);
  }

  #createClient({ sharesSocket } = { sharesSocket: true }): Client {
    const options = {
      ...CHANNEL_OPTIONS,
      ...serverNameOptions(this.settings),
      "grpc.use_local_subchannel_pool": sharesSocket ? 0 : 1,
      "grpc.enable_http_proxy": isLocal(this.settings) ? 0 : 1,
    };
    const { address } = this.settings;
    // For an IP address, the DNS resolver waits for a global timer, which an application's tests
    // may have replaced.
    const version = isIP(ipAddress(this.settings) ?? "");
    return new Client(
      `${version ? `ipv${version}` : "dns"}:${address}`,
      readCredentials(this.settings),
      options,
    );
  }

  #createSpareClient(): Client | undefined {
    try {
      // A client that shares sockets would be given the stuck one again.
      return this.#createClient({ sharesSocket: false });
    } catch {
      // The certificate files can be inconsistent during a rotation. A later check tries again.
      return undefined;
    }
  }

  #replaceClient(client: Client): void {
    const previous = this.#client;
    this.#client = client;
    previous.close();
  }

  #reloadCertificates(): void {
    try {
      const version = certificatesVersion(this.settings);
      if (this.closed || version === this.#certificatesVersion) return;
      const client = this.#createClient();
      this.#certificatesVersion = version;
      this.#replaceClient(client);
    } catch {
      // The files can be inconsistent during a rotation. The next retry reads them again.
    }
  }

  #metadata(): Metadata {
    if (this.closed) throw closedError();
    const metadata = new Metadata();
    const token = readToken(this.settings);
    if (token) metadata.set("authorization", `Bearer ${token}`);
    return metadata;
  }

  #toError(failure: Error & Partial<StatusObject>): AnvilError {
    return toError(failure, this.settings.address, this.#hasReachedBroker);
  }
}

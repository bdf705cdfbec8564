import { EventEmitter } from "node:events";
import { Deferred, notify, notifyDisconnected } from "../common/async";
import { type AnvilError, closedError, describeReason, ignoreNotFound } from "../common/errors";
import * as internal from "../common/internal";
import { decodeLeniently, type Untyped } from "../common/payloads";
import { rejectEvents } from "../common/validation";
import { type Event, EventKind, FinishReason, JobState, MatchedBy } from "../generated/api";
import { Connection } from "../transport/connection";
import { type BaseOptions, readSettings } from "../transport/settings";

const KIND_EVENTS: Partial<Record<EventKind, string>> = {
  [EventKind.ADDED]: "added",
  [EventKind.DUPLICATE]: "duplicated",
  [EventKind.STARTED]: "active",
  [EventKind.PROGRESS]: "progress",
  [EventKind.COMPLETED]: "completed",
  [EventKind.RETRYING]: "retrying",
  [EventKind.FAILED]: "failed",
  [EventKind.CANCELLED]: "cancelled",
  [EventKind.STALLED]: "stalled",
  [EventKind.REMOVED]: "removed",
  [EventKind.QUEUE_PAUSED]: "paused",
  [EventKind.QUEUE_RESUMED]: "resumed",
};
const STATE_EVENTS: Partial<Record<JobState, string>> = {
  [JobState.WAITING]: "waiting",
  [JobState.DELAYED]: "delayed",
  [JobState.WAITING_CHILDREN]: "waiting-children",
};
const NOT_TRANSITIONS = [EventKind.DUPLICATE, EventKind.REMOVED, EventKind.SCHEDULER_TICKED];

/** The event stream that the client's `QueueEvents` shares with the one in the BullMQ layer. */
export abstract class QueueEventsBase<
  Events extends Record<keyof Events, Untyped[]>,
> extends EventEmitter<Events> {
  protected readonly [internal.connection]: Connection;
  readonly #queue: string;
  readonly #ready = new Deferred();
  #running: Promise<void> | undefined;
  #cursor: string | undefined;
  #drainCheck: Promise<void> | undefined;
  /** The last event after which the queue may be empty, until that has been checked. */
  #finishCursor: string | undefined;

  constructor(queue: string, connection: BaseOptions["connection"], cursor: string | undefined) {
    super();
    rejectEvents(this as EventEmitter, { cleaned: "Use the result of queue.clean" });
    this.#queue = queue;
    this.#cursor = cursor;
    this[internal.connection] = new Connection(readSettings(connection));
  }

  /**
   * Resolves once the subscription has started, so that every later event is emitted. Before `run`,
   * it only connects.
   */
  async waitUntilReady(): Promise<void> {
    await (this.#running
      ? this.#ready.promise
      : this[internal.connection].call("GetServerInfo", {}));
  }

  /** Starts the subscription if necessary, and resolves when it has been closed. */
  run(): Promise<void> {
    this.#running ??= this[internal.connection]
      .keepStreaming(
        (onOpen) => this.#watch(onOpen),
        (error) => notifyDisconnected(this, error),
      )
      .catch((error) => {
        this.#ready.reject(error);
        this[internal.connection].close();
        throw error;
      });
    return this.#running;
  }

  async close(): Promise<void> {
    this.#ready.reject(closedError());
    this[internal.connection].close();
    await this.#running?.catch(() => {});
  }

  protected abstract [internal.publish](name: string, event: Event): void;

  protected get [internal.isRunning](): boolean {
    return this.#running !== undefined;
  }

  /** Returns the names under which an event is emitted, in order. */
  protected [internal.namesOf]({
    kind,
    matchedBy,
    state,
    previousState,
    finishReason,
  }: Event): string[] {
    const name =
      kind === EventKind.DUPLICATE && matchedBy === MatchedBy.DEDUPLICATION
        ? "deduplicated"
        : KIND_EVENTS[kind];
    const names = name ? [name] : [];
    const entered = STATE_EVENTS[state];
    if (entered && state !== previousState && !NOT_TRANSITIONS.includes(kind)) names.push(entered);
    if (kind === EventKind.FAILED && finishReason === FinishReason.ATTEMPTS_EXHAUSTED)
      names.push("retries-exhausted");
    return names;
  }

  /** Returns the fields that an event has in addition to `jobId`. */
  protected [internal.detailsOf](name: string, event: Event): object {
    switch (name) {
      case "completed":
        if (event.resultUnavailable) return { returnvalue: undefined, resultUnavailable: true };
        return { returnvalue: decodeLeniently(event.result, event.resultContentType) };
      case "failed":
      case "retrying":
        return { failedReason: event.error?.message ?? describeReason(event.finishReason) };
      case "retries-exhausted":
        return { attemptsMade: String(event.attempt) };
      case "progress":
        return { data: JSON.parse(event.progressJson || "null") };
      case "delayed":
        return { delay: event.dueAtMs };
      default:
        return {};
    }
  }

  async #watch(onOpen: () => void): Promise<AnvilError> {
    const stream = this[internal.connection].stream("WatchEvents", ({ events, cursor, gap }) => {
      onOpen();
      this.#ready.resolve();
      this.#cursor = cursor;
      if (gap) notify(this, "gap");
      for (const event of events) {
        for (const name of this[internal.namesOf](event)) this[internal.publish](name, event);
        if (event.kind === EventKind.COMPLETED || event.kind === EventKind.FAILED)
          this.#finishCursor = event.cursor;
      }
      if (this.#finishCursor && (this as EventEmitter).listenerCount("drained"))
        this.#drainCheck ??= this.#checkDrained();
    });
    stream.write({ queues: [this.#queue], cursor: this.#cursor, includePayload: true });
    stream.end();
    return stream.ended;
  }

  /**
   * The broker logs no event when a queue becomes empty, so its counts are read after jobs have
   * finished.
   */
  async #checkDrained(): Promise<void> {
    try {
      for (let cursor = this.#finishCursor; cursor; cursor = this.#finishCursor) {
        this.#finishCursor = undefined;
        const request = { queue: this.#queue, countDueAsWaiting: true };
        const counts = (
          await this[internal.connection].call("GetQueue", request).catch(ignoreNotFound)
        )?.queue?.counts;
        if (!counts?.waiting && !counts?.active && !this.#finishCursor)
          notify(this, "drained", cursor);
      }
    } catch (error) {
      if (!this[internal.connection].closed) notifyDisconnected(this, error as Error);
    }
    this.#drainCheck = undefined;
  }
}

import * as internal from "../common/internal";
import type { Untyped } from "../common/payloads";
import { boolean, ignored, text } from "../common/validation";
import { type Event, EventKind, FinishReason, JobState } from "../generated/api";
import type { JobProgress } from "../jobs/base";
import { toStateName } from "../jobs/job";
import { readJob } from "../queries/lookup";
import { QueueEventsBase } from "../queues/events";
import {
  BASE_FIELDS,
  type EventsOf,
  emitSafely,
  type QueueBaseOptions,
  QueueName,
  toConnection,
} from "./client";
import { toFailedReason } from "./errors";
import { openShape } from "./input";
import { UNNAMED } from "./job-options";
import { defineRedisMembers } from "./redis";

export interface QueueEventsOptions extends QueueBaseOptions {
  autorun?: boolean;
  /**
   * Resume after this event ID. Use "0" for all stored events. By default, only new events are
   * emitted.
   */
  lastEventId?: string;
  /** This has no effect, because the broker pushes events. */
  blockingTimeout?: number;
}

type Listener<Details = unknown> = (event: { jobId: string } & Details, id: string) => void;

export interface QueueEventsListener<Result = Untyped> {
  active: Listener<{ prev?: string }>;
  added: Listener<{ name: string }>;
  completed: Listener<{ returnvalue: Result; prev?: string }>;
  deduplicated: Listener<{ deduplicationId: string }>;
  delayed: Listener<{ delay: number }>;
  drained: (id: string) => void;
  duplicated: Listener;
  error: (error: Error) => void;
  failed: Listener<{ failedReason: string; prev?: string }>;
  /** Some events were removed from the broker's log before they were read. */
  gap: () => void;
  paused: (event: object, id: string) => void;
  progress: Listener<{ data: JobProgress }>;
  removed: Listener<{ prev: string }>;
  resumed: (event: object, id: string) => void;
  "retries-exhausted": Listener<{ attemptsMade: string }>;
  stalled: Listener;
  waiting: Listener<{ prev?: string }>;
  "waiting-children": Listener;
}

const checkOptions = openShape({
  ...BASE_FIELDS,
  autorun: boolean,
  lastEventId: text,
  ...ignored("blockingTimeout", "defaultJobOptions", "streams", "skipMetasUpdate", "settings"),
});

function toCursor(lastEventId: string | undefined): string | undefined {
  if (lastEventId === "0" || lastEventId === "0-0") return "oldest";
  return lastEventId === "$" ? undefined : lastEventId;
}

function previousStateOf(name: string, { kind, previousState }: Event): string | undefined {
  if (name === "active") return "waiting";
  // In BullMQ, a worker takes a parent in order to fail it.
  if (name === "failed") return "active";
  if (!["waiting", "completed", "removed"].includes(name) || kind === EventKind.ADDED)
    return undefined;
  const state = toStateName(previousState);
  if (state === "waiting" && name === "removed") return "wait";
  return state === "cancelled" ? "failed" : state;
}

export class QueueEvents<Result = Untyped> extends QueueEventsBase<
  EventsOf<QueueEventsListener<Result>>
> {
  readonly name: string;
  readonly qualifiedName: string;
  closing: Promise<void> | undefined;
  readonly #options: QueueEventsOptions;

  constructor(name: string, options: QueueEventsOptions = {}) {
    checkOptions(options, "options");
    const queueName = new QueueName(name, options.prefix);
    super(queueName.brokerName, toConnection(options.connection), toCursor(options.lastEventId));
    this.name = name;
    this.qualifiedName = queueName.qualifiedName;
    this.#options = options;
    // Each pending `waitUntilFinished` listens for gaps.
    this.setMaxListeners(0);
    (this as NodeJS.EventEmitter).on("disconnected", (error) => this.emit("error", error));
    if (options.autorun !== false) this.run().catch((error) => this.emit("error", error));
  }

  get opts(): QueueEventsOptions {
    return this.#options;
  }

  override emit(event: Untyped, ...args: Untyped[]): boolean {
    return emitSafely(this, event, args);
  }

  override async run(): Promise<void> {
    if (this[internal.isRunning]) throw new Error("Queue Events is already running.");
    await super.run();
  }

  override close(): Promise<void> {
    this.closing ??= super.close();
    return this.closing;
  }

  disconnect(): Promise<void> {
    return this.close();
  }

  protected override [internal.namesOf](event: Event): string[] {
    const { kind, previousState, finishReason } = event;
    const names = super[internal.namesOf](event).filter((name) => name !== "retrying");
    if (kind === EventKind.CANCELLED) return ["failed"];
    // The broker logs no event when a delay ends.
    if (kind === EventKind.STARTED && previousState === JobState.DELAYED)
      return ["waiting", ...names];
    if (kind === EventKind.STALLED) return ["waiting", "stalled"];
    return kind === EventKind.FAILED && finishReason === FinishReason.STALLED
      ? ["stalled", ...names]
      : names;
  }

  protected [internal.publish](name: string, event: Event): void {
    const jobId = event.customId || event.jobId;
    if (!this.listenerCount(name) && !this.listenerCount(`${name}:${jobId}`)) return;
    const emit = (details: object) => {
      const args = jobId ? { jobId, ...details } : {};
      this.emit(name, args, event.cursor);
      if (jobId) this.emit(`${name}:${jobId}`, args, event.cursor);
    };
    if (name !== "deduplicated") {
      emit(this[internal.detailsOf](name, event));
      return;
    }
    // The event does not include the deduplication ID.
    readJob(this[internal.connection], event.jobId)
      .catch(() => undefined)
      .then((job) => emit({ deduplicationId: job?.deduplicationId }));
  }

  protected override [internal.detailsOf](name: string, event: Event): object {
    if (name === "added") return { name: event.name === UNNAMED ? "" : event.name };
    const details: Record<string, unknown> = { ...super[internal.detailsOf](name, event) };
    if (name === "failed")
      details.failedReason = toFailedReason(event.finishReason, String(details.failedReason));
    const prev = previousStateOf(name, event);
    if (prev) details.prev = prev;
    return details;
  }
}

defineRedisMembers(QueueEvents.prototype);

import { notify } from "./common/async";
import * as internal from "./common/internal";
import { toBrokerName } from "./common/names";
import type { Untyped } from "./common/payloads";
import { anything, boolean, shape, text } from "./common/validation";
import type { Event } from "./generated/api";
import type { JobProgress } from "./jobs/base";
import { QueueEventsBase } from "./queues/events";
import type { BaseOptions } from "./transport/settings";

export interface QueueEventsOptions extends BaseOptions {
  /**
   * Resume after this event ID, or use "oldest" for all stored events. By default, only new events
   * are emitted.
   */
  lastEventId?: string;
  /** If false, no events are emitted until `run` is called. */
  autorun?: boolean;
}

type JobEvent<Details = unknown> = [event: { jobId: string; name: string } & Details, id: string];

export interface QueueEventMap<Result> {
  added: JobEvent;
  /** The job entered the waiting state. The end of a delay is not reported. */
  waiting: JobEvent;
  /** `delay` is the time at which the job is due. */
  delayed: JobEvent<{ delay: number }>;
  "waiting-children": JobEvent;
  active: JobEvent;
  progress: JobEvent<{ data: JobProgress }>;
  /**
   * `resultUnavailable` is set if the job has been removed and the broker no longer has its result.
   */
  completed: JobEvent<{ returnvalue: Result; resultUnavailable?: true }>;
  /** An attempt failed, and the job will be retried. */
  retrying: JobEvent<{ failedReason: string }>;
  /** The job failed permanently. */
  failed: JobEvent<{ failedReason: string }>;
  /** The job failed because it used its last attempt. */
  "retries-exhausted": JobEvent<{ attemptsMade: string }>;
  /** A job finished, and the queue has no waiting or active job. */
  drained: [id: string];
  cancelled: JobEvent;
  stalled: JobEvent;
  removed: JobEvent;
  /** An add matched this job's ID or idempotency key. */
  duplicated: JobEvent;
  deduplicated: JobEvent;
  paused: [event: object, id: string];
  resumed: [event: object, id: string];
  /** Some events were removed from the broker's log before they were read. */
  gap: [];
  /** The broker is unreachable. The stream will resume where it stopped. */
  disconnected: [error: Error];
  /**
   * A listener threw, or the stream has stopped because of an error that reconnecting cannot fix.
   */
  error: [error: Error];
}

const checkOptions = shape<QueueEventsOptions>({
  connection: anything,
  prefix: text,
  lastEventId: text,
  autorun: boolean,
});

/**
 * Emits a queue's events from all producers and workers, in the order in which the broker stored
 * them.
 */
export class QueueEvents<Result = Untyped> extends QueueEventsBase<QueueEventMap<Result>> {
  readonly name: string;

  constructor(name: string, options: QueueEventsOptions = {}) {
    text(name, "queue name");
    checkOptions(options, "options");
    super(toBrokerName(name, options.prefix), options.connection, options.lastEventId);
    this.name = name;
    if (options.autorun !== false) this.run().catch((error) => notify(this, "error", error));
  }

  protected [internal.publish](name: string, event: Event): void {
    if (!this.listenerCount(name)) return;
    const jobId = event.customId || event.jobId;
    notify(
      this,
      name,
      jobId ? { jobId, name: event.name, ...this[internal.detailsOf](name, event) } : {},
      event.cursor,
    );
  }
}

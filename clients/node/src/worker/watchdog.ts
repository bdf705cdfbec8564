import { MessageChannel, type MessagePort, Worker as Thread } from "node:worker_threads";
import { type Attempt, RENEW_FRACTION } from "../attempts/attempt";
import { source } from "../generated/watchdog";
import type { Settings } from "../transport/settings";

export interface LeaseUpdate {
  /**
   * Whether these leases replace the earlier ones, which also shows that the event loop is
   * responsive.
   */
  replace: boolean;
  /**
   * One line per lease, with its job ID and token. A string is much cheaper to pass between threads
   * than objects.
   */
  leases: string;
  renewEveryMs: number;
}

let thread: Thread | undefined;

function warn(error: unknown): undefined {
  process.emitWarning(
    `Leases cannot be renewed while the event loop is blocked: ${error}`,
    "AnvilMQWarning",
  );
}

function startThread(): Thread | undefined {
  try {
    const started = new Thread(source, { eval: true, execArgv: [] }).on("error", warn);
    started.unref();
    return started;
  } catch (error) {
    // Node's permission model, for example, forbids threads.
    return warn(error);
  }
}

/**
 * Reports a worker's leases to a shared thread, which renews them while a processor blocks the
 * event loop.
 */
export class Watchdog {
  readonly #port: MessagePort;

  constructor(settings: Settings) {
    const { port1, port2 } = new MessageChannel();
    this.#port = port1;
    thread ??= startThread();
    thread?.postMessage({ settings, port: port2 }, [port2]);
  }

  update(attempts: Iterable<Attempt>, replace: boolean): void {
    const update: LeaseUpdate = { replace, leases: "", renewEveryMs: Infinity };
    for (const { jobId, leaseToken, delivery } of attempts) {
      update.leases += `${jobId}\t${leaseToken}\n`;
      update.renewEveryMs = Math.min(update.renewEveryMs, delivery.leaseMs * RENEW_FRACTION);
    }
    if (thread) this.#port.postMessage(update);
  }

  close(): void {
    this.#port.close();
  }
}

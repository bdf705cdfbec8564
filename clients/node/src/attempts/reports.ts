import type { Init } from "../common/payloads";
import { setImmediate } from "../common/timers";
import type { WorkRequestReport, WorkResponseReported } from "../generated/api";
import { type Sized, takeBatch } from "../transport/batches";
import type { Request } from "../transport/codec";

export type Report = Omit<Init<WorkRequestReport>, "seq">;

const OVERHEAD_BYTES = 192;

/**
 * Sends the progress and log lines of all of a worker's jobs on its stream, which costs far less
 * than a call for each.
 */
export class StreamedReports {
  readonly #waiting = new Map<number, (lineCount: number | undefined) => void>();
  readonly #unsent: (Init<WorkRequestReport> & Sized)[] = [];
  #write: ((frame: Request<"Work">) => void) | undefined;
  #seq = 0;

  /**
   * Resolves to the job's number of log lines, or to undefined if the report is not known to be
   * stored.
   */
  async send(report: Report): Promise<number | undefined> {
    if (!this.#write) return undefined;
    if (!this.#unsent.length) setImmediate(() => this.#flush());
    const texts = report.logs?.lines?.map(({ line }) => line) ?? [report.progress?.progressJson];
    const size = texts.reduce(
      (total, text = "") => total + OVERHEAD_BYTES + Buffer.byteLength(text),
      0,
    );
    this.#unsent.push({ ...report, seq: ++this.#seq, size });
    return new Promise((resolve) => this.#waiting.set(this.#seq, resolve));
  }

  onOpen(write: (frame: Request<"Work">) => void): void {
    this.#write = write;
  }

  onResponse({ seq, stored, lineCount }: WorkResponseReported): void {
    this.#waiting.get(seq)?.(stored ? lineCount : undefined);
    this.#waiting.delete(seq);
  }

  onClose(): void {
    this.#write = undefined;
    this.#unsent.length = 0;
    for (const resolve of this.#waiting.values()) resolve(undefined);
    this.#waiting.clear();
  }

  #flush(): void {
    while (this.#unsent.length) this.#write?.({ reports: takeBatch(this.#unsent) });
  }
}

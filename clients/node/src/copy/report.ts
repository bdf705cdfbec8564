const MAX_EXAMPLES = 10;
const PROGRESS_INTERVAL_MS = 1000;

/** Collects the outcome of copying one queue, and prints it. */
export class Report {
  readonly jobs = { copied: 0, present: 0, skipped: 0 };
  readonly schedulers = { copied: 0, present: 0, skipped: 0 };
  readonly #findings = new Map<string, { count: number; examples: string[] }>();
  #progressAt = 0;

  constructor(
    private readonly queue: string,
    private readonly options: { dryRun: boolean; verbose: boolean },
  ) {}

  get isComplete(): boolean {
    return !this.jobs.skipped && !this.schedulers.skipped;
  }

  skip(kind: "jobs" | "schedulers", id: string, reason: string): void {
    this.#record(`Skipped ${kind}: ${reason.replace(/\.$/, "")}`, id);
    this[kind].skipped++;
  }

  /** Records a part of a job or of the queue that the copy lacks. */
  omit(part: string, id?: string): void {
    this.#record(`Not copied: ${part}`, id);
  }

  showProgress(done: number, total: number): void {
    if (done < total && Date.now() - this.#progressAt < PROGRESS_INTERVAL_MS) return;
    this.#progressAt = Date.now();
    console.error(`${this.queue}: ${format(done)} of ${format(total)} jobs`);
  }

  print(): void {
    for (const kind of ["jobs", "schedulers"] as const) {
      const { copied, present, skipped } = this[kind];
      const outcome = this.options.dryRun
        ? `${format(copied)} to copy`
        : `${format(copied)} copied, ${format(present)} already present`;
      console.log(`${this.queue} ${kind}: ${outcome}, ${format(skipped)} skipped`);
    }
    for (const [finding, { count, examples }] of this.#findings) {
      const others = count > examples.length ? ` and ${format(count - examples.length)} more` : "";
      console.log(`  ${finding}${count ? ` (${examples.join(", ")}${others})` : ""}`);
    }
  }

  #record(finding: string, id: string | undefined): void {
    const entry = this.#findings.get(finding) ?? { count: 0, examples: [] };
    this.#findings.set(finding, entry);
    if (id === undefined) return;
    if (entry.count++ < MAX_EXAMPLES || this.options.verbose) entry.examples.push(id);
  }
}

function format(count: number): string {
  return count.toLocaleString("en-US");
}

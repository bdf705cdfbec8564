import * as api from "../generated/api";

const { STEP, SIGNAL, MESSAGE, COMPENSATION, LATE_BRANCH, PATCH } = api.CheckpointKind;
const NOT_PROGRESS = [SIGNAL, MESSAGE, COMPENSATION, LATE_BRANCH, PATCH];

/**
 * Tracks which of the steps, tries, calls, waits and patches of earlier runs the current run has
 * reached.
 */
export class History {
  readonly reached = new Set<string>();
  /** The patches that the job has taken and this run has yet to reach. */
  readonly patches: Set<string>;
  /** Whether a release before 0.12 started the job, which keeps the rules that it began with. */
  readonly isOlder: boolean;
  readonly #progress: api.Checkpoint[];
  readonly #required: api.Checkpoint[];

  /**
   * @param isStrict Whether the run must reach the work that strict runs saved, and later runs must
   *   reach its own.
   */
  constructor(
    private readonly jobId: string,
    private readonly stored: api.Checkpoint[],
    public isStrict: boolean,
  ) {
    this.#progress = stored.filter(({ kind }) => !NOT_PROGRESS.includes(kind));
    this.isOlder =
      this.#progress.length > 0 &&
      !this.#progress.some((old) => Object.hasOwn(old, "argumentsHash"));
    const taken = stored.filter(
      (old) => old.kind === PATCH && !old.abandoned && `${Buffer.from(old.value)}` === "true",
    );
    this.patches = new Set(taken.map(({ name }) => name));
    this.#required = this.#progress.filter(
      (old) => Object.hasOwn(old, "requiredAfterTurn") && !old.abandoned,
    );
    this.#required.sort((a, b) => a.requiredAfterTurn - b.requiredAfterTurn).reverse();
  }

  /** Returns whether the last saved work is unreached, or an outcome follows this turn. */
  goesBeyond(seen: number): boolean {
    const last = this.#progress.findLast(({ abandoned }) => !abandoned);
    if (last && !this.reached.has(last.name)) return true;
    return (
      this.#progress.findLast(({ turn, abandoned }) => turn > seen && !abandoned) !== undefined
    );
  }

  /** The reason to hold the job if the run has not reached one of its patches. */
  get missingPatch(): string | undefined {
    const [name] = this.patches;
    return (
      name &&
      `the job has taken the patch "${name}", which this code did not reach. Deploy code that has it.`
    );
  }

  /**
   * Returns the reason to hold the job if the run has not reached what a strict run had begun by
   * this turn.
   */
  missingWork(seen: number): string | undefined {
    while (this.reached.has(this.#required.at(-1)?.name ?? "")) this.#required.pop();
    const next = this.#required.at(-1);
    if (!this.isStrict || !next || next.requiredAfterTurn > seen) return undefined;
    return (
      `this run has not reached "${next.name}", which an earlier run saved. Either the code has changed, ` +
      "or its path depends on data that it reads outside a step. Restore the code, or use job.patched(). " +
      `If no step was renamed, run \`anvilmq job continue ${this.jobId}\`.`
    );
  }

  /** Returns the checkpoints that the run should reach next, oldest first. */
  expected(seen: number, nextTurn: number): api.Checkpoint[] {
    const work = new Set(nextTurn ? [] : this.unreached());
    if (this.missingWork(seen)) work.add(this.#required.at(-1) as api.Checkpoint);
    return this.stored.filter((old) => {
      if (old.kind === PATCH) return this.patches.has(old.name) && old.afterTurn <= seen;
      return work.has(old) || (nextTurn > 0 && old.turn === nextTurn && !old.abandoned);
    });
  }

  /** Returns the progress that this run should still reach, oldest first. */
  unreached(): api.Checkpoint[] {
    // Earlier releases did not mark nested steps. Those have no turn, and precede the step that
    // contains them.
    const lastStep = this.#progress.findLastIndex(
      ({ kind, name }) => kind === STEP && this.reached.has(name),
    );
    return this.#progress.filter(
      ({ kind, name, turn, abandoned }, index) =>
        !(abandoned || this.reached.has(name) || (kind === STEP && !turn && index < lastStep)),
    );
  }
}

/** Returns the number of failed tries of the step that a run is due to try again, or 0. */
export function failedTries(stored: api.Checkpoint[]): number {
  const succeeded = new Set(stored.filter(({ kind }) => kind === STEP).map(({ name }) => name));
  const due = stored.filter(
    ({ tries, status, abandoned }) => tries && status === api.CheckpointStatus.DONE && !abandoned,
  );
  return Math.max(
    0,
    ...due.map(({ name, tries }) =>
      succeeded.has(name.replace(/ \(round \d+\)$/, "")) ? 0 : tries,
    ),
  );
}

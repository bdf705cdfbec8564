import type { Init } from "../common/payloads";
import { clearTimeout, performance, setImmediate, setTimeout } from "../common/timers";
import * as api from "../generated/api";
import { History } from "./history";

/**
 * How long a run waits for a branch that an earlier run left behind, and for one that may be about
 * to replay.
 */
const LATE_BRANCH_MS = 60_000;
const UNREACHED_TURN_MS = 100;
/**
 * How long a patch waits for other branches once the run has made progress, which suggests that the
 * job is new there.
 */
const CATCH_UP_MS = 5000;

interface Blocked<Value = void> {
  resume(value: Value): void;
}

/** A branch that wants to start new work, or to see a wait that ended at `order`. */
interface Start {
  order: number;
  /** If the branch would consume a message, the turn after which it began to wait. */
  receivesSince: number | undefined;
}

/** What a run does when none of its branches can continue. */
export interface Ending {
  suspend(waits: Init<api.Wait>[]): void;
  finish(): void;
}

/**
 * Decides when each branch of a durable processor may continue, and when its run suspends.
 *
 * Every outcome that the processor sees has a turn, which is saved with it. Branches receive their
 * outcomes one at a time, in the order of their turns, so `Promise.race` and `Promise.all` end the
 * same way in every run.
 *
 * Node.js cannot tell whether a branch is waiting for ordinary I/O. A branch that reaches a step or
 * wait after the suspension therefore wakes the job, and later runs wait for that name before they
 * suspend.
 */
export class Replay {
  /** The latest turn that the processor has seen. */
  seen = 0;
  /** Whether the run has started new work or seen a new outcome. */
  hasAdvanced = false;
  /** Whether the run has ended. Nothing starts after this is set. */
  ended = false;
  /** The checkpoint of a cancelled job that is compensating. */
  readonly compensation: api.Checkpoint | undefined;
  /** Whether that cancellation has yet to reach the processor, and the turn at which it does. */
  cancelling: boolean;
  cancelTurn: number;
  readonly history: History;
  readonly #savedTurns: Set<number>;
  readonly #lastSavedTurn: number;
  readonly #catchingUp: Blocked[] = [];
  #catchUpFrom = { reached: -1, at: 0 };
  #pauses = 0;
  readonly #catchUpMs: number;
  readonly #newTurns = new Set<number>();
  readonly #lateNames: Set<string>;
  readonly #lateUntil: number;
  readonly #byTurn = new Map<number, Blocked>();
  #starting: (Blocked & Start)[] = [];
  #parked: (Blocked & { wait: Init<api.Wait> | undefined })[] = [];
  /** The completed calls without a turn, in the order in which the processor reached them. */
  readonly #calls: (Blocked<boolean> & { endedAtMs: number })[] = [];
  /** The names of the calls and sleeps that have a saved turn. */
  readonly #seenWaits: Set<string | undefined>;
  /** An earlier run is known to have been given every call that ended by this time. */
  #deliveredUntilMs: number;
  #lastTurn: number;
  #running = 0;
  #reading = 0;
  #finishing = false;
  #stopping = false;
  #unreached = { turn: 0, until: 0 };
  #missing = { reason: "", until: 0 };
  #scheduled = false;
  #timer: NodeJS.Timeout | undefined;

  constructor(
    { jobId, checkpoints, attemptTimeoutMs }: api.Delivery,
    isStrict: boolean,
    private readonly ending: Ending,
  ) {
    const turns = checkpoints.map(({ turn }) => turn).filter(Boolean);
    this.#savedTurns = new Set(turns.sort((a, b) => a - b));
    this.#lastTurn = turns.at(-1) ?? 0;
    this.#lastSavedTurn = this.#lastTurn;
    this.history = new History(jobId, checkpoints, isStrict);
    const ofKind = (wanted: api.CheckpointKind) =>
      checkpoints.filter(({ kind }) => kind === wanted);
    this.#lateNames = new Set(ofKind(api.CheckpointKind.LATE_BRANCH).map(({ name }) => name));
    // A call or sleep gets its turn in a later run than the one that began it.
    const waits = [...ofKind(api.CheckpointKind.CALL), ...ofKind(api.CheckpointKind.SLEEP)];
    const seenWaits = waits.filter(({ turn }) => turn);
    this.#seenWaits = new Set(seenWaits.map(({ name }) => name));
    this.#deliveredUntilMs = Math.max(0, ...seenWaits.map(({ createdAtMs }) => createdAtMs));
    this.#lateUntil =
      performance.now() + Math.min(LATE_BRANCH_MS, attemptTimeoutMs / 2 || LATE_BRANCH_MS);
    this.#catchUpMs = Math.min(CATCH_UP_MS, attemptTimeoutMs / 4 || CATCH_UP_MS);
    this.compensation = ofKind(api.CheckpointKind.COMPENSATION).find(({ dueAtMs }) => dueAtMs);
    this.cancelling = this.compensation !== undefined;
    this.cancelTurn = this.compensation?.turn ?? 0;
  }

  /**
   * The reason to hold the job if the run has not reached the patches and work that must precede
   * anything new.
   */
  get misfit(): string | undefined {
    return this.history.missingPatch || this.history.missingWork(this.seen);
  }

  /** Whether an earlier run got further than this one has. */
  get isRepeating(): boolean {
    return !this.hasAdvanced && this.history.goesBeyond(this.seen);
  }

  /** Whether the run has yet to replay something that must precede anything new. */
  get isBehind(): boolean {
    return Boolean(this.#savedTurns.size || this.misfit);
  }

  reach(name: string): void {
    this.#lateNames.delete(name);
    if (this.#catchingUp.length || this.misfit) this.#schedule();
  }

  /** Reserves the next turn. Later ones wait until it has been received or dropped. */
  newTurn(): number {
    this.#newTurns.add(++this.#lastTurn);
    return this.#lastTurn;
  }

  dropTurn(turn: number): void {
    this.#savedTurns.delete(turn);
    this.#newTurns.delete(turn);
    this.#schedule();
  }

  /**
   * Waits until the processor may see the outcome with this turn, or not at all if the turn is 0.
   */
  async receiveTurn(turn: number): Promise<void> {
    if (turn) await this.#block((blocked) => this.#byTurn.set(turn, blocked));
  }

  /**
   * Waits until the branch may start new work, or see a wait that ended at `order`.
   *
   * A branch that would consume a message continues alone, after the earlier outcomes.
   */
  async start(order = 0, receivesSince?: number): Promise<void> {
    if (order || this.isBehind || this.#catchingUp.length) {
      await this.#block((blocked) => this.#starting.push({ ...blocked, order, receivesSince }));
    }
  }

  /**
   * Returns whether an earlier run saw the result of a completed call that has no turn.
   *
   * Version 0.10 saved no turn for such a call. It has been seen if no branch can continue, and the
   * work that the run should reach next was saved after the call had ended.
   */
  wasSeen(endedAtMs: number): Promise<boolean> {
    return this.#block((blocked) => this.#calls.push({ ...blocked, endedAtMs }));
  }

  /** Waits until the other branches have replayed as much as they can without this one. */
  async catchUp(): Promise<void> {
    this.#catchUpFrom.reached = -1;
    if (this.history.unreached().length)
      await this.#block((blocked) => this.#catchingUp.push(blocked));
  }

  /**
   * Gives no branch an outcome during an operation, which takes no time in later runs and must not
   * decide a race.
   */
  async paused(operation: Promise<unknown>): Promise<void> {
    this.#pauses++;
    await operation;
    this.#pauses--;
    this.#schedule();
  }

  /**
   * Suspends the job once no branch can continue. It resolves only if the branch must receive a
   * cancellation.
   */
  park(wait: Init<api.Wait> | undefined): Promise<void> {
    return this.#block((blocked) => this.#parked.push({ ...blocked, wait }));
  }

  /**
   * Runs an operation that the end of the run must wait for. Replay also waits for one that
   * `isRead`.
   */
  async running<T>(operation: () => Promise<T>, isRead = false): Promise<T> {
    this.#running++;
    this.#reading += Number(isRead);
    try {
      return await operation();
    } finally {
      this.#running--;
      this.#reading -= Number(isRead);
      this.#schedule();
    }
  }

  /**
   * Ends the run once its other branches have ended or are waiting. With `stop`, only running steps
   * continue.
   */
  finish(stop: boolean): void {
    this.#finishing = true;
    this.#stopping ||= stop;
    this.#schedule();
  }

  #block<Value = void>(register: (blocked: Blocked<Value>) => unknown): Promise<Value> {
    return new Promise((resume) => {
      register({ resume });
      this.#schedule();
    });
  }

  /**
   * Every promise that the last outcome resolved has run its callbacks by the next iteration of the
   * event loop.
   */
  #schedule(): void {
    if (this.#scheduled || this.ended) return;
    this.#scheduled = true;
    clearTimeout(this.#timer);
    setImmediate(() => {
      this.#scheduled = false;
      if (this.#advance()) this.#schedule();
    });
  }

  /**
   * Lets the next branch continue, or ends the run if none can. Returns whether a branch continued.
   */
  #advance(): boolean {
    if (this.ended) return false;
    if (this.#stopping) return !this.#running && this.#end(() => this.ending.finish());
    const [saved = 0] = this.#savedTurns;
    const [fresh = 0] = this.#newTurns;
    if (this.#pauses) return false;
    if (this.#catchingUp.length) return this.#advanceToPatch(saved);
    const waiting = this.#starting.length + this.#parked.length + this.#calls.length;
    const isOver = this.#finishing && !waiting;
    // The next saved outcome could stop the branch that is on its way to the missing work.
    const missing =
      this.history.patches.size || isOver ? undefined : this.history.missingWork(this.seen);
    if ((!missing && this.#release(saved)) || this.#release(fresh)) return true;
    if (missing && missing !== this.#missing.reason) {
      this.#missing = { reason: missing, until: performance.now() + this.#catchUpMs };
    }
    if (this.#reading || !(this.#byTurn.size || waiting || this.#finishing)) return false;
    if (this.#releaseSeenCall(saved, this.#deliveredUntilMs)) return true;
    if (saved && saved !== this.#unreached.turn) {
      this.#unreached = {
        turn: saved,
        until: performance.now() + (saved === this.cancelTurn ? 0 : UNREACHED_TURN_MS),
      };
    }
    const untils = [saved && this.#unreached.until, this.#lateNames.size && this.#lateUntil];
    const remainingMs = Math.max(...untils, missing ? this.#missing.until : 0) - performance.now();
    if (remainingMs > 0) {
      this.#timer = setTimeout(() => this.#schedule(), remainingMs);
      return false;
    }
    if (this.#releaseSeenCall(saved, Number.POSITIVE_INFINITY)) return true;
    // A call with a saved turn is running again after a manual retry, and later outcomes must wait.
    if (!this.cancelling && this.#parked.some(({ wait }) => this.#seenWaits.has(wait?.name)))
      return this.#endRun();
    // No branch is going to reach the next saved turn, for example because the processor has
    // changed.
    const turn = [...this.#savedTurns].find((turn) => this.#byTurn.has(turn)) ?? 0;
    const isCancelFirst =
      this.cancelling && this.#parked.length && this.cancelTurn && this.cancelTurn < turn;
    if (!isCancelFirst && this.#release(turn)) return true;
    // These calls are new. They are admitted with the other waits, in the order of their ends.
    const calls = this.#calls.splice(0);
    for (const { resume } of calls) resume(false);
    if (calls.length || this.#admit()) return true;
    return this.#endRun();
  }

  /**
   * Replays the next saved outcome, or lets the waiting patches decide once the other branches have
   * stopped.
   */
  #advanceToPatch(saved: number): boolean {
    const unreached = this.history.unreached();
    // A patch that the job has evidently passed returns before the next outcome, so that a race
    // keeps its winner.
    const isOverdue = unreached.some(({ turn, afterTurn }) => turn && afterTurn <= this.seen);
    if (unreached.length && !isOverdue && this.#release(saved)) return true;
    const reached = this.history.reached.size;
    if (reached !== this.#catchUpFrom.reached)
      this.#catchUpFrom = { reached, at: performance.now() };
    const hasSlowBranch = this.seen > this.#lastSavedTurn || this.#lateNames.size > 0;
    const remainingMs =
      this.#catchUpFrom.at +
      (hasSlowBranch ? this.#catchUpMs : UNREACHED_TURN_MS) -
      performance.now();
    if (unreached.length && (remainingMs > 0 || this.#reading)) {
      this.#timer = setTimeout(() => this.#schedule(), Math.max(1, remainingMs));
      return false;
    }
    for (const { resume } of this.#catchingUp.splice(0)) resume();
    return true;
  }

  #release(turn: number): boolean {
    const blocked = this.#byTurn.get(turn);
    if (!blocked) return false;
    this.#byTurn.delete(turn);
    this.dropTurn(turn);
    this.seen = Math.max(this.seen, turn);
    blocked.resume();
    return true;
  }

  /** Continues a call that ended by `untilMs`, if the expected work may depend on its result. */
  #releaseSeenCall(saved: number, untilMs: number): boolean {
    if (!this.#calls.length) return false;
    for (const { createdAtMs } of this.history.expected(this.seen, saved)) {
      const latestMs = Math.min(createdAtMs, untilMs);
      const index = this.#calls.findIndex(({ endedAtMs }) => endedAtMs <= latestMs);
      if (index < 0) continue;
      this.#calls.splice(index, 1)[0]?.resume(true);
      // The run waits for a slow branch only once, and the call's own branch gets the full time.
      this.#deliveredUntilMs = untilMs;
      this.#missing.reason = "";
      this.#unreached.turn = 0;
      return true;
    }
    return false;
  }

  /**
   * Lets the branches that want to start continue, in order. Returns whether there were any.
   *
   * `Promise.race` does not cancel its losers, so a wait that lost can still consume a message. The
   * newest wait therefore goes first. A wait that may have lost also lets running steps finish,
   * because a newer wait may follow them.
   */
  #admit(): boolean {
    this.#starting.sort(
      (a, b) => a.order - b.order || (b.receivesSince ?? 0) - (a.receivesSince ?? 0),
    );
    const firstReceiver = this.#starting.findIndex((start) => start.receivesSince !== undefined);
    let count = firstReceiver < 0 ? this.#starting.length : firstReceiver;
    if (firstReceiver === 0 && !this.#newTurns.size) {
      const mayHaveLost = (this.#starting[0]?.receivesSince ?? 0) < this.seen;
      count = mayHaveLost && this.#running ? 0 : 1;
    }
    for (const { resume } of this.#starting.splice(0, count)) resume();
    return count > 0;
  }

  #endRun(): boolean {
    if (this.#running || this.#newTurns.size) return false;
    if (this.cancelling && this.#parked.length) {
      this.cancelling = false;
      this.cancelTurn ||= ++this.#lastTurn;
      this.dropTurn(this.cancelTurn);
      this.seen = Math.max(this.seen, this.cancelTurn);
      for (const { resume } of this.#parked.splice(0)) resume();
      return true;
    }
    const waits = this.#parked.flatMap(({ wait }) => wait ?? []);
    const mustResume =
      this.compensation || waits.some(({ kind }) => kind === api.CheckpointKind.STEP_FAILURE);
    if (waits.length && (mustResume || !this.#finishing))
      return this.#end(() => this.ending.suspend(waits));
    return this.#finishing && this.#end(() => this.ending.finish());
  }

  #end(report: () => void): false {
    this.ended = true;
    report();
    return false;
  }
}

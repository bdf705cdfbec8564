import { describeError } from "../attempts/attempt";
import { UnrecoverableError } from "../common/errors";
import { decodePayload, type Untyped } from "../common/payloads";
import { callable, check, date, delayMs, shape } from "../common/validation";
import * as api from "../generated/api";
import { toDelay } from "../producer/job-options";
import { checkCheckpointName, permanently, type Run } from "./run";

export interface ReceiveOptions<Value = Untyped> {
  /** Milliseconds after which the wait returns null. Without it, the job waits indefinitely. */
  timeout?: number;
  /** Checks and converts the value. If it throws, the value is set aside and the wait continues. */
  parse?: (value: unknown, name: string) => Value;
}

export interface SignalWaitOptions<Value = Untyped> extends ReceiveOptions<Value> {
  /**
   * A name that is unique within the job. It defaults to the signal's name, so set it to wait again
   * after a timeout.
   */
  name?: string;
}

/** The signal or message that ended `waitForAny`. */
export interface Received<Value = Untyped> {
  name: string;
  value: Value;
}

const { SLEEP, SIGNAL, SIGNAL_WAIT, MESSAGE, MESSAGE_WAIT, COMPENSATION } = api.CheckpointKind;
const { PENDING, TIMED_OUT } = api.CheckpointStatus;
const MAX_SIGNALS = 32;

const RECEIVE_FIELDS = { timeout: delayMs, parse: callable };
const checkReceiveOptions = shape<ReceiveOptions>(RECEIVE_FIELDS);
export const checkWaitOptions = shape<SignalWaitOptions>({
  ...RECEIVE_FIELDS,
  name: checkCheckpointName,
});
const checkNames = check(
  `an array of 1 to ${MAX_SIGNALS} names`,
  (value) => Array.isArray(value) && value.length > 0 && value.length <= MAX_SIGNALS,
);

/** The sleeps of one run, and its waits for signals and messages. */
export class Waits {
  /** The job's signals and messages by sequence number, oldest first. */
  readonly #inbox: Map<number, api.Checkpoint>;
  readonly #received: Set<number>;

  constructor(private readonly run: Run) {
    const { checkpoints } = run.attempt.delivery;
    const inbox = checkpoints.filter(({ kind }) => kind === SIGNAL || kind === MESSAGE);
    inbox.sort((a, b) => a.sequence - b.sequence);
    this.#inbox = new Map(inbox.map((sent, index) => [sent.sequence || index + 1, sent]));
    this.#received = new Set(
      checkpoints.filter(({ turn }) => turn).map(({ sequence }) => sequence),
    );
  }

  async sleep(name: string, duration: number | Date): Promise<void> {
    const { run } = this;
    const isDate = duration instanceof Date;
    const afterTurn = await run.reserveWait(name);
    const stored = run.find(SLEEP, name);
    if (!stored) {
      permanently(() => (isDate ? date : delayMs)(duration, "duration"));
      const end = isDate
        ? { untilAtMs: Math.max(1, duration.getTime()) }
        : { durationMs: toDelay(duration) };
      return run.park({ kind: SLEEP, name, ...end });
    }
    if (stored.turn) return run.replay.receiveTurn(stored.turn);
    if (stored.status === PENDING) return run.park({ kind: SLEEP, name });
    await run.start(name, { order: stored.endedAtMs });
    await run.record({ kind: SLEEP, name, afterTurn });
  }

  async compensateOnCancel(timeout: number): Promise<void> {
    const { run } = this;
    if (run.find(COMPENSATION, "compensation")) return;
    permanently(() => delayMs(timeout, "timeout"));
    await run.checkCanContinue();
    await run.save({
      kind: COMPENSATION,
      name: "compensation",
      durationMs: Math.max(1, toDelay(timeout)),
    });
  }

  /** Returns the first signal or message with one of the names, or null after the timeout. */
  async receive(
    kind: api.CheckpointKind,
    name: string,
    names: string[],
    options: ReceiveOptions,
  ): Promise<Received | null> {
    const { run } = this;
    permanently(() => {
      checkNames(names, "signals");
      for (const signal of names)
        checkCheckpointName(signal, kind === MESSAGE_WAIT ? "message" : "signal");
      if (kind !== SIGNAL_WAIT) checkReceiveOptions(options, "options");
    });
    const afterTurn = await run.reserveWait(name);
    const stored = run.find(kind, name);
    if (stored?.turn) {
      await run.replay.receiveTurn(stored.turn);
      const sent = this.#inbox.get(stored.sequence);
      try {
        return sent ? decode(sent, options) : null;
      } catch (error) {
        const remedy = "Deploy a parser that accepts the saved value";
        return run.hold(
          `this code cannot decode the value of "${stored.signal}". ${remedy}: ${describeError(error).message}`,
        );
      }
    }
    for (
      let next = this.#first(kind, names, stored);
      next;
      next = this.#first(kind, names, stored)
    ) {
      const [sequence, sent] = next;
      const isMessage = sent.kind === MESSAGE;
      await run.start(name, {
        order: sent.createdAtMs,
        receivesSince: isMessage ? afterTurn : undefined,
      });
      const wasReceived = this.#received.has(sequence);
      if (!this.#inbox.has(sequence) || (wasReceived && isMessage)) continue;
      this.#received.add(sequence);
      let received: Received;
      try {
        received = decode(sent, options);
      } catch (error) {
        const problem = `the value of "${sent.signal || sent.name}": ${describeError(error).message}`;
        if (wasReceived) throw new UnrecoverableError(problem, { cause: error });
        this.#inbox.delete(sequence);
        await run.save({ kind: sent.kind, name: sent.name, sequence, error: describeError(error) });
        run.warn(
          `${problem}. It was set aside, and the job is still waiting. Send it again with a valid value.`,
        );
        continue;
      }
      if (wasReceived) {
        run.warn(
          `wait "${name}" received the signal "${received.name}", which an earlier wait had already returned. A signal ` +
            "has one permanent value. For an event that can happen again, send messages and use job.receive().",
        );
      }
      await run.record({
        kind,
        name,
        afterTurn,
        signal: received.name,
        sequence,
        messageId: isMessage ? sent.name : "",
      });
      return received;
    }
    if (stored?.status !== TIMED_OUT) {
      const durationMs = typeof options.timeout === "number" ? toDelay(options.timeout) : undefined;
      return run.park({
        kind,
        name,
        durationMs,
        ...(kind === SIGNAL_WAIT ? { signal: names[0] } : { signals: names }),
      });
    }
    await run.start(name, { order: stored.dueAtMs });
    await run.record({ kind, name, afterTurn, status: TIMED_OUT });
    return null;
  }

  /** Returns the oldest signal or message that arrived in time for a wait. */
  #first(
    kind: api.CheckpointKind,
    names: string[],
    wait: api.Checkpoint | undefined,
  ): [number, api.Checkpoint] | undefined {
    // The broker decides whether a signal was in time.
    if (kind === SIGNAL_WAIT && wait?.status === TIMED_OUT) return undefined;
    const deadline = (kind !== SIGNAL_WAIT && wait?.dueAtMs) || Number.POSITIVE_INFINITY;
    return [...this.#inbox].find(([sequence, sent]) => {
      const isUnread = sent.status === PENDING && !this.#received.has(sequence);
      const isAccepted =
        sent.kind === SIGNAL ? kind !== MESSAGE_WAIT : kind !== SIGNAL_WAIT && isUnread;
      return isAccepted && names.includes(sent.signal || sent.name) && sent.createdAtMs <= deadline;
    });
  }
}

function decode(sent: api.Checkpoint, { parse }: ReceiveOptions): Received {
  const name = sent.signal || sent.name;
  const value = decodePayload(sent.value, sent.contentType);
  return { name, value: parse ? parse(value, name) : value };
}

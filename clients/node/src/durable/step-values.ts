// A step whose result JSON would change holds its job. Its work is done, so it is saved in any case
// and never repeats. The problem is saved with it, as a parameter of its content type, because no
// later run has the original value.
import { UnrecoverableError } from "../common/errors";
import { decodePayload, findLoss, toJson, truncate, UNAVAILABLE } from "../common/payloads";
import { permanently, type Run } from "./run";

export interface StepValue {
  value: Buffer;
  contentType?: string;
  abandoned?: boolean;
}

const MAX_VALUE_BYTES = 256 << 10;
const MAX_CONTENT_TYPE_BYTES = 128;
const MAX_PROBLEM_LENGTH = 1000;
const CHANGED = "application/json; changed=";

/** Returns what to save for a step's result. */
export function encodeResult(
  run: Run,
  name: string,
  result: unknown,
  isNested: boolean,
): StepValue {
  const subject = `the result of step "${name}"`;
  // Each run of a held job would repeat the step that contains a nested one.
  const canHold = run.attempt.isStrict && !isNested;
  let json: string;
  try {
    json = toJson(result, subject);
  } catch (cause) {
    const { message } = cause as Error;
    if (!canHold) throw new UnrecoverableError(message, { cause });
    return { value: Buffer.from(truncate(message, MAX_PROBLEM_LENGTH)), contentType: UNAVAILABLE };
  }
  const value = Buffer.from(json);
  if (value.length > MAX_VALUE_BYTES)
    throw new UnrecoverableError(
      `${subject} is ${value.length} bytes, but the limit is ${MAX_VALUE_BYTES}. ` +
        "Store it elsewhere and return a reference.",
    );
  const loss = findLoss(result, json);
  if (!loss) return { value };
  run.warn(`${subject} cannot be saved unchanged: ${loss}`);
  if (!canHold || run.replay.history.isOlder) return { value };
  const contentType = `${CHANGED}${loss}`.replace(/[^ -~]/g, "?").slice(0, MAX_CONTENT_TYPE_BYTES);
  return { value, contentType };
}

/** Returns a saved result, or holds the job if it is not the value that the step returned. */
export function decodeResult(run: Run, name: string, saved: StepValue): unknown {
  const { value, contentType } = saved;
  const isUnavailable = contentType === UNAVAILABLE;
  if (!isUnavailable && !contentType?.startsWith(CHANGED)) return decodePayload(value, contentType);
  // Continuing a held job marks its steps as abandoned, and thereby accepts the saved value.
  if (saved.abandoned || !run.attempt.isStrict)
    return permanently(() => decodePayload(value, contentType));
  if (isUnavailable)
    return run.hold(
      `${value}. To run the step again, correct and rename it, and then run \`anvilmq job continue ID\`.`,
    );
  return run.hold(
    `the result of step "${name}" would reach the processor changed (${contentType?.slice(CHANGED.length)}). ` +
      "Run `anvilmq job continue ID` to use the saved JSON. To run the step again, correct and " +
      "rename it first.",
  );
}

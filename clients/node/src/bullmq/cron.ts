// Translates the patterns and time zones that BullMQ accepts into those that the broker accepts.
// Anything else is left unchanged, for the broker to check.
import { createHash } from "node:crypto";

const MACROS = new Map([
  ["@secondly", "* * * * * *"],
  ["@minutely", "* * * * *"],
  ["@weekdays", "0 0 * * 1-5"],
  ["@weekends", "0 0 * * 0,6"],
]);
/** The values of each field, starting with the seconds. Every month has the days up to the 28th. */
const FIELD_RANGES = [
  [0, 59],
  [0, 59],
  [0, 23],
  [1, 28],
  [1, 12],
  [0, 6],
] as const;
const DAY_OF_MONTH = 3;
const HASHED_VALUE = /\bH\b(?:\((\d+)-(\d+)\))?(?:\/(\d+))?/g;
const WHOLE_HOUR_OFFSET = /^(?:UTC|GMT)?([+-])(\d\d?)(?::?00)?$/i;

/** Expands a macro, and replaces each `H` with a value that depends only on the scheduler's ID. */
export function toCron(pattern: string, schedulerId: string): string {
  const macro = MACROS.get(pattern.trim());
  if (macro) return macro;
  const fields = pattern.trim().split(/\s+/);
  const firstPosition = FIELD_RANGES.length - fields.length;
  if (firstPosition < 0 || !pattern.match(HASHED_VALUE)) return pattern;
  const digest = createHash("sha256").update(schedulerId).digest();
  const resolved = fields.map((field, index) => {
    const position = firstPosition + index;
    return resolveHashes(field, position, digest.readUInt32BE(4 * position));
  });
  return resolved.join(" ");
}

function resolveHashes(field: string, position: number, hash: number): string {
  const [lowest, highest] = FIELD_RANGES[position] as readonly [number, number];
  return field.replace(HASHED_VALUE, (original, givenMin, givenMax, givenStep) => {
    const stepsThroughMonth = givenStep && position === DAY_OF_MONTH;
    const min = Number(givenMin ?? lowest);
    const max = Number(givenMax ?? (stepsThroughMonth ? 31 : highest));
    const choices = Math.min(max - min + 1, Number(givenStep ?? Infinity));
    if (choices < 1) return original;
    const first = min + (hash % choices);
    return givenStep ? `${first}-${max}/${givenStep}` : String(first);
  });
}

/** Corrects the case of a zone's name, and converts an offset of whole hours to a zone. */
export function toTimeZone(name: string): string {
  const [, sign, hours] = WHOLE_HOUR_OFFSET.exec(name) ?? [];
  if (hours) {
    // The signs in these names are the opposite of those in ISO 8601.
    return `Etc/GMT${sign === "+" ? "-" : "+"}${Number(hours)}`;
  }
  let canonical: string;
  try {
    canonical = new Intl.DateTimeFormat("en", { timeZone: name }).resolvedOptions().timeZone;
  } catch {
    return name;
  }
  // The canonical name can be an older one, such as Europe/Kiev, so it replaces only a name whose
  // case is wrong.
  const differsInCase = canonical.toLowerCase() === name.toLowerCase();
  const hasLowerCaseWord = /(?:^|\/)[a-z]/.test(name);
  return differsInCase || hasLowerCaseWord ? canonical : name;
}

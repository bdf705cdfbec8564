/** Passes on the broker's warnings about a retry or a redrive. */

export const ALREADY_RETRIED =
  "A job that had already been retried does not run again. Only its dead letter was deleted.";

/** Emits each distinct warning of a response. `subject` is text such as "job 7". */
export function warnAboutRetry(subject: string, { warnings }: { warnings: string[] }): void {
  for (const warning of new Set(warnings)) process.emitWarning(`${subject}: ${warning}`);
}

/** Returns the warning of a retry or a redrive that has skipped jobs to keep their groups' order. */
export function describeOvertaken(count: number): string {
  return `skipped ${count} of the jobs, because a later job of the same group may have run; set includeOvertaken to run them out of order`;
}

const MAX_WARNINGS = 100;
const warned = new Set<string>();

/** Emits a warning unless there has been one about this subject. */
export function warnOnce(subject: string, message: string): void {
  if (warned.has(subject) || warned.size === MAX_WARNINGS) return;
  warned.add(subject);
  process.emitWarning(message, "AnvilMQWarning");
}

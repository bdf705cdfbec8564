/** A scheduled job has no references, because only the steps of a template can use them. */
const REFERENCE =
  /(\$?)(\$\((?:run\.(?:id|time|date|previousTime|previousDate)|params\.[^()]+|(?:steps\.[^.()]+\.(?:result\??|state|error|items)|flow\.(?:state|errors?)|item\??)(?:\.[^.()]+)*)\))/g;

/** Rejects a reference in a scheduled job's JSON payload, and resolves the escaped ones. */
export function withoutReferences(data: Buffer): Buffer {
  const text = data
    .toString()
    .replace(REFERENCE, (_match, isEscaped: string, reference: string) => {
      if (isEscaped) return reference;
      const property = reference.startsWith("$(run.previous") ? "previousTick" : "tick";
      throw new TypeError(
        `template.data: ${reference} would stay as text, because only a template can use it. ` +
          `Read job.${property} in the processor, or write $${reference} for the text itself`,
      );
    });
  return Buffer.from(text);
}

// A client supports the brokers of its own release and of the previous one. The previous one would
// silently ignore a field that it does not know, so the client refuses to send it.
import { status } from "@grpc/grpc-js";
import { type Field, Type } from "protobufjs";
import { AnvilError } from "../common/errors";

const CURRENT = "0.12";
const PREVIOUS = "0.11";

/**
 * The request fields that are new in the current release, with the name that an error gives each.
 * An entry has the form `"JobSpec.customId": "jobId"`. Empty the table after a release.
 */
export const NEW_FIELDS: Record<string, string> = {
  "SchedulerSpec.after": "after",
};

/** Returns whether a broker knows every field that this client can send. */
export function isCurrent(version: string): boolean {
  return !isBefore(version, CURRENT);
}

/** Returns an error if a broker is too old for this client, or for a request's new fields. */
export function versionError(version: string, newFields: string[] = []): AnvilError | undefined {
  let cause: string;
  if (isBefore(version, PREVIOUS)) {
    cause = `broker version ${version} is not supported, because version ${CURRENT} needs a broker of ${PREVIOUS} or newer`;
  } else if (newFields.length && !isCurrent(version)) {
    cause = `${newFields[0]} needs a broker of version ${CURRENT} or newer, but this one is ${version}`;
  } else {
    return undefined;
  }
  const message = `${cause}. Back up the broker, and then upgrade it.`;
  return new AnvilError({ code: status.UNIMPLEMENTED, message });
}

/** Returns the names of the new fields that are set in a message or its nested messages. */
export function newFieldsOf(type: Type, message: object): string[] {
  return type.fieldsArray.flatMap((field) => {
    const value = Reflect.get(message, field.name);
    if (!isSet(field, value)) return [];
    const name = NEW_FIELDS[`${type.fullName.replace(".anvilmq.v1.", "")}.${field.name}`];
    if (name) return [name];
    const partType = field.resolvedType;
    if (!(partType instanceof Type)) return [];
    const parts: object[] = field.repeated || field.map ? Object.values(value) : [value];
    return parts.flatMap((part) => newFieldsOf(partType, part));
  });
}

function isSet(field: Field, value: unknown): boolean {
  if (value === undefined || value === null) return false;
  if (field.partOf) return true; // An optional field is also set if it is 0 or false.
  if (field.repeated || field.map) return Object.keys(value).length > 0;
  return value instanceof Uint8Array ? value.length > 0 : Boolean(value);
}

/** Without a package, a broker reports "0", which counts as the current version. */
function isBefore(version: string, release: string): boolean {
  const own = /^\d+\.\d+/.exec(version)?.[0] ?? CURRENT;
  return own.localeCompare(release, "en", { numeric: true }) < 0;
}

import { BufferReader, type Long, type Namespace, parse, Root, Service, Type } from "protobufjs";
import type { Init } from "../common/payloads";
import { type ItemError, type Methods, schema } from "../generated/api";

export type Method = keyof Methods;
export type Request<M extends Method> = Init<Methods[M][0]>;
export type Response<M extends Method> = Methods[M][1];

// protobufjs decodes 64-bit integers as Long objects. Its setting for plain numbers is global and
// would affect other libraries in the process, so a private reader converts them instead.
class NumberReader extends BufferReader {
  override int64(): Long {
    const value: Long | number = super.int64();
    return (typeof value === "number"
      ? value
      : value.high * 2 ** 32 + (value.low >>> 0)) as unknown as Long;
  }

  override uint64(): Long {
    return this.int64();
  }
}

function decode<T>(type: Type, bytes: Buffer): T {
  return type.decode(new NumberReader(bytes)) as T;
}

const prepared = new Set<Type>();

/** Makes the unset 64-bit fields of a message, and of the messages in it, read as the number 0. */
function useNumberDefaults(type: Type): Type {
  if (prepared.has(type)) return type;
  prepared.add(type);
  for (const field of type.fieldsArray) {
    if (field.long) Reflect.set(type.ctor.prototype, field.name, 0);
    if (field.resolvedType instanceof Type) useNumberDefaults(field.resolvedType);
  }
  return type;
}

const api = Root.fromJSON(schema).resolveAll().lookup("anvilmq.v1") as Namespace;
const services = api.nestedArray.filter((item) => item instanceof Service);

export function messageType(name: string): Type {
  return api.lookupType(name);
}

/** Returns a method's path, serializer and deserializer, in the order that grpc-js takes them. */
export function describeMethod<M extends Method>(name: M) {
  const service = services.find(({ methods }) => name in methods) as Service;
  const requestType = service.methods[name]?.resolvedRequestType as Type;
  const responseType = useNumberDefaults(service.methods[name]?.resolvedResponseType as Type);
  return [
    `/anvilmq.v1.${service.name}/${name}`,
    (request: Request<M>) => requestType.encode(request).finish() as Buffer,
    (bytes: Buffer) => decode<Response<M>>(responseType, bytes),
  ] as const;
}

// Only the fields of google.rpc.Status and its details that the client reads are declared here.
const statusTypes = parse(`
  syntax = "proto3";
  message Status { repeated Detail details = 3; }
  message Detail { string type = 1; bytes value = 2; }
  message ErrorInfo { string reason = 1; map<string, string> metadata = 3; }
  message RetryInfo { Duration delay = 1; }
  message Duration { int32 seconds = 1; int32 nanos = 2; }
`).root;

export function decodeStatus(bytes: Buffer): Partial<ItemError> {
  const { details } = decode<{ details: { type: string; value: Buffer }[] }>(
    statusTypes.lookupType("Status"),
    bytes,
  );
  const find = <T>(name: string) => {
    const detail = details.find(({ type }) => type.endsWith(`.${name}`));
    return detail && decode<T>(statusTypes.lookupType(name), detail.value);
  };
  const delay = find<{ delay?: { seconds: number; nanos: number } }>("RetryInfo")?.delay;
  return {
    ...find<object>("ErrorInfo"),
    retryAfterMs: delay ? delay.seconds * 1000 + delay.nanos / 1e6 : 0,
  };
}

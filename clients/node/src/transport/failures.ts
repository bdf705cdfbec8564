// Converts the failures of grpc-js to the client's errors.
import { type StatusObject, status } from "@grpc/grpc-js";
import { AnvilError } from "../common/errors";
import { decodeStatus } from "./codec";

const NGINX_REMEDY = "For nginx, set client_max_body_size 0";
export const STREAM_LIMIT_REMEDY = `A proxy may limit the size or the duration of a stream. ${NGINX_REMEDY}. For Traefik, set readTimeout to 0`;
export const NO_RESPONSE_REMEDY =
  "If there is a proxy, it may have lost its connection to the broker. For Traefik, set readIdleTimeout. For HAProxy, use mode tcp";
const EXPIRY_REMEDY =
  "Renew the broker's certificate, or its CA certificate if that has expired. If both are valid, correct this machine's clock";

/**
 * How grpc-js reports a connection that was closed during a call. It gives each of these a
 * different code.
 */
const LOST_CONNECTION = /^(Bandwidth exhausted|Received RST_STREAM|Call cancelled)/;
/** A reset that arrives during a write is reported as a failure of that write. */
const RESET_BY_PROXY = /^(Received RST_STREAM with code 2\b|Write error: .*NGHTTP2_INTERNAL_ERROR)/;
const TOO_LARGE_FOR_PROXY = /^Received HTTP status code 413/;
const NO_ROUTE_IN_PROXY = /^Received HTTP status code 404/;

/** `hasReachedBroker` says whether a broker has responded at this address before. */
export function toError(
  failure: Error & Partial<StatusObject>,
  address: string,
  hasReachedBroker: boolean,
): AnvilError {
  const { code, metadata } = failure;
  const encoded = metadata?.get("grpc-status-details-bin")[0];
  if (Buffer.isBuffer(encoded))
    return new AnvilError({ code, message: failure.details, ...decodeStatus(encoded) });

  const details = failure.details ?? failure.message;
  const describe = (problem: string, as = status.UNAVAILABLE) =>
    new AnvilError({ code: as, message: `${address}: ${problem}` });
  if (TOO_LARGE_FOR_PROXY.test(details)) {
    return describe(
      `a proxy refused the request as too large (HTTP 413). ${NGINX_REMEDY}`,
      status.INVALID_ARGUMENT,
    );
  }
  if (hasReachedBroker && NO_ROUTE_IN_PROXY.test(details)) {
    return describe("a proxy has no route to the broker, and responded with HTTP 404");
  }
  if (RESET_BY_PROXY.test(details))
    return describe(`the connection was lost (${details}). ${STREAM_LIMIT_REMEDY}`);
  if (LOST_CONNECTION.test(details)) return describe(`the connection was lost (${details})`);
  if (details.includes("certificate has expired"))
    return describe(`the certificate has expired. ${EXPIRY_REMEDY}`);
  return describe(details, code);
}

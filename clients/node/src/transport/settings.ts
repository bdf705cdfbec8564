import { readFileSync, statSync } from "node:fs";
import { isIP } from "node:net";
import { checkServerIdentity } from "node:tls";
import { type ChannelCredentials, type ChannelOptions, credentials } from "@grpc/grpc-js";
import { boolean, integer, shape, text } from "../common/validation";

/**
 * The broker's address and the client's credentials. Unset options are read from the environment.
 */
export interface ConnectionOptions {
  /**
   * `host:port`, or `anvilmqs://host:port` for TLS. Defaults to ANVILMQ_URL, and then to
   * `localhost:50051`.
   */
  url?: string;
  /** Bearer token. Defaults to ANVILMQ_TOKEN. */
  token?: string;
  /** A token file, which is read for each new request or stream. Defaults to ANVILMQ_TOKEN_FILE. */
  tokenFile?: string;
  /**
   * CA certificates to trust. Defaults to ANVILMQ_CA_FILE, and then to Node's root certificates.
   */
  caFile?: string;
  /** Certificate for mutual TLS. Defaults to ANVILMQ_CLIENT_CERT_FILE. */
  clientCertFile?: string;
  /**
   * Private key for mutual TLS. Defaults to ANVILMQ_CLIENT_KEY_FILE, and then to the certificate
   * file.
   */
  clientKeyFile?: string;
  /**
   * How long to retry a request while the broker is unavailable, in milliseconds. Defaults to
   * 30,000. If it is unset, a processor's calls also wait for a planned restart of the broker.
   */
  timeout?: number;
  /**
   * Reject a request almost at once if the broker is unreachable, instead of retrying it until the
   * timeout.
   */
  failFast?: boolean;
}

export interface BaseOptions {
  /** Connection options, or just the URL. */
  connection?: ConnectionOptions | string;
  /** The queue's name in the broker becomes `prefix:name`. */
  prefix?: string;
}

export interface Settings extends ConnectionOptions {
  address: string;
  tls: boolean;
  timeout: number;
  /** Whether the user limited how long calls wait, in which case a restart does not extend that. */
  hasOwnTimeout?: boolean;
}

/**
 * The broker recognizes a resent batch for 10 minutes. Resending it later could add its jobs twice.
 */
export const MAX_TIMEOUT_MS = 540_000;
export const DEFAULT_TIMEOUT_MS = 30_000;
/** Marks options whose `timeout` is the default of a compatibility layer. */
const LAYER_TIMEOUT = Symbol("layerTimeout");
const URL_PATTERN = /^(?:(anvilmqs?):\/\/)?([\w.-]+|\[[\da-f:.]+\])(?::(\d+))?\/?$/i;
const USE_URL = 'Use { url: "host:port" }';

function checkToken(token: unknown, path: string): void {
  // This message must not include the value.
  if (typeof token !== "string" || !/^[ -~]+$/.test(token.trim())) {
    throw new TypeError(`${path}: must be one non-empty line of ASCII text`);
  }
}

const checkOptions = shape<ConnectionOptions>(
  {
    url: text,
    token: checkToken,
    tokenFile: text,
    caFile: text,
    clientCertFile: text,
    clientKeyFile: text,
    timeout: integer(1, MAX_TIMEOUT_MS),
    failFast: boolean,
  },
  {
    hints: {
      host: USE_URL,
      port: USE_URL,
      password: "Use token or tokenFile",
      tls: "Use an anvilmqs:// URL",
    },
  },
);

export function readSettings(connection: BaseOptions["connection"]): Settings {
  const options = typeof connection === "string" ? { url: connection } : (connection ?? {});
  checkOptions(options, "connection");
  const { env } = process;
  const url = options.url ?? (env.ANVILMQ_URL || "localhost");
  const [, scheme, host, port = "50051"] = URL_PATTERN.exec(url.trim()) ?? [];
  if (!host || Number(port) < 1 || Number(port) > 65_535) {
    const source = options.url ? "connection.url" : "ANVILMQ_URL";
    throw new TypeError(
      `${source}: must be host:port, anvilmq://host:port or anvilmqs://host:port`,
    );
  }
  const tls = scheme?.toLowerCase() === "anvilmqs";
  if (!tls && (options.caFile || options.clientCertFile || options.clientKeyFile)) {
    throw new TypeError(`connection.url: certificates require TLS. Use anvilmqs://${host}:${port}`);
  }
  const hasToken = options.token || options.tokenFile;
  return {
    address: `${host}:${port}`,
    tls,
    timeout: options.timeout ?? DEFAULT_TIMEOUT_MS,
    failFast: options.failFast,
    hasOwnTimeout:
      options.failFast || (options.timeout !== undefined && !(LAYER_TIMEOUT in options)),
    token: hasToken ? options.token : env.ANVILMQ_TOKEN,
    tokenFile: hasToken ? options.tokenFile : env.ANVILMQ_TOKEN_FILE,
    caFile: options.caFile ?? env.ANVILMQ_CA_FILE,
    clientCertFile: options.clientCertFile ?? env.ANVILMQ_CLIENT_CERT_FILE,
    clientKeyFile: options.clientKeyFile ?? env.ANVILMQ_CLIENT_KEY_FILE,
  };
}

/**
 * Makes calls wait as long as possible for the end of an outage, unless the options have a timeout.
 */
export function withLongTimeout(connection: BaseOptions["connection"]): BaseOptions["connection"] {
  const options = typeof connection === "string" ? { url: connection } : (connection ?? {});
  checkOptions(options, "connection");
  if (options.timeout !== undefined) return { ...options };
  const defaults = { timeout: MAX_TIMEOUT_MS, [LAYER_TIMEOUT]: true };
  return { ...options, ...defaults };
}

/**
 * Returns whether the broker is this machine or a Kubernetes Service, which an HTTP proxy cannot
 * reach.
 */
export function isLocal({ address }: Settings): boolean {
  return /^(127(\.\d+){3}|\[[0:]+1\]|(.+\.)?localhost|.+\.(svc|cluster\.local))\.?:\d+$/i.test(
    address,
  );
}

export function readToken(settings: Settings): string | undefined {
  const token = settings.token || readFile(settings, "tokenFile")?.toString();
  if (token !== undefined)
    checkToken(token, settings.token ? "ANVILMQ_TOKEN" : "connection.tokenFile");
  return token?.trim();
}

/** Returns a value that changes whenever one of the TLS files does. */
export function certificatesVersion({
  tls,
  caFile,
  clientCertFile,
  clientKeyFile,
}: Settings): string {
  const paths = tls ? [caFile, clientCertFile, clientKeyFile] : [];
  return paths.map((path) => path && statSync(path, { throwIfNoEntry: false })?.ctimeMs).join();
}

/** Returns the broker's IP address, or undefined if it is identified by a host name. */
export function ipAddress({ address }: Settings): string | undefined {
  const host = address.replace(/^\[|\]?:\d+$/g, "");
  return isIP(host) ? host : undefined;
}

/**
 * grpc-js always sends the host as the TLS server name, which Node.js refuses for an IP address.
 * These options send a placeholder instead, and `readCredentials` verifies the real address.
 */
export function serverNameOptions(settings: Settings): ChannelOptions {
  const needsPlaceholder = settings.tls && ipAddress(settings) !== undefined;
  return needsPlaceholder ? { "grpc.ssl_target_name_override": "anvilmq.invalid" } : {};
}

export function readCredentials(settings: Settings): ChannelCredentials {
  if (!settings.tls) return credentials.createInsecure();
  const roots = readFile(settings, "caFile");
  if (roots && !roots.includes("CERTIFICATE-----")) {
    throw new TypeError(`connection.caFile: ${settings.caFile} does not contain a PEM certificate`);
  }
  const certificate = readFile(settings, "clientCertFile");
  const key = readFile(settings, "clientKeyFile") ?? certificate;
  try {
    const ip = ipAddress(settings);
    if (!ip) return credentials.createSsl(roots, key, certificate);
    return credentials.createSsl(roots, key, certificate, {
      checkServerIdentity: (_placeholder, peer) => checkServerIdentity(ip, peer),
    });
  } catch (cause) {
    throw new TypeError(
      "connection.clientCertFile: must be a PEM certificate that matches clientKeyFile",
      { cause },
    );
  }
}

function readFile(
  settings: Settings,
  option: keyof Settings & `${string}File`,
): Buffer | undefined {
  const path = settings[option];
  try {
    return path ? readFileSync(path) : undefined;
  } catch (cause) {
    throw new TypeError(`connection.${option}: cannot be read (${(cause as Error).message})`, {
      cause,
    });
  }
}

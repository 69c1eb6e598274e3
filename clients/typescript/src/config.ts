// Endpoints and credentials, from options, the environment and the directory of a Secret.

import { X509Certificate } from "node:crypto";
import { existsSync, readFileSync, statSync } from "node:fs";
import { join } from "node:path";
import { createSecureContext } from "node:tls";
import { isDeepStrictEqual } from "node:util";

import { notApplied } from "./errors.js";

/** Explicit options take precedence over the files in `secretDir`. */
export interface ClientOptions {
  /** URLs or HOST:PORT, as a list or separated by commas. */
  endpoints?: string | readonly string[];
  /** The directory of a mounted Secret. The client reloads its files when they change. */
  secretDir?: string;
  caFile?: string;
  certFile?: string;
  keyFile?: string;
  /** The name that the members' certificates must have, if it is not the host of the endpoint. */
  serverName?: string;
  username?: string;
  password?: string;
  /** How long a call is retried. The default is 30,000. */
  timeoutMs?: number;
}

export interface Config extends ClientOptions {
  prefersTls?: boolean;
}

export interface Endpoint {
  readonly host: string;
  readonly port: number;
  readonly isSecure: boolean;
}

/** A configuration with the contents of its files. Absent values are empty. */
export interface Settings {
  readonly endpoints: readonly Endpoint[];
  readonly serverName: string;
  readonly ca: string;
  readonly cert: string;
  readonly key: string;
  readonly username: string;
  readonly password: string;
}

const DEFAULT_PORT = 2379;

/** Completes options that name neither endpoints nor a Secret. `quoratectl lock` exports the ETCDCTL variables. */
export function withEnvironment(options: ClientOptions, env = process.env): Config {
  if (options.endpoints?.length || options.secretDir) return options;
  const { QUORATE_FENCE: fence, QUORATE_ENDPOINTS: endpoints, QUORATE_SECRET_DIR: secretDir } = env;
  // `quoratectl lock` does not export its default endpoint.
  const inherited = env.ETCDCTL_ENDPOINTS || (fence && !secretDir ? `127.0.0.1:${DEFAULT_PORT}` : "");
  if (endpoints || (secretDir && !fence) || !inherited) return { ...options, endpoints, secretDir };
  const user = env.ETCDCTL_USER ?? "";
  const [username, ...passwordParts] = env.ETCDCTL_PASSWORD ? [user, env.ETCDCTL_PASSWORD] : user.split(":");
  return {
    endpoints: inherited,
    caFile: options.caFile || env.ETCDCTL_CACERT,
    certFile: options.certFile || env.ETCDCTL_CERT,
    keyFile: options.keyFile || env.ETCDCTL_KEY,
    serverName: options.serverName || env.QUORATE_TLS_SERVER_NAME,
    username: options.username || username,
    password: options.password || passwordParts.join(":"),
    prefersTls: env.ETCDCTL_INSECURE_TRANSPORT === "false",
  };
}

/** Reads the files. Returns `current` if they have not changed. */
export function loadSettings(config: Config, current?: Settings): Settings {
  try {
    let found = readSettings(config);
    if (current && isDeepStrictEqual(found, current)) return current;
    // Read until two consecutive results are equal, so that all files are from one version of the Secret.
    for (let again = readSettings(config); !isDeepStrictEqual(again, found); again = readSettings(config)) {
      found = again;
    }
    validate(found);
    return found;
  } catch (error) {
    throw notApplied("CONFIGURATION", (error as Error).message);
  }
}

export function addressOf({ host, port }: Pick<Endpoint, "host" | "port">): string {
  return host.includes(":") ? `[${host}]:${port}` : `${host}:${port}`;
}

function readSettings(config: Config): Settings {
  const { secretDir } = config;
  if (secretDir && !statSync(secretDir, { throwIfNoEntry: false })?.isDirectory()) {
    throw new Error(`secretDir ${secretDir} is not a directory: pass the directory in which the Secret is mounted`);
  }
  const read = (name: string, explicit?: string): string => {
    const path = explicit || (secretDir && join(secretDir, name));
    if (!path || (!explicit && !existsSync(path))) return "";
    const text = readText(path);
    // Ignoring an empty ca.crt would select plain text or the default trust store.
    if ((explicit || name === "ca.crt") && !text.trim()) throw new Error(`${path} is empty: write PEM text to it`);
    return text;
  };
  const ca = normalizedPem(read("ca.crt", config.caFile));
  const cert = normalizedPem(read("tls.crt", config.certFile));
  const isSecure = Boolean(ca || cert || config.serverName || config.prefersTls);
  const endpoints = [config.endpoints ?? []].flat().join(",") || read("endpoints");
  return {
    endpoints: (endpoints.match(/[^\s,]+/g) ?? []).map((text) => parseEndpoint(text, isSecure)),
    serverName: config.serverName ?? "",
    ca,
    cert,
    key: normalizedPem(read("tls.key", config.keyFile)),
    username: config.username || read("username"),
    password: config.password || read("password"),
  };
}

/** Reads UTF-8, or the UTF-16 that PowerShell writes, without byte order marks and final line breaks. */
function readText(path: string): string {
  const data = readFileSync(path);
  const text = data.toString(data[0] === 0xff && data[1] === 0xfe ? "utf16le" : "utf8");
  return text.replaceAll("\ufeff", "").replace(/[\r\n]+$/, "");
}

/** Removes indentation, and separates files that were concatenated without a line break. */
function normalizedPem(text: string): string {
  const lines = text.replaceAll("----------", "-----\n-----").split("\n");
  return lines.flatMap((line) => (line.trim() ? `${line.trim()}\n` : [])).join("");
}

function parseEndpoint(text: string, isSecure: boolean): Endpoint {
  if (text.includes("@")) throw new Error("an endpoint contains credentials: pass username and password instead");
  const match = /^(?:(https?):\/\/)?(?:\[([0-9a-f:.]+)\]|([\w.-]+))(?::(\d+))?\/*$/i.exec(text);
  const host = match?.[2] ?? match?.[3];
  const port = Number(match?.[4] ?? DEFAULT_PORT);
  if (!host || port < 1 || port > 65535) {
    throw new Error(`invalid endpoint "${text}": write HOST:PORT, http://HOST:PORT or https://HOST:PORT`);
  }
  return { host, port, isSecure: match?.[1] ? match[1].toLowerCase() === "https" : isSecure };
}

function validate({ endpoints, ca, cert, key, username, password }: Settings): void {
  if (endpoints.length === 0) {
    throw new Error("no endpoints: pass endpoints or secretDir, or set QUORATE_ENDPOINTS or QUORATE_SECRET_DIR");
  }
  if (!username !== !password) throw new Error("set both username and password, or neither");
  if (!cert !== !key) throw new Error("set both tls.crt (certFile) and tls.key (keyFile), or neither");
  try {
    if (ca) new X509Certificate(ca);
  } catch {
    throw new Error("ca.crt (caFile) contains no valid PEM certificate: use the cluster's CA certificate");
  }
  try {
    if (cert) createSecureContext({ cert, key });
  } catch (error) {
    throw new Error(`tls.crt (certFile) and tls.key (keyFile) are not a usable pair: ${(error as Error).message}`);
  }
}

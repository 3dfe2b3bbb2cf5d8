// The settings of a client, from its options and the environment variables of the command line.

import { isIPv4 } from "node:net";
import { atLeast } from "./encoding.js";
import { readSmallFile, TOO_LARGE } from "./files.js";
import { TIMEOUT_DEFAULT_MS } from "./limits.js";
import { checkNamespace } from "./paths.js";
import { TlsFiles } from "./tls.js";

/** The options of `connect`. Each takes precedence over its environment variable. */
export interface ConnectOptions {
  /**
   * `HOST:PORT` or URLs, as a list or with commas. With a token, `HOST:PORT` beyond loopback means HTTPS.
   * Default: `TETRARCH_ENDPOINTS`, or `127.0.0.1:7101`.
   */
  endpoints?: string | readonly string[] | undefined;
  /** Default: `TETRARCH_NS`, or `default`. */
  namespace?: string | undefined;
  /** The time for one call with its retries. Default: 5 seconds. */
  timeoutMs?: number | undefined;
  /** Default: `TETRARCH_TOKEN`. */
  token?: string | undefined;
  /** A file with the token, which is read again after a 401. Default: `TETRARCH_TOKEN_FILE`. */
  tokenFile?: string | undefined;
  /** The certificate authorities to trust instead of the default ones. Default: `TETRARCH_CA_FILE`. */
  caFile?: string | undefined;
  /** The client's certificate. Default: `TETRARCH_CERT_FILE`. */
  certFile?: string | undefined;
  /** The key of that certificate. Default: `TETRARCH_KEY_FILE`. */
  keyFile?: string | undefined;
  /** Never uses the addresses that nodes advertise. Default: `TETRARCH_ENDPOINTS_ONLY`. */
  endpointsOnly?: boolean | undefined;
}

/** Checked settings, with the contents of their files. */
export interface Settings {
  endpoints: string[];
  endpointsOnly: boolean;
  /** Whether an endpoint uses TLS. Then all advertised addresses do. */
  usesTls: boolean;
  namespace: string;
  timeoutMs: number;
  token: Token;
  tls: TlsFiles;
}

/** The bearer token, if there is one. Printing this object does not show it. */
export class Token {
  #text: string | undefined;
  readonly #file: string | undefined;

  constructor(text?: string, file?: string) {
    this.#text = text === undefined ? undefined : checkToken(text);
    this.#file = file;
  }

  get header(): string | undefined {
    return this.#text && `Bearer ${this.#text}`;
  }

  get isFromFile(): boolean {
    return Boolean(this.#file);
  }

  async reload(): Promise<void> {
    try {
      if (this.#file) this.#text = checkToken(await readSmallFile(this.#file));
    } catch {
      // The file may be in the middle of its replacement. The caller reports the node's refusal.
    }
  }
}

export async function loadSettings(
  options: ConnectOptions,
  env: Record<string, string | undefined>,
): Promise<Settings> {
  const tls = await TlsFiles.load(
    options.caFile || env.TETRARCH_CA_FILE,
    options.certFile || env.TETRARCH_CERT_FILE,
    options.keyFile || env.TETRARCH_KEY_FILE,
  );
  const hasTls = !tls.isEmpty;

  const tokenFile = options.tokenFile || (options.token ? undefined : env.TETRARCH_TOKEN_FILE);
  const text = tokenFile ? await readTokenFile(tokenFile) : options.token || env.TETRARCH_TOKEN || undefined;
  const token = new Token(text, tokenFile);

  const listed = options.endpoints || env.TETRARCH_ENDPOINTS || "127.0.0.1:7101";
  const names = (typeof listed === "string" ? listed.split(",") : listed).map((name) => name.trim()).filter(Boolean);
  const endpoints = names.map((name) => {
    const url = baseUrl(name, hasTls || (token.header && !isLoopback(name)) ? "https" : "http");
    if (url) return url;
    throw new RangeError("an endpoint must be HOST:PORT, or an HTTP or HTTPS URL without credentials and query");
  });
  if (endpoints.length === 0) throw new RangeError("there must be at least one endpoint");
  if (hasTls && token.header && endpoints.some((url) => url.startsWith("http:"))) {
    throw new RangeError("an http:// endpoint would get the token unencrypted; use https://");
  }
  return {
    endpoints: [...new Set(endpoints)],
    endpointsOnly: options.endpointsOnly ?? !/^(|0|f|false|n|no|off)$/i.test(env.TETRARCH_ENDPOINTS_ONLY ?? ""),
    usesTls: endpoints.some((url) => url.startsWith("https:")),
    namespace: checkNamespace(options.namespace ?? (env.TETRARCH_NS || "default")),
    timeoutMs: atLeast(1, "timeoutMs", options.timeoutMs ?? TIMEOUT_DEFAULT_MS),
    token,
    tls,
  };
}

/** Returns the URL for an address that a node has named, or null if it is invalid. */
export function advertisedUrl({ endpoints, usesTls, token }: Settings, advertised: string): string | null {
  const address = advertised.replace(/^https?:\/\//, "");
  // Endpoints on loopback, such as a tunnel, do not permit plain HTTP on the network.
  const needsTls = usesTls || (token.header && endpoints.every(isLoopback) && !isLoopback(address));
  return baseUrl(address, needsTls ? "https" : "http");
}

function isLoopback(address: string): boolean {
  const url = baseUrl(address, "http");
  const host = url ? new URL(url).hostname : "";
  return host === "localhost" || host === "[::1]" || (isIPv4(host) && host.startsWith("127."));
}

async function readTokenFile(file: string): Promise<string> {
  const read = await readSmallFile(file).catch((error: NodeJS.ErrnoException) => error);
  if (typeof read === "string") return read;
  // Node's error has the name, which may be a token in the wrong place.
  const reason = read.code === "EFBIG" ? TOO_LARGE : read.code;
  throw Object.assign(new Error(`cannot read the token file: ${reason}`), { code: read.code });
}

/** Returns an address as a URL without a final slash, or null if it is invalid. */
function baseUrl(address: string, scheme: string): string | null {
  const hasScheme = address.includes("://");
  const text = hasScheme ? address : `${scheme}://${address}`;
  if (!URL.canParse(text) || !(hasScheme || /:\d+(\/|$)/.test(address))) return null;
  const url = new URL(text);
  if (!/^https?:$/.test(url.protocol) || url.username || url.password || url.search || url.hash) return null;
  return url.origin + url.pathname.replace(/\/+$/, "");
}

function checkToken(text: string): string {
  // `trim` also removes a byte order mark.
  const token = text.trim();
  if (/^[!-~]+$/.test(token)) return token;
  throw new RangeError("a token has printable characters without spaces; was the right file read?");
}

// One request to one address, within a time limit.

import { onAbort, Scope } from "./abort.js";
import { readBody, readLines } from "./body.js";
import type { Clock } from "./clock.js";
import { decodeText, parseObject } from "./encoding.js";
import { createError, errorOfResponse, TetrarchError } from "./errors.js";
import { BACKGROUND_REQUEST_MS, BODY_BYTES_MAX, PROBLEM_BYTES_MAX } from "./limits.js";
import type { Token } from "./settings.js";
import { Stream } from "./stream.js";
import { CertificateRefusal, type Chunks, type RawResponse, type Transport } from "./transport.js";
import { required } from "./wire.js";

export const NDJSON = "application/x-ndjson";
export const JSON_HEADERS = { "content-type": "application/json" };

/** The ETag of a web server's file can have the same form. It then begins with a time of eight digits. */
const NODE_ETAG = /^"(?!\d{8}-)[1-9]\d*-\d+(-entry)?"$/;
/** The path of a single key. */
const KEY_PATH = /^\/v1\/ns\/[^/]+\/(keys\/|key\?)/;

export interface Request {
  method?: "GET" | "PUT" | "POST" | "PATCH" | "DELETE";
  path: string;
  headers?: Record<string, string | null | undefined>;
  body?: Uint8Array | string;
  /** Whether the request may change something. */
  isWrite?: boolean;
  /** Leaves the body of a success in `Reply.stream`. The time limit then ends with the headers. */
  isStream?: boolean;
  /** Receives the body of a success line by line. */
  onLine?(line: Uint8Array): void;
  /** Runs if the time ends between the headers of the response and the end of its body. */
  onSlowBody?(): void;
  /** Runs if a success turns out not to be a node's. */
  onBadResponse?(): void;
}

/** A response of any status. */
export class Reply {
  readonly status: number;
  /** Whether this can be a node's success. 300 is the status of a key with siblings. */
  readonly isSuccess: boolean;
  body: Uint8Array = new Uint8Array();
  stream: Stream | null = null;

  constructor(
    readonly address: string,
    private readonly request: Request,
    private readonly response: RawResponse,
  ) {
    this.status = response.status;
    this.isSuccess = this.status <= 300 && this.#mayBeOfNode();
  }

  #mayBeOfNode(): boolean {
    if (hasNodeHeader(this.response.headers)) return true;
    // Any body may be a value, and a write needs none. For other calls, reading the body shows the rest.
    if (KEY_PATH.test(this.request.path)) return NODE_ETAG.test(this.etag ?? "");
    return !this.header("content-type")?.startsWith("text/html");
  }

  /** Whether the status is a success's, but a proxy may have answered and forwarded nothing. */
  get isProxySuccess(): boolean {
    return this.status <= 300 && !this.isSuccess;
  }

  /** Whether the node or its proxy has failed, as opposed to refusing the request. */
  get isServerFailure(): boolean {
    return this.status >= 500 || this.isProxySuccess;
  }

  /** The ETag, without the mark that a compressing proxy adds. */
  get etag(): string | null {
    return this.header("etag")?.replace(/^W\//, "") ?? null;
  }

  header(name: string): string | null {
    return this.response.headers.get(name) ?? null;
  }

  number(name: string): number | null {
    const text = this.header(name) ?? "";
    return /^\d+$/.test(text) ? Number(text) : null;
  }

  /** Converts the JSON of a success. A body on which `convert` fails is a `bad_response`. */
  parse<Wire, Result>(convert: (body: Wire) => Result): Result {
    try {
      return convert(JSON.parse(decodeText(this.body)) as Wire);
    } catch (cause) {
      throw this.unusable("bad_response", "an unknown body; is it a Tetrarch node?", cause);
    }
  }

  /** For a call that needs no result: without a node's headers, the JSON body must have this member. */
  checkOrigin(member: string): void {
    if (!hasNodeHeader(this.response.headers)) this.parse((body: Record<string, unknown>) => required(body[member]));
  }

  /** Returns the error of the response, or null for a node's success. */
  error(): TetrarchError | null {
    if (this.isSuccess) return null;
    return this.isProxySuccess ? this.#proxyError("unknown") : errorOfResponse(this.status, parseObject(this.body));
  }

  /** Returns the error for a success whose content cannot be used. */
  unusable(code: string, what: string, cause?: unknown): TetrarchError {
    if (code === "bad_response") this.request.onBadResponse?.();
    const isOfNode = hasNodeHeader(this.response.headers);
    const outcomeOfWrite = isOfNode ? "applied" : "unknown";
    const outcome = this.request.isWrite ? outcomeOfWrite : "not_applied";
    if (code === "bad_response" && !isOfNode) return this.#proxyError(outcome);
    return createError({ code, outcome, status: this.status, detail: `${this.address} sent ${what}`, cause });
  }

  #proxyError(outcome: TetrarchError["outcome"]): TetrarchError {
    const { address, status } = this;
    const cause = "none of a node's headers, so a proxy may have sent it";
    const advice = "check the endpoint: a proxy must pass on Request-Id and KV-*, and a mock must send a Request-Id";
    const detail = `${address} answered HTTP ${status} with ${cause}; ${advice}`;
    return createError({ code: "bad_response", outcome, status, detail, isProxySuccess: true });
  }
}

/** Sends single requests. */
export class Http {
  /** The open streams, with their addresses. */
  readonly #streams = new Map<Stream, string>();

  constructor(
    private readonly transport: Transport,
    readonly clock: Clock,
    private readonly token: Token,
    readonly closed: AbortSignal,
  ) {}

  /** Returns the response, or throws `unreachable` if nothing was sent, and `no_response` otherwise. */
  async send(address: string, request: Request, ms: number, signals: (AbortSignal | undefined)[]): Promise<Reply> {
    const headers = checkHeaders({
      accept: "*/*",
      "user-agent": "tetrarch-typescript",
      "accept-encoding": "identity",
      "request-timeout": request.isStream ? null : `${Math.max(1, Math.floor(ms * 0.9))}ms`,
      ...request.headers,
    });
    const scope = new Scope(...signals);
    let hasHeaders = false;
    const cancelTimer = this.clock.after(ms, () => {
      if (hasHeaders) request.onSlowBody?.();
      scope.abort(new Error("timed out"));
    });
    let isSent = false;
    try {
      const response = await this.transport.send(address, {
        method: request.method ?? "GET",
        path: request.path,
        headers,
        body: request.body,
        signal: scope.signal,
        onSend: () => (isSent = true),
      });
      hasHeaders = true;
      const reply = new Reply(address, request, response);
      if (reply.isSuccess && request.isStream) {
        reply.stream = this.#openStream(address, response.chunks, scope);
      } else {
        await receive(request, reply, response.chunks);
        scope.detach();
      }
      return reply;
    } catch (cause) {
      const isOfBody = cause instanceof TetrarchError && !scope.signal.aborted;
      scope.abort();
      if (isOfBody) throw cause;
      if (!signals.some((signal) => signal?.aborted)) {
        if (cause instanceof TypeError && !isSent) {
          throw new TypeError(`the HTTP library failed: ${cause.message}; the client needs Node.js`, { cause });
        }
        this.#distrust(address);
      }
      throw silence(address, isSent, cause);
    } finally {
      cancelTimer();
    }
  }

  /** Reads a path for a background task. Returns null without a response. */
  ask(address: string, path: string, as: "user" | "anonymous"): Promise<Reply | null> {
    const headers = { authorization: as === "user" ? this.token.header : null };
    return this.send(address, { path, headers }, BACKGROUND_REQUEST_MS, [this.closed]).catch(() => null);
  }

  /** Closes the idle connections to an address, so that the next request reads the TLS files again. */
  discardIdle(address: string): void {
    this.transport.discardIdle(address);
  }

  #openStream(address: string, chunks: Chunks, scope: Scope): Stream {
    const stream = new Stream(this.clock, chunks, scope.abort.bind(scope), () => this.#distrust(address));
    this.#streams.set(stream, address);
    onAbort(scope.signal, () => this.#streams.delete(stream));
    return stream;
  }

  /** What has cut one connection, such as a frozen node or a load balancer's failover, has probably cut all. */
  #distrust(address: string): void {
    this.transport.discardIdle(address);
    this.#streams.forEach((at, stream) => at === address && stream.suspect());
  }
}

function hasNodeHeader(headers: RawResponse["headers"]): boolean {
  return headers.has("request-id") || [...headers.keys()].some((name) => name.startsWith("kv-"));
}

async function receive(request: Request, reply: Reply, chunks: Chunks): Promise<void> {
  if (reply.isSuccess && request.onLine) {
    for await (const line of readLines(chunks)) request.onLine(line);
    return;
  }
  const body = await readBody(chunks, reply.isSuccess ? BODY_BYTES_MAX : PROBLEM_BYTES_MAX);
  if (body) reply.body = body;
  else if (reply.isSuccess) throw reply.unusable("too_large", `more than ${BODY_BYTES_MAX} bytes`);
}

function checkHeaders(headers: NonNullable<Request["headers"]>): Record<string, string> {
  const present: Record<string, string> = {};
  for (const [name, value] of Object.entries(headers)) {
    if (value === null || value === undefined) continue;
    if (!/^[ -~]+$/.test(value)) throw new RangeError(`the value for ${name} must be printable ASCII, and not empty`);
    present[name] = value;
  }
  return present;
}

function silence(address: string, isSent: boolean, cause: unknown): TetrarchError {
  if (cause instanceof CertificateRefusal) {
    const detail = `${address} ${cause.message}`;
    if (isSent && !cause.isOfHandshake) return createError({ code: "no_response", outcome: "unknown", detail, cause });
    return createError({ code: "unreachable", outcome: "not_applied", detail, cause });
  }
  const reason = String(cause instanceof AggregateError ? cause.errors[0] : cause);
  return createError(
    isSent
      ? { code: "no_response", outcome: "unknown", detail: `${address} did not respond: ${reason}`, cause }
      : { code: "unreachable", outcome: "not_applied", detail: `${address} cannot be reached: ${reason}`, cause },
  );
}

// Requests and responses on undici's dispatcher API, which costs far less CPU than `fetch`.

import { pipeline, Readable } from "node:stream";
import { createBrotliDecompress, createUnzip } from "node:zlib";
import type { Dispatcher } from "undici";
import { onAbort } from "./abort.js";
import { CACHE_ENTRIES_MAX, UNREAD_BYTES_MAX } from "./limits.js";
import { Pool, type Connection } from "./pool.js";
import type { Settings } from "./settings.js";

export interface RawRequest {
  method: Dispatcher.HttpMethod;
  path: string;
  headers: Record<string, string>;
  body: Uint8Array | string | undefined;
  /** Ends the request and the body of its response. An aborted request is not sent later. */
  signal: AbortSignal;
  /** Runs before `send` settles, unless it is certain that no byte of the request was written. */
  onSend(): void;
}

export interface RawResponse {
  status: number;
  headers: ReadonlyMap<string, string>;
  chunks: Chunks;
}

/** The server has ended a TLS connection because of the client's certificate. */
export class CertificateRefusal extends Error {
  constructor(
    message: string,
    /** Whether the connection had carried no earlier request. Only then is it certain that the server has read none. */
    readonly isOfHandshake: boolean,
    options: ErrorOptions,
  ) {
    super(message, options);
  }
}

export type Chunks = AsyncIterable<Uint8Array> | Iterable<Uint8Array>;

/** Sends requests, without retries or redirects. */
export interface Transport {
  send(address: string, request: RawRequest): Promise<RawResponse>;
  /** Closes the connections to an address that no request is using. */
  discardIdle(address: string): void;
  close(): void;
}

export function createTransport({ scheme, tls }: Settings): Transport {
  if (scheme === "https") tls.context();
  const pools = new Map<string, Pool>();
  let isClosed = false;
  const addPool = (address: string): Pool => {
    if (pools.size >= CACHE_ENTRIES_MAX) pools.forEach((pool, at) => pool.isEmpty && pools.delete(at));
    const pool = new Pool(address, tls);
    pools.set(address, pool);
    return pool;
  };
  return {
    async send(address, request) {
      request.signal.throwIfAborted();
      if (isClosed) throw new Error("the client is closed");
      const pool = pools.get(address) ?? addPool(address);
      let connection: Connection | undefined;
      try {
        connection = pool.takeIdle() ?? (await pool.open(request.signal));
        return await new Exchange(pool, connection, request).run();
      } catch (error) {
        // With TLS 1.3, the refusal arrives after the client's handshake is complete.
        const cause = connection?.socket.errored ?? error;
        const explanation = tls.explainRefusal(cause);
        const isOfHandshake = (connection?.requestsSent ?? 0) <= 1;
        throw explanation ? new CertificateRefusal(explanation, isOfHandshake, { cause }) : error;
      }
    },
    discardIdle: (address) => pools.get(address)?.discardIdle(),
    close() {
      isClosed = true;
      pools.forEach((pool) => pool.close());
    },
  };
}

/** One request on one connection. It frees the connection at the end of the response, and closes it on any error. */
class Exchange implements Dispatcher.DispatchHandlers {
  #respond: (response: RawResponse) => void = () => {};
  #reject: (error: unknown) => void = () => {};
  #unsubscribe = () => {};
  #resume = () => {};
  #wakeReader = () => {};
  readonly #unread: Buffer[] = [];
  #unreadBytes = 0;
  #end: "complete" | { error: unknown } | null = null;

  constructor(
    private readonly pool: Pool,
    private readonly connection: Connection,
    private readonly request: RawRequest,
  ) {}

  run(): Promise<RawResponse> {
    const { method, path, headers, body, signal } = this.request;
    return new Promise((resolve, reject) => {
      this.#respond = resolve;
      this.#reject = reject;
      this.#unsubscribe = onAbort(signal, () => this.onError(signal.reason));
      try {
        this.connection.http.dispatch({ method, path: this.pool.basePath + path, headers, body }, this);
      } catch (error) {
        this.onError(error);
      }
    });
  }

  /** undici calls this just before it writes the request. */
  onConnect(abort: () => void): void {
    if (this.#end) return abort();
    this.connection.requestsSent++;
    this.request.onSend();
  }

  onHeaders(status: number, fields: Buffer[], resume: () => void): boolean {
    if (status < 200) return true;
    const headers = new Map<string, string>();
    for (let at = 0; at < fields.length; at += 2) {
      const name = fields[at]!.toString("latin1").toLowerCase();
      const value = fields[at + 1]!.toString("latin1").trimEnd();
      headers.set(name, headers.has(name) ? `${headers.get(name)}, ${value}` : value);
    }
    this.#resume = resume;
    const encoding = status === 204 ? undefined : headers.get("content-encoding");
    this.#respond({ status, headers, chunks: decompress(this.#read(), encoding) });
    return true;
  }

  onData(chunk: Buffer): boolean {
    // undici cannot pause at the empty chunk with which it resumes.
    if (chunk.length === 0) return true;
    this.#unread.push(chunk);
    this.#unreadBytes += chunk.length;
    this.#wakeReader();
    return this.#unreadBytes < UNREAD_BYTES_MAX;
  }

  onComplete(): void {
    // Only after this call does undici close a connection that cannot be used again.
    if (this.#finish("complete")) void Promise.resolve().then(() => this.pool.release(this.connection));
  }

  onError(error: unknown): void {
    if (!this.#finish({ error })) return;
    this.connection.socket.destroy();
    this.#reject(error);
  }

  #finish(end: "complete" | { error: unknown }): boolean {
    if (this.#end) return false;
    this.#end = end;
    this.#unsubscribe();
    this.#wakeReader();
    return true;
  }

  async *#read(): AsyncGenerator<Uint8Array> {
    try {
      for (;;) {
        const chunk = this.#unread.shift();
        if (chunk) {
          this.#unreadBytes -= chunk.length;
          yield chunk;
        } else if (this.#end) {
          if (this.#end === "complete") return;
          throw this.#end.error;
        } else {
          await new Promise<void>((resolve) => {
            this.#wakeReader = resolve;
            this.#resume();
          });
        }
      }
    } finally {
      if (!this.#end) this.onError(new Error("the rest of the body is not wanted"));
    }
  }
}

/** A proxy may compress a body although the request forbids it. */
function decompress(chunks: AsyncIterable<Uint8Array>, encoding = "identity"): Chunks {
  if (/^identity$/i.test(encoding)) return chunks;
  return pipeline(Readable.from(chunks), /^br$/i.test(encoding) ? createBrotliDecompress() : createUnzip(), () => {});
}

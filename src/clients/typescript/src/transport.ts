// Requests and responses on undici's dispatcher API, which costs far less CPU than `fetch`.

import { pipeline, Readable } from "node:stream";
import { createBrotliDecompress, createUnzip } from "node:zlib";
import type { Dispatcher } from "undici";
import { onAbort } from "./abort.js";
import { CACHE_ENTRIES_MAX, UNREAD_BYTES_MAX } from "./limits.js";
import { Pool, type Connection } from "./pool.js";
import type { Settings } from "./settings.js";
import { isPlainResponse } from "./tls.js";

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

/** The headers as undici parses them: names in lower case, and an array for a name that is repeated. */
type HeaderFields = Record<string, string | string[] | undefined>;

/** Sends requests, without retries or redirects. */
export interface Transport {
  send(address: string, request: RawRequest): Promise<RawResponse>;
  /** Closes the connections to an address that no request is using. */
  discardIdle(address: string): void;
  close(): void;
}

export function createTransport({ usesTls, tls }: Settings): Transport {
  if (usesTls) tls.context();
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
        if (isPlainResponse(cause)) {
          const plain = address.replace("https:", "http:");
          const advice = `to send requests and the token unencrypted, write ${plain}`;
          throw new Error(`it does not speak TLS; ${advice}`, { cause: error });
        }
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
class Exchange implements Dispatcher.DispatchHandler {
  readonly #response = Promise.withResolvers<RawResponse>();
  #unsubscribe = () => {};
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
    this.#unsubscribe = onAbort(signal, () => this.#fail(signal.reason));
    try {
      this.connection.http.dispatch({ method, path: this.pool.basePath + path, headers, body }, this);
    } catch (error) {
      this.#fail(error);
    }
    return this.#response.promise;
  }

  /** undici calls this just before it writes the request. */
  onRequestStart(controller: Dispatcher.DispatchController): void {
    if (this.#end) return controller.abort(new Error("the request has ended"));
    this.connection.requestsSent++;
    this.request.onSend();
  }

  onResponseStart(controller: Dispatcher.DispatchController, status: number, fields: HeaderFields): void {
    if (status < 200) return;
    const headers = new Map<string, string>();
    for (const [name, value = ""] of Object.entries(fields)) {
      headers.set(name, Array.isArray(value) ? value.map((one) => one.trimEnd()).join(", ") : value.trimEnd());
    }
    const encoding = status === 204 ? undefined : headers.get("content-encoding");
    this.#response.resolve({ status, headers, chunks: decompress(this.#read(controller), encoding) });
  }

  onResponseData(controller: Dispatcher.DispatchController, chunk: Buffer): void {
    // undici cannot pause at the empty chunk with which it resumes.
    if (chunk.length === 0) return;
    this.#unread.push(chunk);
    this.#unreadBytes += chunk.length;
    this.#wakeReader();
    if (this.#unreadBytes >= UNREAD_BYTES_MAX) controller.pause();
  }

  onResponseEnd(): void {
    // Only after this call does undici close a connection that cannot be used again.
    if (this.#finish("complete")) void Promise.resolve().then(() => this.pool.release(this.connection));
  }

  onResponseError(_: Dispatcher.DispatchController, error: Error): void {
    this.#fail(error);
  }

  #fail(error: unknown): void {
    if (!this.#finish({ error })) return;
    this.connection.socket.destroy();
    this.#response.reject(error);
  }

  #finish(end: "complete" | { error: unknown }): boolean {
    if (this.#end) return false;
    this.#end = end;
    this.#unsubscribe();
    this.#wakeReader();
    return true;
  }

  async *#read(controller: Dispatcher.DispatchController): AsyncGenerator<Uint8Array> {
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
            controller.resume();
          });
        }
      }
    } finally {
      if (!this.#end) this.#fail(new Error("the rest of the body is not wanted"));
    }
  }
}

/** A proxy may compress a body although the request forbids it. */
function decompress(chunks: AsyncIterable<Uint8Array>, encoding = "identity"): Chunks {
  if (/^identity$/i.test(encoding)) return chunks;
  return pipeline(Readable.from(chunks), /^br$/i.test(encoding) ? createBrotliDecompress() : createUnzip(), () => {});
}

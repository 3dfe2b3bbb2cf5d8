// The network. This is the only module that knows the HTTP library.

import { createSecureContext } from "node:tls";
import { Agent, buildConnector, request as sendRequest, type Dispatcher } from "undici";
import { onAbort } from "./abort.js";
import { CONNECT_MS, CONNECT_TLS_MS, HEADER_BYTES_MAX, KEEP_ALIVE_MS } from "./limits.js";
import type { Settings } from "./settings.js";

export interface RawRequest {
  method: string;
  headers: Record<string, string>;
  body: Uint8Array | string | undefined;
  /** Ends the request and the body of its response. An aborted request is not sent later. */
  signal: AbortSignal;
  /** Runs before `send` settles, unless it is certain that no byte of the request was written. */
  onSend(): void;
}

export interface RawResponse {
  status: number;
  headers: { get(name: string): string | null };
  chunks: Chunks;
}

export type Chunks = AsyncIterable<Uint8Array> | Iterable<Uint8Array>;

/** Sends requests, without retries or redirects. */
export interface Transport {
  send(url: string, request: RawRequest): Promise<RawResponse>;
  close(): Promise<void>;
}

/** Creates a transport on undici's `request`. With its `fetch`, a call takes twice the CPU time. */
export function createTransport(
  { scheme, tls }: Settings,
  timeout = scheme === "https" ? CONNECT_TLS_MS : CONNECT_MS,
): Transport {
  const connect = buildConnector({ timeout, secureContext: scheme === "https" ? createSecureContext(tls) : undefined });
  let hasConnected = false;
  let hasHookRun = false;
  const agent = new Agent({
    connect: (options, done) =>
      connect(options, (...result) => {
        hasConnected ||= !result[0];
        done(...result);
      }),
    keepAliveTimeout: KEEP_ALIVE_MS,
    maxHeaderSize: HEADER_BYTES_MAX,
    headersTimeout: 0,
    bodyTimeout: 0,
  });
  return {
    async send(url, { onSend, ...request }) {
      const dispatcher = beforeWrite(agent, (abort) => {
        hasHookRun = true;
        if (request.signal.aborted) abort();
        else onSend();
      });
      let unsubscribe = (): void => {};
      try {
        request.signal.throwIfAborted();
        return await new Promise((resolve, reject) => {
          // undici would report an abort only once it has a connection.
          unsubscribe = onAbort(request.signal, () => reject(request.signal.reason));
          const method = request.method as Dispatcher.HttpMethod;
          sendRequest(url, { ...request, method, dispatcher }).then(toRawResponse).then(resolve, reject);
        });
      } finally {
        unsubscribe();
        // Another version of undici may ignore the hook. Until it has run once, its silence proves nothing.
        if (hasConnected && !hasHookRun) onSend();
      }
    },
    close: () => agent.destroy(),
  };
}

function toRawResponse({ statusCode, headers, body }: Dispatcher.ResponseData): RawResponse {
  // The reader gets the error. Without a listener, one that comes before the first read would end the process.
  body.on("error", () => {});
  const get = (name: string) => headers[name]?.toString() ?? null;
  if ((get("content-encoding") ?? "identity") !== "identity") throw new Error("a proxy has compressed the response");
  return { status: statusCode, headers: { get }, chunks: body };
}

/** Hooks into `onConnect`, which undici calls just before it writes a request to a new or reused connection. */
function beforeWrite(agent: Agent, hook: (abort: () => void) => void): Dispatcher {
  return agent.compose((dispatch) => (options, handler) => {
    const onConnect = handler.onConnect?.bind(handler);
    handler.onConnect = (abort) => {
      onConnect?.(abort);
      hook(abort);
    };
    return dispatch(options, handler);
  });
}

// The network. This is the only module that knows the HTTP library.

import { createSecureContext } from "node:tls";
import { Agent, buildConnector, fetch, type Dispatcher } from "undici";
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

/** Creates a transport on undici's `fetch`, since the global one cannot be given a CA. */
export function fetchTransport(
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
      try {
        const response = await fetch(url, { ...request, dispatcher, redirect: "manual" });
        // `values` locks the body now. An unlocked one is cancelled when its response is garbage collected.
        return { status: response.status, headers: response.headers, chunks: response.body?.values() ?? [] };
      } finally {
        // Another version of undici may ignore the hook. Until it has run once, its silence proves nothing.
        if (hasConnected && !hasHookRun) onSend();
      }
    },
    close: () => agent.destroy(),
  };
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

// The connections to one address.
//
// The setup of a connection outlives the request that began it, and serves whichever request waits when it is done.
// So a request can give up early on an address that may be dead, and a retry still succeeds if it is only slow.

import dns from "node:dns";
import { connect, isIP, type LookupFunction, type Socket } from "node:net";
import { connect as connectTls } from "node:tls";
import { Client, type buildConnector } from "undici";
import { onAbort } from "./abort.js";
import { systemClock } from "./clock.js";
import { defineRequire } from "./global-require.js";
import {
  CONNECT_MS,
  CONNECT_TLS_MS,
  HEADER_BYTES_MAX,
  KEEP_ALIVE_MS,
  SETUP_MAX_MS,
  SETUPS_MAX,
  TCP_MAX_MS,
} from "./limits.js";
import type { TlsFiles } from "./tls.js";

/** A socket, and the HTTP/1.1 client that uses it. */
export interface Connection {
  socket: Socket;
  http: Client;
  requestsSent: number;
}

interface Setup {
  socket?: Socket;
  /** Fails the request that began the setup, while that waits. */
  fail?: (error: unknown) => void;
}

/** Connections that are idle, in use or being set up. */
export class Pool {
  /** The path of the address, without a final slash. */
  readonly basePath: string;
  readonly #url: URL;
  readonly #sockets = new Set<Socket>();
  /** The last is used first, so that a surplus expires. */
  #idle: Connection[] = [];
  readonly #waiters = new Set<(connection: Connection) => void>();
  readonly #setups = new Set<Setup>();
  readonly #lookups: Parameters<LookupFunction>[2][] = [];
  /** Why the last setup has failed, unless it has succeeded. */
  #failure: unknown;
  #isClosed = false;

  constructor(
    address: string,
    private readonly tls: TlsFiles,
  ) {
    this.#url = new URL(address);
    this.basePath = this.#url.pathname.replace(/\/$/, "");
  }

  get isEmpty(): boolean {
    return this.#sockets.size === 0 && this.#setups.size === 0;
  }

  takeIdle(): Connection | undefined {
    let connection = this.#idle.pop();
    while (connection?.socket.destroyed) connection = this.#idle.pop();
    return connection;
  }

  /** Begins a setup, and returns the first connection that becomes free. */
  async open(signal: AbortSignal): Promise<Connection> {
    const ms = this.#url.protocol === "https:" ? CONNECT_TLS_MS : CONNECT_MS;
    const setup: Setup = {};
    const cleanups: (() => void)[] = [];
    try {
      return await new Promise((resolve, reject) => {
        const fail = (error: unknown) => (this.#waiters.delete(resolve), reject(error));
        this.#waiters.add(resolve);
        setup.fail = fail;
        cleanups.push(systemClock.after(ms, () => fail(this.#explain(new Error(`no connection within ${ms} ms`)))));
        cleanups.push(onAbort(signal, () => fail(this.#explain(signal.reason))));
        void this.#setUp(setup);
      });
    } finally {
      cleanups.forEach((cleanup) => cleanup());
      delete setup.fail;
      if (this.#setups.has(setup) && this.#setups.size > this.#waiters.size + SETUPS_MAX) setup.socket?.destroy();
    }
  }

  release(connection: Connection): void {
    if (connection.socket.destroyed) return;
    const [waiter] = this.#waiters;
    if (waiter && this.#waiters.delete(waiter)) waiter(connection);
    else this.#idle.push(connection);
  }

  discardIdle(): void {
    this.#idle.splice(0).forEach(({ socket }) => socket.destroy());
  }

  close(): void {
    this.#isClosed = true;
    this.#sockets.forEach((socket) => socket.destroy());
  }

  /** Adds the last failure to the reason for giving up, since a slow failure comes when its request has ended. */
  #explain(reason: unknown): unknown {
    const cause = this.#failure;
    if (!cause || !(reason instanceof Error)) return reason;
    return new Error(`${reason.message}; the last connection failed with ${String(cause)}`, { cause });
  }

  async #setUp(setup: Setup): Promise<void> {
    this.#setups.add(setup);
    try {
      if (this.#url.protocol === "https:") await this.tls.reload();
      if (!this.#isClosed) this.release(await this.#connect(setup));
      this.#failure = undefined;
    } catch (error) {
      this.#failure = error instanceof AggregateError ? error.errors[0] : error;
      setup.fail?.(error);
    }
    this.#setups.delete(setup);
  }

  #connect(setup: Setup): Promise<Connection> {
    const isTls = this.#url.protocol === "https:";
    const host = this.#url.hostname.replace(/^\[|\]$/g, "");
    const options = { host, port: Number(this.#url.port || (isTls ? 443 : 80)), lookup: this.#lookUp };
    const servername = isIP(host) ? undefined : host;
    const socket = isTls
      ? connectTls({ ...options, servername, secureContext: this.tls.context(), ALPNProtocols: ["http/1.1"] })
      : connect(options);
    setup.socket = socket;
    this.#sockets.add(socket.setNoDelay().setKeepAlive(true, KEEP_ALIVE_MS).unref());
    const tcpLimit = setTimeout(() => {
      if (socket.connecting && this.#lookups.length === 0) socket.destroy(new Error("connect timed out"));
    }, TCP_MAX_MS).unref();
    socket.once("lookup", () => tcpLimit.refresh());
    // From the first request on, undici ends an idle connection and decides whether it keeps the process running.
    const expiry = setTimeout(() => socket.destroy(), SETUP_MAX_MS).unref();
    const http = new Client(this.#url.origin, {
      connect(_, done) {
        clearTimeout(expiry);
        // undici never sends the waiting request if it gets the socket before this function returns.
        queueMicrotask(() => handOver(socket, done));
      },
      keepAliveTimeout: KEEP_ALIVE_MS,
      maxHeaderSize: HEADER_BYTES_MAX,
      headersTimeout: 0,
      bodyTimeout: 0,
    });
    // Node only emits a TLS alert after the handshake, and undici would replace it with "other side closed".
    socket.on("error", (error) => socket.destroy(error));
    return new Promise((resolve, reject) => {
      const connection = { socket, http, requestsSent: 0 };
      socket.once(isTls ? "secureConnect" : "connect", () => resolve(connection)).on("error", reject);
      socket.once("close", () => {
        [expiry, tcpLimit].forEach(clearTimeout);
        reject(new Error("the connection was closed"));
        this.#sockets.delete(socket);
        this.#idle = this.#idle.filter((connection) => connection.socket !== socket);
      });
    });
  }

  /** Joins a running lookup, since Node runs only two at a time. No answer is kept. */
  readonly #lookUp: LookupFunction = (host, options, done) => {
    if (this.#lookups.push(done) > 1) return;
    dns.lookup(host, options, (...answer) => this.#lookups.splice(0).forEach((waiting) => waiting(...answer)));
  };
}

/** Gives a socket to undici, which loads its parser when it gets the first. */
function handOver(socket: Socket, done: buildConnector.Callback): void {
  if (socket.destroyed) return done(new Error("the connection was closed"), null);
  const removeRequire = defineRequire();
  try {
    done(null, socket.ref());
  } finally {
    removeRequire();
  }
}

// The state that a client shares with its views.

import { Addresses } from "./addresses.js";
import type { Clock } from "./clock.js";
import { notApplied } from "./errors.js";
import type { Hash } from "./hash.js";
import { Http } from "./http.js";
import { InFlight } from "./in-flight.js";
import { BATCH_BYTES_MAX } from "./limits.js";
import { Members } from "./members.js";
import { RetryBudget } from "./overload.js";
import { Routes } from "./routes.js";
import type { Session } from "./session.js";
import type { Settings } from "./settings.js";
import type { Transport } from "./transport.js";

/** A client or one of its views, as a call needs it. */
export interface View {
  shared: Shared;
  namespace: string;
  timeoutMs: number;
  session: Session | null;
}

/** Closes the connections of a client that was dropped without `close`. */
const dropped = new FinalizationRegistry((transport: Transport) => transport.close());

/** The connections, and what is known of the cluster. */
export class Shared {
  readonly http: Http;
  readonly addresses: Addresses;
  readonly members: Members;
  readonly routes: Routes | null;
  readonly inFlight: InFlight;
  readonly budget = new RetryBudget();
  /** The leases and elections that `close` must end. */
  readonly leases = new Set<{ revoke(): Promise<void> }>();
  /** Shrinks when a proxy refuses a batch as too large. */
  batchBytesMax = BATCH_BYTES_MAX;
  readonly #lifetime = new AbortController();
  readonly closed: AbortSignal = this.#lifetime.signal;
  readonly #connections = new AbortController();
  /** Aborts at the end of `close`, when not even a revocation can be sent any more. */
  readonly disconnected: AbortSignal = this.#connections.signal;
  #closing: Promise<void> | null = null;

  constructor(
    readonly settings: Settings,
    private readonly transport: Transport,
    readonly clock: Clock,
    readonly hash: Hash,
  ) {
    this.http = new Http(transport, clock, settings.token, this.closed);
    this.inFlight = new InFlight(clock);
    this.addresses = new Addresses(settings, this.http);
    this.members = new Members(this.http, this.addresses);
    this.routes = settings.endpointsOnly ? null : new Routes(this.http, this.addresses, hash);
    dropped.register(this, transport);
  }

  noteSilence(address: string): void {
    this.addresses.noteSilence(address);
    this.routes?.forget(address);
  }

  close(): Promise<void> {
    return (this.#closing ??= this.#close());
  }

  async #close(): Promise<void> {
    this.#lifetime.abort(notApplied("closed", "the client is closed"));
    // A lease that cannot be revoked expires.
    await Promise.allSettled([...this.leases].map((lease) => lease.revoke()));
    this.#connections.abort(this.closed.reason);
    this.transport.close();
  }
}

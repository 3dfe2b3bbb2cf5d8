// Follows the nodes of the cluster in the background, since a client can outlive all its endpoints.

import type { Addresses } from "./addresses.js";
import { parseObject } from "./encoding.js";
import type { Http } from "./http.js";
import { CACHE_ENTRIES_MAX, MEMBER_RETRY_MS, MEMBERS_EVERY_MS, MEMBERS_FIRST_MS } from "./limits.js";

/** Keeps `Addresses.members` current. */
export class Members {
  #epoch = 0;
  #isFollowing = false;
  #reading: Promise<number | null> | null = null;

  constructor(
    private readonly http: Http,
    private readonly addresses: Addresses,
  ) {}

  /** Polls from now on, until a node refuses the token or the client closes. */
  follow(): void {
    if (this.#isFollowing) return;
    this.#isFollowing = true;
    this.#pollAfter(MEMBERS_FIRST_MS);
  }

  /** Reads the list now, or joins the running read. Returns the status of the response, and never rejects. */
  read(): Promise<number | null> {
    return (this.#reading ??= this.#read().finally(() => (this.#reading = null)));
  }

  #pollAfter(ms: number): void {
    // The timer must not keep a dropped client alive.
    const self = new WeakRef(this);
    const poll = () => {
      const members = self.deref();
      if (members) void members.#poll();
    };
    this.http.clock.after(ms, poll, "background");
  }

  async #poll(): Promise<void> {
    if (this.http.closed.aborted) return;
    await this.addresses.probeEndpoints();
    const status = await this.read();
    if (status === 401) this.#isFollowing = false;
    else this.#pollAfter(status === null || status >= 500 ? MEMBER_RETRY_MS : MEMBERS_EVERY_MS);
  }

  async #read(): Promise<number | null> {
    const { addresses } = this;
    const address = addresses.current();
    const reply = await this.http.ask(address, "/v1/cluster/members", "user");
    if (!reply) {
      addresses.noteSilence(address);
      return null;
    }
    if (reply.isServerFailure) addresses.noteFailure(address);
    const view = parseObject(reply.body);
    if (reply.isSuccess && Array.isArray(view?.addresses) && typeof view.epoch === "number") {
      addresses.setCluster(typeof view.cluster === "string" ? view.cluster : null);
      this.#take(view.epoch, view.addresses.map(String));
    }
    return reply.isProxySuccess ? null : reply.status;
  }

  /** Replaces the list. That of a node that lags only adds to it. */
  #take(epoch: number, names: string[]): void {
    const listed = names.flatMap((name) => this.addresses.advertised(name) ?? []);
    const kept = epoch < this.#epoch ? this.addresses.members : [];
    if (kept.length === 0) this.#epoch = epoch;
    this.addresses.members = [...new Set([...kept, ...listed])].slice(0, CACHE_ENTRIES_MAX);
  }
}

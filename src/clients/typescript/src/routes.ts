// Finds the leader of a key, which saves forwarding. Routes are only hints: no call waits or fails for them.

import type { Addresses } from "./addresses.js";
import { Cache } from "./cache.js";
import type { Hash } from "./hash.js";
import type { Http, Reply } from "./http.js";
import { ROUTES_REFRESH_MS, ROUTES_REFUSED_MS } from "./limits.js";
import { segment } from "./paths.js";
import type * as wire from "./wire.js";

const SLOTS = 16_384n;

/** Returns the slot of a key, or null if the client does not route in its namespace. */
export function slotOf(hash: Hash, { id, mode, layout }: wire.Namespace, key: Uint8Array): number | null {
  if (mode !== "linearizable" || !["spread", "ordered", "etcd"].includes(layout ?? "")) return null;
  const idBytes = Buffer.alloc(8);
  idBytes.writeBigUInt64LE(BigInt(id));
  return Number(hash(layout === "spread" ? Buffer.concat([idBytes, tagOrKey(key)]) : idBytes) % SLOTS);
}

function tagOrKey(key: Uint8Array): Uint8Array {
  const open = key.indexOf("{".charCodeAt(0));
  const close = key.indexOf("}".charCodeAt(0), open + 1);
  return open >= 0 && close > open + 1 ? key.subarray(open + 1, close) : key;
}

/** The groups and leaders of the cluster, as far as the client knows them. */
export class Routes {
  readonly #namespaces = new Cache<wire.Namespace>();
  readonly #refusedUntil = new Cache<number>();
  readonly #leaders = new Map<number, string>();
  #ranges: { first: number; last: number; group: number }[] = [];
  #refreshAt = -Infinity;
  #successes = 0;
  /** Leaders move to the zone that writes, so writes must enter at the client's own endpoints. */
  #leadersFollowWriters = false;

  constructor(
    private readonly http: Http,
    private readonly addresses: Addresses,
    private readonly hash: Hash,
  ) {}

  /** Returns the leader of the highest slot of these keys, if it is known and usable. */
  leader(namespace: string, keys: readonly Uint8Array[]): string | null {
    const group = this.#group(namespace, keys);
    const leader = group === null ? undefined : this.#leaders.get(group);
    if (!leader || (this.#leadersFollowWriters && !this.addresses.endpoints.includes(leader))) return null;
    return !this.addresses.isResting(leader) && this.addresses.mayUse(leader) ? leader : null;
  }

  /** Takes the leader from a response, and reads the routes in the background if they are missing or wrong. */
  learn(namespace: string, keys: readonly Uint8Array[], reply: Reply): void {
    const group = reply.number("kv-group");
    const leader = reply.header("kv-leader");
    if (group !== null && leader !== null) {
      this.#setLeader(group, leader);
      this.#leadersFollowWriters = reply.header("kv-leader-zone") !== null;
    }
    // A client that makes one call has no use for routes.
    if (!reply.isSuccess || ++this.#successes < 2) return;
    if (this.#isOutdated(namespace, keys, group)) void this.#refresh(namespace);
  }

  /** Forgets the groups that an address leads. */
  forget(address: string): void {
    for (const [group, leader] of this.#leaders) {
      if (leader === address) this.#leaders.delete(group);
    }
  }

  #isOutdated(namespace: string, keys: readonly Uint8Array[], group: number | null): boolean {
    const known = this.#namespaces.get(namespace);
    if (!known || this.#ranges.length === 0) return true;
    if (keys.length !== 1) return false;
    const expected = this.#group(namespace, keys);
    return expected === null ? (known.mode === "eventual") !== (group === null) : expected !== group;
  }

  #group(namespace: string, keys: readonly Uint8Array[]): number | null {
    const known = this.#namespaces.get(namespace);
    if (!known) return null;
    const slot = keys.reduce((highest, key) => Math.max(highest, slotOf(this.hash, known, key) ?? -1), -1);
    return this.#ranges.find(({ first, last }) => first <= slot && slot <= last)?.group ?? null;
  }

  async #refresh(namespace: string): Promise<void> {
    const { clock } = this.http;
    if (clock.now() < Math.max(this.#refreshAt, this.#refusedUntil.get(namespace) ?? -Infinity)) return;
    this.#refreshAt = Infinity;
    const read = async (path: string): Promise<Reply | null> => {
      const address = this.addresses.current();
      const reply = await this.http.ask(address, path, "user");
      if (!reply) this.addresses.noteSilence(address);
      return reply && !reply.isServerFailure ? reply : null;
    };
    try {
      (await read("/v1/cluster"))?.parse((view: wire.Cluster) => this.#takeCluster(view));
      (await read(`/v1/namespaces/${segment(namespace)}`))?.parse(({ id, mode, layout }: wire.Namespace) => {
        if (!Number.isSafeInteger(id) || id < 0) throw new TypeError("the namespace has no id");
        this.#namespaces.set(namespace, { id, mode, layout });
      });
    } catch {
      // The body is that of a refusal, or of a proxy.
      this.#refusedUntil.set(namespace, clock.now() + ROUTES_REFUSED_MS);
    }
    this.#refreshAt = clock.now() + ROUTES_REFRESH_MS;
  }

  #takeCluster({ cluster, groups, nodes }: wire.Cluster): void {
    this.#ranges = groups.flatMap(({ id, slots }) => slots.map(([first, last]) => ({ first, last, group: id })));
    this.addresses.setCluster(cluster);
    this.#leaders.clear();
    for (const group of groups) {
      const leader = nodes.find((node) => node.id === group.leader);
      if (leader) this.#setLeader(group.id, leader.address);
    }
  }

  #setLeader(group: number, address: string): void {
    if (this.#leaders.get(group) === address) return;
    const url = this.addresses.advertised(address);
    if (url) this.#leaders.set(group, url);
  }
}

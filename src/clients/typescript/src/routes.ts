// Finds the leader of a key, which saves forwarding. Routes are only hints: no call waits or fails for them.
//
// A key hashes to a *slot*, and each Raft group serves ranges of slots. A *home* is a namespace with a group of its
// own, whose voters are in one zone; other regions may have a *copy* of it, a replica that does not vote. *Endpoints*
// are the addresses that the user has configured. An address *rests* after it was silent, or has asked for a pause.

import type { Addresses } from "./addresses.js";
import { Cache } from "./cache.js";
import type { Hash } from "./hash.js";
import type { Http, Reply } from "./http.js";
import { ROUTES_FAILED_MS, ROUTES_REFRESH_MS, ROUTES_REFUSED_MS, VOTER_SKIP_MS } from "./limits.js";
import { Nearness } from "./nearness.js";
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

/** Returns the part of a key that is hashed: `42` of `user/{42}/name`, or the whole key if it has no such tag. */
function tagOrKey(key: Uint8Array): Uint8Array {
  const open = key.indexOf("{".charCodeAt(0));
  const close = key.indexOf("}".charCodeAt(0), open + 1);
  return open >= 0 && close > open + 1 ? key.subarray(open + 1, close) : key;
}

/** What decides where a call goes. */
export interface Routing {
  /** The keys to whose leader the request should go. */
  keys?: readonly Uint8Array[];
  /** Whether any replica may answer, as for a watch or a stale read. */
  mayUseCopy?: boolean;
  /** Whether it reads one key, which a near follower serves sooner than a far leader. */
  isKeyRead?: boolean;
}

/** The groups and leaders of the cluster and the voters of homes, as far as the client knows them. */
export class Routes {
  readonly #namespaces = new Cache<wire.Namespace>();
  readonly #pausedUntil = new Cache<number>();
  readonly #leaders = new Map<number, string>();
  /** The addresses of each home's voters, with the time until which each is skipped. */
  readonly #voters = new Map<number, Map<string, number>>();
  readonly #nearness: Nearness;
  #ranges: { first: number; last: number; group: number }[] = [];
  #refreshAt = -Infinity;
  #successes = 0;
  /** Leaders move to the zone that writes, so writes must enter at the client's own endpoints. */
  #leadersFollowWriters = false;

  constructor(
    private readonly http: Http,
    private readonly addresses: Addresses,
    private readonly hash: Hash,
  ) {
    this.#nearness = new Nearness(addresses);
  }

  /** Prefers the leader, and then another voter of a home, since an endpoint may be in another region. */
  choose(namespace: string, { keys = [], mayUseCopy = false, isKeyRead }: Routing, failed: string | null): string {
    const { addresses } = this;
    // The region of the endpoints may have a copy of a home.
    const prefersCopy = mayUseCopy && this.#home(namespace) !== null;
    const needsEndpoint = prefersCopy || this.#leadersFollowWriters;
    const group = prefersCopy ? null : this.#group(namespace, keys);
    const leader = group === null ? undefined : this.#leaderFor(group, isKeyRead);
    if (leader && !addresses.isResting(leader) && this.#mayChoose(leader, failed, needsEndpoint)) return leader;
    const usual = addresses.current();
    const voters = this.#workingVoters(namespace).filter((voter) => this.#mayChoose(voter, failed, needsEndpoint));
    const rested = voters.filter((voter) => !addresses.isResting(voter));
    return rested.includes(usual) ? usual : (rested[0] ?? voters[0] ?? usual);
  }

  /**
   * Avoids a voter of a home for a while, after a call to that home has failed there. Failures of other namespaces do
   * not count: in a region that is cut off, those fail at every voter.
   */
  skipVoter(namespace: string, address: string): void {
    const voters = this.#votersOf(namespace);
    if (voters?.has(address)) voters.set(address, this.http.clock.now() + VOTER_SKIP_MS);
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

  #leaderFor(group: number, isKeyRead = false): string | undefined {
    const leader = this.#leaders.get(group);
    return leader && isKeyRead && this.#nearness.isFar(group, leader) ? undefined : leader;
  }

  #mayChoose(address: string, failed: string | null, needsEndpoint: boolean): boolean {
    if (address === failed) return false;
    return needsEndpoint ? this.addresses.endpoints.includes(address) : this.addresses.mayUse(address);
  }

  /** Returns the group of a namespace that has a home. */
  #home(namespace: string): number | null {
    const known = this.#namespaces.get(namespace);
    return known?.layout === "home" || known?.layout === "home-etcd" ? (known.group ?? null) : null;
  }

  #votersOf(namespace: string): Map<string, number> | undefined {
    const home = this.#home(namespace);
    return home === null ? undefined : this.#voters.get(home);
  }

  #workingVoters(namespace: string): string[] {
    const voters = [...(this.#votersOf(namespace) ?? [])];
    return voters.filter(([, skipUntil]) => skipUntil <= this.http.clock.now()).map(([address]) => address);
  }

  /** Returns whether routes are missing, or contradict the `group` that a response has named. */
  #isOutdated(namespace: string, keys: readonly Uint8Array[], group: number | null): boolean {
    const known = this.#namespaces.get(namespace);
    if (!known || this.#ranges.length === 0) return true;
    const home = this.#home(namespace);
    if (home !== null && group !== null) {
      const leader = this.#leaders.get(home);
      const hasMoved = leader !== undefined && !this.#voters.get(home)?.has(leader);
      return group !== home || hasMoved;
    }
    if (keys.length !== 1) return false;
    const expected = this.#group(namespace, keys);
    if (expected !== null) return expected !== group;
    // Only the responses of eventual namespaces name no group, so a mismatch means that the mode was switched.
    return (known.mode === "eventual") !== (group === null);
  }

  /**
   * Returns the group of a home, or else that of the highest slot of the keys; null if it is unknown. Of the three log
   * entries of a transaction across two groups, that group has two.
   */
  #group(namespace: string, keys: readonly Uint8Array[]): number | null {
    const known = this.#namespaces.get(namespace);
    const home = this.#home(namespace);
    if (!known || home !== null) return home;
    const slot = keys.reduce((highest, key) => Math.max(highest, slotOf(this.hash, known, key) ?? -1), -1);
    return this.#ranges.find(({ first, last }) => first <= slot && slot <= last)?.group ?? null;
  }

  async #refresh(namespace: string): Promise<void> {
    const { clock } = this.http;
    if (clock.now() < Math.max(this.#refreshAt, this.#pausedUntil.get(namespace) ?? -Infinity)) return;
    this.#refreshAt = Infinity;
    const read = async (path: string): Promise<Reply | null> => {
      const address = this.addresses.current();
      const reply = await this.http.ask(address, path, "user");
      if (!reply) this.addresses.noteSilence(address);
      return reply && !reply.isServerFailure ? reply : null;
    };
    try {
      // The status of a cluster is large. A further namespace uses the known one until a response contradicts it.
      if (this.#namespaces.has(namespace) || this.#ranges.length === 0) {
        (await read("/v1/cluster"))?.parse((view: wire.Cluster) => this.#takeCluster(view));
      }
      const description = await read(`/v1/namespaces/${segment(namespace)}`);
      // Other namespaces get their turn meanwhile.
      if (!description) this.#pausedUntil.set(namespace, clock.now() + ROUTES_FAILED_MS);
      description?.parse(({ id, mode, layout, group }: wire.Namespace) => {
        if (!Number.isSafeInteger(id) || id < 0) throw new TypeError("the namespace has no id");
        this.#namespaces.set(namespace, { id, mode, layout, group });
      });
    } catch {
      // The body is that of a refusal, or of a proxy.
      this.#pausedUntil.set(namespace, clock.now() + ROUTES_REFUSED_MS);
    }
    this.#refreshAt = clock.now() + ROUTES_REFRESH_MS;
    // `mayUse` starts the check that a voter belongs to this cluster. After the leader has failed, that would be late.
    for (const voter of this.#workingVoters(namespace)) this.addresses.mayUse(voter);
  }

  #takeCluster(view: wire.Cluster): void {
    const { cluster, groups, nodes } = view;
    this.#ranges = groups.flatMap(({ id, slots }) => slots.map(([first, last]) => ({ first, last, group: id })));
    this.addresses.setCluster(cluster);
    this.#leaders.clear();
    this.#voters.clear();
    for (const group of groups) {
      const leader = nodes.find((node) => node.id === group.leader);
      if (leader) this.#setLeader(group.id, leader.address);
      // Homes have slots above those to which keys hash.
      const isHome = group.slots.some(([first]) => first >= SLOTS);
      if (isHome) {
        const voters = nodes.filter((node) => group.voters.includes(node.id));
        const urls = voters.flatMap((voter) => this.addresses.advertised(voter.address) ?? []);
        this.#voters.set(group.id, new Map(urls.map((url) => [url, -Infinity])));
      }
    }
    this.#nearness.update(view, groups.filter(({ id }) => !this.#voters.has(id)));
  }

  #setLeader(group: number, address: string): void {
    if (this.#leaders.get(group) === address) return;
    const url = this.addresses.advertised(address);
    if (url) this.#leaders.set(group, url);
  }
}

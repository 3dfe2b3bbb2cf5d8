// Finds the leaders that are farther from the client than another replica of their group.
//
// A read sent to such a leader would leave the client's zone, so it goes to an endpoint, which takes the nearest
// replica. The client counts as being in the zones of its endpoints, or else in that of the node that has described
// the cluster.

import type { Addresses } from "./addresses.js";
import type * as wire from "./wire.js";

/** Returns how many leading parts two zones share. */
function nearness(zone: string, other: string): number {
  const [parts, otherParts] = [zone.split("/"), other.split("/")];
  const firstDifferent = parts.findIndex((part, at) => part === "" || part !== otherParts[at]);
  return firstDifferent < 0 ? parts.length : firstDifferent;
}

/** How many leading parts the zones of nodes share with the client's. */
export class Nearness {
  #byUrl = new Map<string | null, number>();
  /** That of the nearest replica of each shared group. */
  #byGroup = new Map<number, number>();

  constructor(private readonly addresses: Addresses) {}

  /** Keeps what it knows if the document lacks the zones. */
  update({ answered_by, nodes, placement }: wire.Cluster, sharedGroups: wire.Cluster["groups"]): void {
    if (!placement) return;
    const { addresses } = this;
    const zones = new Map(placement.nodes.map(({ id, zone }) => [id, zone]));
    const zoneOf = (node: number): string => zones.get(node) ?? "";
    const endpoints = nodes.filter(({ address }) => addresses.endpoints.includes(addresses.advertised(address) ?? ""));
    const ownZones = endpoints.length > 0 ? endpoints.map(({ id }) => zoneOf(id)) : [zoneOf(answered_by)];
    const ofNode = (node: number): number => Math.max(...ownZones.map((own) => nearness(own, zoneOf(node))));
    const ofNearest = (replicas: number[]): number => Math.max(0, ...replicas.map(ofNode));
    this.#byUrl = new Map(nodes.map(({ id, address }) => [addresses.advertised(address), ofNode(id)]));
    this.#byGroup = new Map(sharedGroups.map(({ id, voters, learners }) => [id, ofNearest([...voters, ...learners])]));
  }

  /** Returns whether another replica of a group is nearer than the node at a URL. */
  isFar(group: number, url: string): boolean {
    return (this.#byUrl.get(url) ?? Infinity) < (this.#byGroup.get(group) ?? 0);
  }
}

// Which addresses work, and where a request goes if it has no leader to go to.
//
// An address that only a node has named gets requests, and the token, after it has shown the id of the cluster.

import { Cache } from "./cache.js";
import type { Http } from "./http.js";
import { ADDRESS_RECHECK_MS, ADDRESS_SKIP_MS, BACKOFF_MIN_MS, MEMBER_RETRY_MS } from "./limits.js";
import { advertisedUrl, type Settings } from "./settings.js";

class Health {
  /** Orders the addresses by their last failure; 0 while this one works. */
  failure = 0;
  skipUntil = -Infinity;
  retryAt = -Infinity;
  check: "due" | "running" | "passed" = "due";
  checkFailedAt = -Infinity;
}

/** The endpoints, and the nodes that replace them while all of them fail. */
export class Addresses {
  /** The addresses of all nodes; empty until they have been read. */
  members: string[] = [];
  readonly endpoints: string[];
  readonly #health = new Cache<Health>();
  #cluster: string | null = null;
  #current: string | null = null;
  #failures = 0;

  constructor(
    private readonly settings: Settings,
    private readonly http: Http,
  ) {
    const first = Math.floor(Math.random() * settings.endpoints.length);
    this.endpoints = [...settings.endpoints.slice(first), ...settings.endpoints.slice(0, first)];
  }

  /** Returns the same address until it fails, then the one whose last failure is the oldest. */
  current(): string {
    const substitutes = this.#haveEndpointsFailed() ? this.members.filter((member) => this.mayUse(member)) : [];
    const order = (a: string, b: string): number =>
      Number(this.isResting(a)) - Number(this.isResting(b)) ||
      this.#of(a).failure - this.#of(b).failure ||
      Number(b === this.#current) - Number(a === this.#current);
    this.#current = [...this.endpoints, ...substitutes].reduce((best, next) => (order(next, best) < 0 ? next : best));
    return this.#current;
  }

  /** Returns whether an address may get requests. If its check is due, that starts in the background. */
  mayUse(address: string): boolean {
    if (this.endpoints.includes(address)) return true;
    if (this.settings.endpointsOnly || this.#cluster === null) return false;
    const health = this.#of(address);
    const pause = this.#haveEndpointsFailed() ? MEMBER_RETRY_MS : ADDRESS_RECHECK_MS;
    if (health.check === "due" && this.http.clock.now() >= health.checkFailedAt + pause) void this.#check(address);
    return health.check === "passed";
  }

  /** Returns whether an address has just been silent, or has asked for a pause. */
  isResting(address: string): boolean {
    const { skipUntil, retryAt } = this.#of(address);
    return this.http.clock.now() < Math.max(skipUntil, retryAt);
  }

  /** Returns how long a retry should wait before it goes to this address, or chooses again. */
  retryDelayMs(address: string, honoursRetryAfter: boolean): number {
    const isChecking = this.members.some((member) => this.#of(member).check === "running");
    if (isChecking && this.isResting(address)) return BACKOFF_MIN_MS;
    return honoursRetryAfter ? Math.max(0, this.#of(address).retryAt - this.http.clock.now()) : 0;
  }

  /** Returns whether all requests to an address reach the same node, as opposed to a load balancer's. */
  isOneNode(address: string): boolean {
    return this.members.includes(address);
  }

  /** Returns the URL for an address that a node has named. */
  advertised(address: string): string | null {
    return advertisedUrl(this.settings, address);
  }

  /** Records the cluster of the endpoints, and drops what is known of another one. */
  setCluster(cluster: string | null): void {
    if (cluster && this.#cluster && cluster !== this.#cluster) {
      this.#health.clear();
      this.members = [];
    }
    this.#cluster = cluster ?? this.#cluster;
  }

  noteWorking(address: string): void {
    const health = this.#of(address);
    health.failure = 0;
    health.skipUntil = -Infinity;
  }

  noteFailure(address: string): void {
    this.#of(address).failure = ++this.#failures;
  }

  noteSilence(address: string): void {
    this.noteFailure(address);
    const health = this.#of(address);
    health.skipUntil = this.http.clock.now() + ADDRESS_SKIP_MS;
    // Another program may listen there next.
    if (health.check === "passed") health.check = "due";
  }

  noteRetryAfter(address: string, seconds: number): void {
    this.#of(address).retryAt = this.http.clock.now() + seconds * 1000;
  }

  /** Returns to the endpoints that are ready again, if other nodes are replacing them. */
  async probeEndpoints(): Promise<void> {
    if (this.endpoints.includes(this.current())) return;
    const probe = async (endpoint: string): Promise<void> => {
      const reply = await this.http.ask(endpoint, "/readyz", "anonymous");
      if (reply?.isSuccess && (await this.#isInCluster(endpoint))) this.noteWorking(endpoint);
    };
    await Promise.all(this.endpoints.map(probe));
  }

  async #check(address: string): Promise<void> {
    const health = this.#of(address);
    health.check = "running";
    health.check = (await this.#isInCluster(address)) ? "passed" : "due";
    if (health.check === "due") health.checkFailedAt = this.http.clock.now();
  }

  async #isInCluster(address: string): Promise<boolean> {
    const reply = await this.http.ask(address, "/livez", "anonymous");
    return reply?.header("kv-cluster") === this.#cluster;
  }

  #haveEndpointsFailed(): boolean {
    return this.endpoints.every((endpoint) => this.#of(endpoint).failure > 0);
  }

  #of(address: string): Health {
    let health = this.#health.get(address);
    if (!health) this.#health.set(address, (health = new Health()));
    return health;
  }
}

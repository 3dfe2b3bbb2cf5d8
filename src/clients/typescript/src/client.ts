// The client. Each method hands over to the module of its topic.

import type { CallOptions } from "./abort.js";
import type { BatchResult } from "./batch-request.js";
import { batch } from "./batch.js";
import { systemClock } from "./clock.js";
import { Election, type ElectionOptions, type Lead } from "./election.js";
import { amountText, atLeast, type Amount, type Key, type Value } from "./encoding.js";
import type { Entry } from "./entry.js";
import { loadHash } from "./hash.js";
import { history, rollback, type Rollback, type RollbackOptions, type Version } from "./history.js";
import { Lease, type LeaseOptions } from "./lease.js";
import { Acquisition, holder, type Holder, type Lock, type LockOptions } from "./lock.js";
import { Mirror, type MirrorOptions } from "./mirror.js";
import { patchFields, type Op, type Patch } from "./ops.js";
import { checkOptions, OPTIONS } from "./options.js";
import { checkNamespace } from "./paths.js";
import { get, ttlMs, type GetOptions } from "./reads.js";
import { count, deletePrefix, keys, scan, type CountOptions, type ScanOptions } from "./scans.js";
import { Session } from "./session.js";
import { loadSettings, type ConnectOptions } from "./settings.js";
import { Shared, type View } from "./shared.js";
import { createTransport } from "./transport.js";
import { transact, txn, type Transaction, type TransactOptions, type TxnOptions, type TxnResult } from "./txn.js";
import { Watch, type WatchOptions } from "./watch.js";
import { deleteKey, editSet, patch, put, resolve, setTtl, type SetTtlOptions } from "./writes.js";
import type { DeleteOptions, Merge, Patched, PatchOptions, PutOptions, SetOptions, Written } from "./writes.js";

/** Creates a client. It reads the files of the settings, but does not use the network yet. */
export async function connect(options: ConnectOptions = {}): Promise<Client> {
  if (typeof options !== "object" || Array.isArray(options)) throw new TypeError("use connect({ endpoints })");
  checkOptions(options, OPTIONS.connect);
  const settings = await loadSettings(options, { ...process.env });
  return Client.owning(new Shared(settings, createTransport(settings), systemClock, await loadHash()));
}

/** A client for one namespace. It routes to leaders, fails over and retries. Create one with `connect`. */
export class Client implements AsyncDisposable {
  readonly #view: View;
  readonly #isOwner: boolean;

  private constructor(view: View, isOwner = false) {
    this.#view = view;
    this.#isOwner = isOwner;
  }

  /** @internal */
  static owning(shared: Shared): Client {
    const { namespace, timeoutMs } = shared.settings;
    return new Client({ shared, namespace, timeoutMs, session: null }, true);
  }

  /** Returns a view of another namespace. Views share the connections, and inherit the other settings. */
  namespace(name: string): Client {
    return new Client({ ...this.#view, namespace: checkNamespace(name) });
  }

  /** Returns a view with another timeout for each call. */
  withTimeout(ms: number): Client {
    return new Client({ ...this.#view, timeoutMs: atLeast(1, "the timeout", ms) });
  }

  /** Returns a view that reads its own writes at any node. With a `sessionToken` it continues that session. */
  session(token: string | null = null): Client {
    return new Client({ ...this.#view, session: new Session(this.#view.shared.hash, token || null) });
  }

  /** What this session has seen; null outside a session, and before its first response. */
  get sessionToken(): string | null {
    return this.#view.session?.token ?? null;
  }

  /** Reads a key. Returns null if it does not exist. */
  async get(key: Key, options: GetOptions = {}): Promise<Entry | null> {
    checkOptions(options, OPTIONS.get);
    return get(this.#view, key, options);
  }

  /** Writes a key: bytes as they are, a string as UTF-8, and everything else as JSON. */
  async put(key: Key, value: Value, options: PutOptions = {}): Promise<Written> {
    checkOptions(options, OPTIONS.put);
    return put(this.#view, key, value, options);
  }

  /** Deletes a key, and returns whether it existed. */
  async delete(key: Key, options: DeleteOptions = {}): Promise<boolean> {
    checkOptions(options, OPTIONS.delete);
    return deleteKey(this.#view, key, options);
  }

  /**
   * Deletes the keys with a prefix, which must not be empty. It is not atomic. Returns their number, which is only a
   * lower bound after a retry.
   */
  async deletePrefix(prefix: Key, options: CallOptions = {}): Promise<number> {
    checkOptions(options, OPTIONS.call);
    return deletePrefix(this.#view, prefix, options);
  }

  /** Adds to a number or a counter, and returns the new value. A missing key counts as 0. */
  async add(key: Key, amount: Amount = 1, options: PatchOptions = {}): Promise<Patched> {
    checkOptions(options, OPTIONS.patch);
    return patch(this.#view, key, { add: amountText(amount) }, options);
  }

  /** Changes a value atomically on the server, and returns the new value. */
  async patch(key: Key, change: Patch, options: PatchOptions = {}): Promise<Patched> {
    checkOptions(options, OPTIONS.patch);
    return patch(this.#view, key, patchFields(change), options);
  }

  /** Adds to a set of an eventual namespace. Read the set with `get` and `json`. */
  async setAdd(key: Key, members: readonly string[], options: SetOptions = {}): Promise<Written> {
    checkOptions(options, OPTIONS.set);
    return editSet(this.#view, key, "set_add", members, options);
  }

  /** Removes from a set of an eventual namespace. */
  async setRemove(key: Key, members: readonly string[], options: SetOptions = {}): Promise<Written> {
    checkOptions(options, OPTIONS.set);
    return editSet(this.#view, key, "set_remove", members, options);
  }

  /** Reads a key. If it has siblings, it replaces them with the result of `merge`, and returns that. */
  async resolve(key: Key, merge: Merge, options: CallOptions = {}): Promise<Entry | null> {
    checkOptions(options, OPTIONS.call);
    return resolve(this.#view, key, merge, options);
  }

  /** Returns the time until a key expires: `Infinity` if it is permanent, and null if it does not exist. */
  async ttlMs(key: Key, options: CallOptions = {}): Promise<number | null> {
    checkOptions(options, OPTIONS.call);
    return ttlMs(this.#view, key, options);
  }

  /**
   * Lets a key expire after `ttlMs`, or with null makes it permanent. Either replaces its TTL or lease. The value
   * stays, and the ETag changes. Returns null if the key does not exist.
   */
  async setTtl(key: Key, ttlMs: number | null, options: SetTtlOptions = {}): Promise<Written | null> {
    checkOptions(options, OPTIONS.setTtl);
    return setTtl(this.#view, key, ttlMs, options);
  }

  /** Yields the entries with a prefix, in the order of their keys. It reads a page at a time. */
  scan(prefix: Key = "", options: ScanOptions = {}): AsyncIterableIterator<Entry> {
    checkOptions(options, OPTIONS.scan);
    return scan(this.#view, prefix, options);
  }

  /** Yields the keys with a prefix, without reading their values. */
  keys(prefix: Key = "", options: ScanOptions = {}): AsyncIterableIterator<string> {
    checkOptions(options, OPTIONS.scan);
    return keys(this.#view, prefix, options);
  }

  /** Counts the keys with a prefix. */
  async count(prefix: Key = "", options: CountOptions = {}): Promise<number> {
    checkOptions(options, OPTIONS.count);
    return count(this.#view, prefix, options);
  }

  /** Yields the versions of a key, the newest first. */
  history(key: Key, options: CallOptions = {}): AsyncIterableIterator<Version> {
    checkOptions(options, OPTIONS.call);
    return history(this.#view, key, options);
  }

  /** Takes a key or a prefix back to an earlier state. */
  async rollback(options: RollbackOptions): Promise<Rollback> {
    checkOptions(options, OPTIONS.rollback);
    return rollback(this.#view, options);
  }

  /**
   * Runs independent operations, and returns a result for each: check their `error`. Unless the iterable throws,
   * it rejects only if nothing can have been applied. That also holds for an abort. Otherwise it reads the iterable
   * to its end, so one that waits must obey the signal itself.
   */
  async batch(ops: Iterable<Op> | AsyncIterable<Op>, options: CallOptions = {}): Promise<BatchResult[]> {
    checkOptions(options, OPTIONS.call);
    return batch(this.#view, ops, options);
  }

  /** Atomically runs `then` if all conditions in `when` hold, and `otherwise` if not. */
  async txn(options: TxnOptions): Promise<TxnResult> {
    checkOptions(options, OPTIONS.txn);
    return txn(this.#view, options);
  }

  /**
   * Reads the keys, runs `fn`, and commits its writes if the keys are unchanged. After a conflict it starts over, so
   * `fn` should have no other effects. Returns the result of `fn`, or throws `ConflictError` after the timeout.
   */
  async transact<R>(
    keys: readonly Key[],
    fn: (transaction: Transaction) => R | Promise<R>,
    options: TransactOptions = {},
  ): Promise<R> {
    checkOptions(options, OPTIONS.transact);
    return transact(this.#view, keys, fn, options);
  }

  /** Watches a prefix. No write that begins after this call has returned is missed. */
  async watch(prefix: Key = "", options: WatchOptions = {}): Promise<Watch> {
    checkOptions(options, OPTIONS.watch);
    return Watch.open(this.#view, prefix, options);
  }

  /** Loads the keys with a prefix into memory, and keeps them current. */
  async mirror(prefix: Key = "", options: MirrorOptions = {}): Promise<Mirror> {
    checkOptions(options, OPTIONS.mirror);
    return Mirror.open(this.#view, prefix, options);
  }

  /**
   * Creates a lease that renews itself. A namespace with a home takes only the leases that were created on it, and no
   * other namespace takes those.
   */
  async lease(options: LeaseOptions = {}): Promise<Lease> {
    checkOptions(options, OPTIONS.lease);
    return Lease.grantInNamespace(this.#view, options);
  }

  /** Waits for a lock. Waiters get it in the order of their arrival, but queue anew every 45 seconds. */
  async lock(name: string, options: LockOptions = {}): Promise<Lock> {
    checkOptions(options, OPTIONS.lock);
    return new Acquisition(this.#view, name, options).run();
  }

  /** Campaigns in the background, and runs `lead` whenever this process holds the lock, until `close`. */
  campaign(name: string, lead: Lead, options?: ElectionOptions): Election;
  /** Waits until `owner` is the leader of an election. It leads once, while it holds the lock. */
  campaign(name: string, owner: string, options?: LeaseOptions): Promise<Lock>;
  campaign(name: string, who: Lead | string, options: LeaseOptions = {}): Election | Promise<Lock> {
    if (typeof who !== "function") return this.#campaignOnce(name, who, options);
    checkOptions<ElectionOptions>(options, OPTIONS.election);
    return new Election(this.#view, name, who, options);
  }

  async #campaignOnce(name: string, owner: string, options: LeaseOptions): Promise<Lock> {
    checkOptions(options, OPTIONS.lease);
    return this.lock(name, { ...options, owner });
  }

  /** Returns who holds a lock or leads an election; null if nobody does. */
  async holder(name: string, options: CallOptions = {}): Promise<Holder | null> {
    checkOptions(options, OPTIONS.call);
    return holder(this.#view, name, { signal: options.signal });
  }

  /** Ends watches, mirrors, elections, leases and locks, and fails calls with `closed`. On a view it does nothing. */
  async close(): Promise<void> {
    if (this.#isOwner) await this.#view.shared.close();
  }

  [Symbol.asyncDispose](): Promise<void> {
    return this.close();
  }
}

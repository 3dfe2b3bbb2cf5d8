// Transactions, and optimistic concurrency on top of them.

import type { CallOptions } from "./abort.js";
import { backoffMs, sleep, stopwatch } from "./clock.js";
import { decodeKey, keyName, type Amount, type Key, type Value } from "./encoding.js";
import { entryOf, keyOf, type Entry } from "./entry.js";
import { notApplied } from "./errors.js";
import { JSON_HEADERS } from "./http.js";
import type { Lock } from "./lock.js";
import { check, checkOp, op, type Condition, type Op, type TtlOptions, type ValueOptions } from "./ops.js";
import { namespacePath } from "./paths.js";
import { idempotent, send } from "./retry.js";
import type { View } from "./shared.js";
import { required } from "./wire.js";
import type * as wire from "./wire.js";

/** A transaction for `txn`. */
export interface TxnOptions extends CallOptions {
  /** The conditions. */
  when?: readonly Condition[] | undefined;
  /** Runs if all conditions hold. */
  then?: readonly Op[] | undefined;
  /** Runs if one does not. */
  otherwise?: readonly Op[] | undefined;
  /** Makes this call a retry of an earlier one with the same key. Default: a random key. */
  idempotencyKey?: string | undefined;
}

/** The result of one operation of a transaction. */
export interface OpResult {
  readonly key: string;
  readonly etag: string | null;
  /** What a get has read, or a patch has written. */
  readonly entry: Entry | null;
}

/** The result of `txn`. */
export interface TxnResult {
  /** Whether all conditions held. */
  readonly succeeded: boolean;
  /** One result for each operation that ran. */
  readonly results: readonly OpResult[];
}

/** The options of `transact`. */
export interface TransactOptions extends CallOptions {
  /** Commits only while this lock is held, and throws `LeaseLostError` otherwise. */
  lock?: Lock | undefined;
}

/** The keys that `transact` has read, and the writes that it will commit. */
export class Transaction {
  readonly #read: ReadonlyMap<string, Entry | null>;
  readonly #writes = new Map<string, Op>();
  #isFinished = false;

  /** @internal */
  constructor(read: readonly OpResult[]) {
    this.#read = new Map(read.map(({ key, entry }) => [key, entry]));
  }

  /** Returns one of the declared keys as it was read, without this transaction's writes. */
  get(key: Key): Entry | null {
    const entry = this.#read.get(keyName(key));
    if (entry === undefined) throw new RangeError(`"${keyName(key)}" is not among the keys given to transact`);
    return entry;
  }

  /** Writes any key at the commit. */
  put(key: Key, value: Value, options?: ValueOptions): void {
    this.#write(op.put(key, value, options));
  }

  /** Deletes any key at the commit. */
  delete(key: Key): void {
    this.#write(op.delete(key));
  }

  /** Adds to a number at the commit. It must be the only write of its key. */
  add(key: Key, amount?: Amount, options?: TtlOptions): void {
    this.#write(op.add(key, amount, options));
  }

  /** @internal */
  finish(): Op[] {
    this.#isFinished = true;
    return [...this.#writes.values()];
  }

  #write(write: Op): void {
    if (this.#isFinished) throw new TypeError("the transaction's function has returned; is an await missing?");
    const key = decodeKey(write.key);
    const earlier = this.#writes.get(key);
    if (earlier && (earlier.kind === "patch" || write.kind === "patch")) {
      throw new RangeError(`an add must be the only write of "${key}"`);
    }
    this.#writes.set(key, write);
  }
}

export async function txn(view: View, options: TxnOptions): Promise<TxnResult> {
  const { when = [], then = [], otherwise = [], idempotencyKey, signal, ...others } = options;
  // With `if` in place of `when`, the writes would be unconditional.
  const [unknown] = Object.keys(others);
  if (unknown) throw new TypeError(`a transaction has when, then and otherwise, but no "${unknown}"`);
  const ops = [...then, ...otherwise];
  ops.forEach(checkOp);
  for (const { kind, namespace = view.namespace } of when) {
    if (kind !== "condition") throw new TypeError("create conditions with `check`");
    if (namespace !== view.namespace) throw new RangeError(`the lock belongs to the namespace "${namespace}"`);
  }
  const list = (parts: readonly { json: string }[]): string => `[${parts.map(({ json }) => json).join()}]`;
  const reply = await send(view, {
    method: "POST",
    path: namespacePath(view.namespace, "txn"),
    headers: JSON_HEADERS,
    body: `{"if":${list(when)},"then":${list(then)},"else":${list(otherwise)}}`,
    keys: [...when, ...ops].map(({ key }) => key),
    canFetchResult: true,
    signal,
    ...(ops.some(({ kind }) => kind !== "get") ? idempotent(idempotencyKey) : {}),
  });
  return reply.parse((body: wire.Txn) => ({
    succeeded: required(body.succeeded),
    results: body.results.map((result) => ({
      key: decodeKey(keyOf(result)),
      etag: result.etag ?? null,
      entry: result.row ? entryOf(result.row) : null,
    })),
  }));
}

export async function transact<R>(
  view: View,
  keys: readonly Key[],
  fn: (transaction: Transaction) => R | Promise<R>,
  { lock, signal }: TransactOptions,
): Promise<R> {
  if (!Array.isArray(keys)) throw new TypeError("the keys must be an array");
  const { clock, closed } = view.shared;
  const gets = [...new Set(keys.map(keyName))].map(op.get);
  const fence = lock === undefined ? [] : [check.holds(lock)];
  const elapsed = stopwatch(clock);
  for (let round = 0; round === 0 || elapsed() < view.timeoutMs; round++) {
    const read = gets.length > 0 || lock ? await txn(view, { when: fence, then: gets, signal }) : null;
    if (!read?.succeeded) lock?.markLost();
    lock?.check();
    const entries = read?.results ?? [];

    const transaction = new Transaction(entries);
    const result = await fn(transaction);
    const writes = transaction.finish();
    if (writes.length === 0 && !lock) return result;

    const unchanged = entries.map(({ key, entry }) => (entry ? check.etag(key, entry.etag) : check.absent(key)));
    const commit = await txn(view, { when: [...unchanged, ...fence], then: writes, signal });
    if (commit.succeeded) return result;
    await sleep(clock, backoffMs(round), signal, closed);
  }
  lock?.check();
  throw notApplied("precondition_failed", "the transaction met conflicts until the timeout");
}

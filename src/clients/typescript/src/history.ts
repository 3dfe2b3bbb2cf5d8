// The versions of a key, and rollbacks.

import type { CallOptions } from "./abort.js";
import { atLeast, decodeKey, durationText, encodeJson, encodeKey, type Key } from "./encoding.js";
import { entryOf, keyOf, type Entry } from "./entry.js";
import { amend, TetrarchError } from "./errors.js";
import { JSON_HEADERS } from "./http.js";
import { ROLLBACK_STEP_MIN_MS } from "./limits.js";
import { keyQuery, namespacePath } from "./paths.js";
import { abortedWrite, Tries, type Call } from "./retry.js";
import { paginate } from "./scans.js";
import type { View } from "./shared.js";
import { required } from "./wire.js";
import type * as wire from "./wire.js";

/** A point in the history, given by one of these. */
export interface Past {
  /** A time. */
  at?: Date | undefined;
  /** So long ago, by the clock of the node. */
  agoMs?: number | undefined;
  /** The `id` of a version from `history`. */
  version?: number | undefined;
}

/** A change of a key. */
export interface Version {
  /** Names the version for `get` and `rollback`. */
  readonly id: number;
  readonly type: "put" | "delete" | "expire";
  /** When a node accepted the change, if that is known. */
  readonly time: Date | null;
  /** The value of a put. */
  readonly entry: Entry | null;
}

/** The options of `rollback`: `key` or `prefix`, and a point in the history. */
export interface RollbackOptions extends CallOptions, Past {
  key?: Key | undefined;
  prefix?: Key | undefined;
  /** Lists the changes without writing them. */
  dryRun?: boolean | undefined;
}

/** A key that differed from its earlier state. */
export interface RollbackChange {
  readonly key: string;
  readonly action: "create" | "update" | "delete";
  /** A key with `conflict` or `expired` was left as it is. */
  readonly status: "planned" | "done" | "conflict" | "expired" | "overwritten";
}

/** The result of a rollback. */
export interface Rollback {
  readonly changes: readonly RollbackChange[];
  /** Whether all changes are one atomic write. */
  readonly atomic: boolean;
  /** A rollback to this time undoes this one. */
  readonly undoAt: Date;
}

export function pastFields({ at, agoMs, version }: Past): { at: string } | { version: number } | undefined {
  if ([at, agoMs, version].filter((choice) => choice !== undefined).length > 1) {
    throw new TypeError("give only one of at, agoMs and version");
  }
  if (at !== undefined) return { at: at.toISOString() };
  if (agoMs !== undefined) return { at: durationText("agoMs", agoMs) };
  return version === undefined ? undefined : { version: atLeast(0, "version", version) };
}

export function history(view: View, key: Key, options: CallOptions): AsyncGenerator<Version> {
  const path = namespacePath(view.namespace, "history", keyQuery("key", encodeKey(key)));
  return paginate(view, path, options, (page: wire.History) =>
    page.versions.map(({ id, type, time, row }) => ({
      id,
      type,
      time: time ? new Date(time) : null,
      entry: row ? entryOf(row) : null,
    })),
  );
}

/** Writes only with the cursors of one plan. A retry that made a new plan would also undo later writes. */
export async function rollback(view: View, options: RollbackOptions): Promise<Rollback> {
  const { key, prefix, dryRun = false, signal } = options;
  const past = pastFields(options);
  if (!past) throw new TypeError("give one of at, agoMs and version");
  if ((key === undefined) === (prefix === undefined)) throw new TypeError("give either key or prefix");
  const query = key === undefined ? keyQuery("prefix", prefix) : keyQuery("key", encodeKey(key));
  const call = { path: namespacePath(view.namespace, "rollback", query), signal };

  let step = await sendStep(view, call, past, true);
  const changes = dryRun ? step.changes : [];
  let mayHaveWritten = false;
  try {
    for (let cursor = dryRun ? step.next : step.start; cursor; cursor = step.next) {
      step = await sendStep(view, call, { cursor }, dryRun);
      changes.push(...step.changes);
      mayHaveWritten ||= step.hadUnknownTry || step.changes.some(({ status }) => /^(done|overwritten)$/.test(status));
    }
  } catch (error) {
    if (!mayHaveWritten) throw error;
    throw error instanceof TetrarchError ? amend(error, { outcome: "unknown" }) : abortedWrite(error);
  }
  return { changes, atomic: step.atomic ?? false, undoAt: new Date(step.undo_at) };
}

async function sendStep(view: View, call: Call, from: object, isDryRun: boolean) {
  const tries = new Tries(
    { ...view, timeoutMs: Math.max(view.timeoutMs, ROLLBACK_STEP_MIN_MS) },
    {
      ...call,
      method: "POST",
      headers: { ...JSON_HEADERS, "kv-confirm": "prefix" },
      body: encodeJson({ ...from, dry_run: isDryRun }),
      isWrite: !isDryRun,
      kind: "rollback",
    },
  );
  return (await tries.run()).parse((step: wire.RollbackStep) => ({
    ...step,
    hadUnknownTry: tries.unknownAt.length > 0,
    start: required(step.start),
    changes: step.changes.map(({ action, status, ...name }) => ({ key: decodeKey(keyOf(name)), action, status })),
  }));
}

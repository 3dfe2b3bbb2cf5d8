// One connection of a watch or a mirror.

import { readLines } from "./body.js";
import { decodeKey, decodeText, durationText } from "./encoding.js";
import { entryOf, keyOf, type Entry } from "./entry.js";
import { amend, notApplied, TetrarchError } from "./errors.js";
import type { FeedStatus } from "./failures.js";
import { NDJSON, type Reply } from "./http.js";
import { namespacePath, type Query } from "./paths.js";
import { send } from "./retry.js";
import type { View } from "./shared.js";
import { required } from "./wire.js";
import type * as wire from "./wire.js";

interface EventFields {
  /** The key; empty for `synced` and `reset`. */
  readonly key: string;
  readonly keyBytes: Uint8Array;
  /** With the option `previous`: the entry before the change. */
  readonly previous: Entry | null;
  /** Whether the key belongs to the initial state. */
  readonly initial: boolean;
  /** A watch with this as `since` continues after the event. */
  readonly cursor: string | null;
}

/**
 * An event of a watch. `synced` ends the initial state. `reset` says that the watch could not continue where it was:
 * discard what you have built from its events. With `initial`, all keys follow again.
 */
export type WatchEvent =
  | (EventFields & { readonly type: "put"; readonly entry: Entry })
  | (EventFields & { readonly type: "delete" | "expire" | "synced" | "reset"; readonly entry: null });

/** Lets a watch or a mirror start and go on without a leader. At most one of the two may be given. */
export interface StaleOptions {
  /** Accepts a view of any age. */
  read?: "stale" | undefined;
  /** Accepts a view that is at most this old. */
  maxStalenessMs?: number | undefined;
}

/** Returns the parameters with which a watch accepts a stale view. */
export function stalenessQuery({ read, maxStalenessMs }: StaleOptions): Query {
  if (read !== undefined && (read !== "stale" || maxStalenessMs !== undefined)) {
    throw new TypeError('give read: "stale" or maxStalenessMs, or neither');
  }
  if (maxStalenessMs === undefined) return { read };
  return { read: "bounded", max_staleness: durationText("maxStalenessMs", maxStalenessMs) };
}

/** A line of a watch, with the change of a key if it is one. */
export interface FeedLine extends wire.Event {
  change: WatchEvent | null;
}

/** The lines of a connection. They end when its signal aborts, and throw when it breaks, ends or falls silent. */
export type Feed = AsyncIterable<FeedLine>;

/** Connects, and returns once the headers have come. A `status` learns of failures before the timeout. */
export async function openFeed(view: View, query: Query, signal: AbortSignal, status?: FeedStatus): Promise<Feed> {
  const path = namespacePath(view.namespace, "watch", query);
  const reply = await send(view, {
    path,
    headers: { accept: NDJSON },
    isStream: true,
    mayUseCopy: true,
    skipsQueue: true,
    signal,
    onFailure: (error) => status?.noteFailure(error),
  });
  if (reply.header("content-type")?.startsWith(NDJSON)) return readFeed(view, reply, signal);
  reply.stream?.cancel();
  throw reply.unusable("bad_response", "no stream of events; is it a Tetrarch node?");
}

export function feedLine(line: wire.Event): FeedLine {
  const { type, cursor, initial = false } = line;
  if (type !== "put" && type !== "delete" && type !== "expire") return { ...line, change: null };
  const keyBytes = keyOf(line);
  const previous = line.previous ? entryOf(line.previous) : null;
  const fields = { key: decodeKey(keyBytes), keyBytes, previous, initial, cursor };
  if (type === "put") return { ...line, change: { type, entry: entryOf(line), ...fields } };
  return { ...line, change: { type, entry: null, ...fields } };
}

/** Returns the cursor that an eventual namespace offers if no node in reach has all that the watch has shown. */
export function restartCursor(error: unknown): string | null {
  const restart = error instanceof TetrarchError && error.code === "session_behind" && error.problem?.restart;
  return typeof restart === "string" ? restart : null;
}

async function* readFeed({ shared }: View, reply: Reply, signal: AbortSignal): Feed {
  const stream = required(reply.stream);
  let failure = notApplied("no_response", `${reply.address} has ended the stream`);
  try {
    for await (const bytes of readLines(stream)) {
      const line = parseLine(reply, bytes);
      if (signal.aborted) return;
      yield line;
      if (line.type === "end") break;
    }
  } catch (error) {
    failure =
      error instanceof TetrarchError
        ? amend(error, { outcome: "not_applied", status: reply.status })
        : notApplied("no_response", `the stream from ${reply.address} broke or fell silent: ${String(error)}`);
  } finally {
    stream.cancel();
  }
  if (signal.aborted) return;
  shared.noteSilence(reply.address);
  throw failure;
}

function parseLine(reply: Reply, bytes: Uint8Array): FeedLine {
  try {
    const event = JSON.parse(decodeText(bytes)) as wire.Event;
    required(event.type);
    return feedLine(event);
  } catch (cause) {
    throw reply.unusable("bad_response", "a line that is no event; check the endpoint and its proxy", cause);
  }
}

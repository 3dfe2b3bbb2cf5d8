// One request of a batch, with its retries.
//
// A node knows an operation by the idempotency key and its line number, so a retry has empty lines in place of the
// finished operations.

import { decodeKey, parseObject } from "./encoding.js";
import { Sibling, valueOf } from "./entry.js";
import { amend, createError, errorOfResponse, isTransient, settlesEarlierTries, TetrarchError } from "./errors.js";
import { NDJSON } from "./http.js";
import type { Op } from "./ops.js";
import { namespacePath } from "./paths.js";
import { abortedWrite, idempotent, Tries, type Call } from "./retry.js";
import type { View } from "./shared.js";
import type * as wire from "./wire.js";

/** The result of one operation of a batch. */
export interface BatchResult {
  readonly key: string;
  /** Why the operation failed, with its own outcome. A missing key is no error. */
  readonly error: TetrarchError | null;
  readonly etag: string | null;
  /** What a get has read, or a patch has written. It is null if the key is missing or has siblings. */
  readonly value: Uint8Array | null;
  /** The concurrent values that a get has read, if there are several. */
  readonly siblings: readonly Sibling[];
  /** In an eventual namespace: whether a node whose response was lost may have made the write as well. */
  readonly maybeDuplicate: boolean;
}

/** The codes of a summary line after which the rest is worth a retry. */
const TRANSIENT_ENDS = ["unavailable", "overloaded", "undetermined", "internal"];

export function failedResult(op: Op, error: TetrarchError): BatchResult {
  return { key: decodeKey(op.key), error, etag: null, value: null, siblings: [], maybeDuplicate: false };
}

/** An operation, and what its tries have shown. */
class Line {
  result: BatchResult | null = null;
  /** Whether a retry could change the result. */
  isOpen = true;

  constructor(readonly op: Op) {}

  get isUnknown(): boolean {
    return this.result?.error?.outcome === "unknown";
  }

  /** Records an error. An unknown outcome stays unknown unless the error settles it. */
  fail(error: TetrarchError, settles = false): void {
    let outcome = this.isUnknown && !settles ? "unknown" : error.outcome;
    if (this.op.kind === "get") outcome = "not_applied";
    this.result = failedResult(this.op, outcome === error.outcome ? error : amend(error, { outcome }));
  }

  /** Records the node's line about this operation. */
  take(fields: Record<string, unknown>, tries: Tries): void {
    const status = Number(fields.status);
    if (status <= 300 || fields.code === "key_not_found") {
      const row: wire.BatchResult = fields;
      const mayRepeat = this.isUnknown && row.receipt !== undefined;
      this.result = {
        key: decodeKey(this.op.key),
        error: null,
        etag: row.etag ?? null,
        value: valueOf(row),
        siblings: row.siblings?.map((sibling) => new Sibling(sibling, this.op.key)) ?? [],
        maybeDuplicate: mayRepeat && tries.mayBeDuplicate(row.replayed ?? false),
      };
      this.isOpen = false;
    } else {
      const error = errorOfResponse(status, fields);
      this.fail(error, settlesEarlierTries(error, fields.replayed === true));
      this.isOpen = isTransient(error);
    }
  }
}

/** The operations that share an idempotency key. */
export class BatchRequest {
  readonly #lines: Line[];
  readonly #call: Call;

  constructor(
    private readonly view: View,
    ops: Op[],
    signal: AbortSignal | undefined,
  ) {
    this.#lines = ops.map((op) => new Line(op));
    this.#call = {
      method: "POST",
      path: namespacePath(view.namespace, "batch"),
      headers: { "content-type": NDJSON },
      kind: kindOf(this.#lines),
      signal,
      ...(ops.some(({ kind }) => kind !== "get") ? idempotent() : {}),
    };
  }

  /** Sends the operations until each has a final result. Throws if it has to give up before. */
  send(): Promise<void> {
    return this.#sendPart(this.#lines, []);
  }

  /** Returns whether no operation has a final result or may have taken effect. */
  isUntouched(): boolean {
    return this.#lines.every((line) => line.isOpen && !line.isUnknown);
  }

  results(ifUnsent: TetrarchError): BatchResult[] {
    return this.#lines.map(({ op, result }) => result ?? failedResult(op, ifUnsent));
  }

  async #sendPart(part: Line[], unknownAt: string[]): Promise<void> {
    const tries = new Tries(this.view, this.#call, [...unknownAt]);
    const open = (): Line[] => part.filter((line) => line.isOpen);
    try {
      await tries.repeat(() => this.#attempt(tries, open()));
    } catch (thrown) {
      const error = thrown instanceof TetrarchError ? thrown : abortedWrite(thrown);
      if (error.status === 413 && !error.problem) return this.#sendHalves(open(), tries.unknownAt);
      // Each line has the outcome of its own tries, and keeps an error that a node gave it.
      const reason = amend(error, { outcome: "not_applied", idempotencyKey: null });
      for (const line of open()) {
        if (!line.result?.error?.problem) line.fail(reason);
      }
      throw thrown;
    }
  }

  /** Divides a part that a proxy has refused as too large. */
  async #sendHalves(part: Line[], unknownAt: string[]): Promise<void> {
    if (part.length === 1) {
      const detail = "a proxy refuses a request with only this operation; raise its limit on the size of bodies";
      part[0]?.fail(createError({ code: "too_large", outcome: "not_applied", status: 413, detail }));
      return;
    }
    const { shared } = this.view;
    shared.batchBytesMax = Math.min(shared.batchBytesMax, Buffer.byteLength(this.#body(new Set(part))) / 2);
    const middle = Math.ceil(part.length / 2);
    await this.#sendPart(part.slice(0, middle), unknownAt);
    await this.#sendPart(part.slice(middle), unknownAt);
  }

  #body(sent: Set<Line>): string {
    return this.#lines.map((line) => (sent.has(line) ? `${line.op.json}\n` : "\n")).join("");
  }

  /** Makes one try. If operations remain open, it throws the reason, which is `unknown` if one of them is. */
  async #attempt(tries: Tries, sent: Line[]): Promise<void> {
    const { session } = this.view;
    const sentSession = session?.token ?? null;
    const unanswered = new Set(sent);
    let summary: Record<string, unknown> | null = null;
    const onLine = (bytes: Uint8Array): void => {
      // A broken line may be a result, so the summary after it must not count.
      const fields = parseObject(bytes);
      if (!fields) throw cutOff();
      const line = this.#lines[Number(fields.n) - 1];
      if (fields.end === true) {
        summary = fields;
        if (typeof fields.session === "string") session?.advance(sentSession, fields.session);
      } else if (line && unanswered.has(line)) {
        line.take(fields, tries);
        unanswered.delete(line);
      }
    };
    try {
      await tries.sendOnce({ ...this.#call, kind: kindOf(sent), body: this.#body(unanswered), onLine });
      if (unanswered.size > 0) throw errorOfSummary(summary);
    } catch (error) {
      if (!(error instanceof TetrarchError)) throw error;
      unanswered.forEach((line) => line.fail(error));
      if (unanswered.size === sent.length || (unanswered.size > 0 && !isTransient(error))) throw error;
    }
    const open = sent.filter((line) => line.isOpen);
    const notOverloaded = open.find((line) => line.result?.error?.code !== "overloaded");
    const reason = (open.find((line) => line.isUnknown) ?? notOverloaded ?? open[0])?.result?.error;
    if (reason) throw reason;
  }
}

function kindOf(lines: Line[]): Call["kind"] {
  return lines.some(({ op }) => op.kind === "patch") ? "patch" : undefined;
}

function cutOff(): TetrarchError {
  return createError({ code: "no_response", outcome: "unknown", detail: "the response to the batch is incomplete" });
}

/** Returns the error of the operations without a result. Only a summary with a code says that they did not run. */
function errorOfSummary(summary: Record<string, unknown> | null): TetrarchError {
  if (typeof summary?.code !== "string") return cutOff();
  return errorOfResponse(TRANSIENT_ENDS.includes(summary.code) ? 503 : 400, { ...summary, outcome: "not_applied" });
}

// Batches: many independent operations in few requests.
//
// Operations on one key keep their order: a request never has a key twice, and the next request waits for it.

import type { CallOptions } from "./abort.js";
import { BatchRequest, failedResult, type BatchResult } from "./batch-request.js";
import { decodeKey } from "./encoding.js";
import { notApplied } from "./errors.js";
import { BATCH_OPS_MAX } from "./limits.js";
import { checkOp, type Op } from "./ops.js";
import type { View } from "./shared.js";

type Ops = Iterable<Op> | AsyncIterable<Op>;

export async function batch(view: View, ops: Ops, { signal }: CallOptions): Promise<BatchResult[]> {
  if (Array.isArray(ops)) ops.forEach(checkOp);
  const results: BatchResult[] = [];
  const skipped = notApplied("aborted", "the operation was not sent, because an earlier request failed");
  let isStopped = false;
  for await (const chunk of chunks(view, ops)) {
    if (isStopped) {
      results.push(...chunk.map((op) => failedResult(op, skipped)));
      continue;
    }
    const request = new BatchRequest(view, chunk, signal);
    try {
      await request.send();
    } catch (error) {
      if (results.length === 0 && request.isUntouched()) throw error;
      isStopped = true;
    }
    const added = request.results(skipped);
    isStopped ||= added.some(({ error }) => error?.outcome === "unknown");
    results.push(...added);
  }
  return results;
}

/** Yields the operations of each request. */
async function* chunks({ shared }: View, ops: Ops): AsyncGenerator<Op[]> {
  const chunk = new Map<string, Op>();
  let bytes = 0;
  for await (const op of ops) {
    checkOp(op);
    const key = decodeKey(op.key);
    const size = Buffer.byteLength(op.json) + 1;
    if (chunk.has(key) || chunk.size === BATCH_OPS_MAX || (chunk.size > 0 && bytes + size > shared.batchBytesMax)) {
      yield [...chunk.values()];
      chunk.clear();
      bytes = 0;
    }
    chunk.set(key, op);
    bytes += size;
  }
  if (chunk.size > 0) yield [...chunk.values()];
}

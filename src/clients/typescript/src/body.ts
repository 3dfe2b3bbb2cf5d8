// Reads the body of a response within a size limit.

import { createError } from "./errors.js";
import { LINE_BYTES_MAX } from "./limits.js";
import type { Chunks } from "./transport.js";

const NEWLINE = 0x0a;

/** Returns the whole body, or null if it is longer than the limit. */
export async function readBody(chunks: Chunks, bytesMax: number): Promise<Uint8Array | null> {
  const parts = [];
  let bytes = 0;
  for await (const chunk of chunks) {
    bytes += chunk.length;
    if (bytes > bytesMax) return null;
    parts.push(chunk);
  }
  return new Uint8Array(Buffer.concat(parts));
}

/** Yields the lines that are not empty. A last line without its newline was cut off, and is dropped. */
export async function* readLines(chunks: Chunks, bytesMax = LINE_BYTES_MAX): AsyncGenerator<Uint8Array> {
  let parts = [];
  let bytes = 0;
  for await (let rest of chunks) {
    while (rest.length > 0) {
      const end = rest.indexOf(NEWLINE);
      const part = end < 0 ? rest : rest.subarray(0, end);
      parts.push(part);
      bytes += part.length;
      if (bytes > bytesMax) {
        const detail = `a line of the response exceeds ${bytesMax} bytes`;
        throw createError({ code: "too_large", outcome: "unknown", detail });
      }
      if (end < 0) break;
      if (bytes > 0) yield Buffer.concat(parts);
      parts = [];
      bytes = 0;
      rest = rest.subarray(end + 1);
    }
  }
}

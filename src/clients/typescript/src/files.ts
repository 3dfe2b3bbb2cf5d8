// Reads the files of a client's settings, up to a limit.

import { createReadStream } from "node:fs";
import { buffer } from "node:stream/consumers";
import { FILE_BYTES_MAX } from "./limits.js";

/** What is wrong with a file above the limit, for a message that must not name the file. */
export const TOO_LARGE = `it has more than ${FILE_BYTES_MAX} bytes`;

/** Returns the text of a file or a pipe. Above the limit it throws an error with the code `EFBIG`. */
export async function readSmallFile(path: string): Promise<string> {
  const bytes = await buffer(createReadStream(path, { end: FILE_BYTES_MAX }));
  if (bytes.length <= FILE_BYTES_MAX) return bytes.toString("utf8");
  throw Object.assign(new RangeError(`cannot read ${path}: ${TOO_LARGE}`), { code: "EFBIG" });
}

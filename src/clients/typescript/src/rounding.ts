// Keeps a number that `json()` has rounded from being written back.
//
// Reading such a document must work, and a JavaScript number cannot carry a mark. So the rounded values are remembered.

import { Cache } from "./cache.js";
import { ROUNDED_NUMBERS_MAX } from "./limits.js";

const MAY_BE_ROUNDED = /[\d.]{16}|e-\d{3}/i;
const STRING_OR_NUMBER = /"[^"\\]*(?:\\.[^"\\]*)*"|-?\d[\d.e+-]*/gi;
/** C and others print a float with this many digits. */
const FLOAT_DIGITS = 17;

const rounded = new Cache<true>(ROUNDED_NUMBERS_MAX);

/**
 * Remembers the numbers in a key's valid JSON that parsing changes. A reviver of `JSON.parse` would get their text too,
 * but is slower, and overflows the stack in a deeply nested document.
 */
export function noteRounded(key: () => string, json: string): void {
  if (!MAY_BE_ROUNDED.test(json)) return;
  for (const [text] of json.matchAll(STRING_OR_NUMBER)) {
    if (text.startsWith('"') || !MAY_BE_ROUNDED.test(text)) continue;
    const [number, digits] = [Number(text), digitsOf(text)];
    const isFloat = /[.e]/i.test(text) && digits === digitsOf(number.toPrecision(FLOAT_DIGITS));
    if (isFloat || digits === digitsOf(String(number))) continue;
    const name = nameOf(key(), number);
    rounded.delete(name);
    rounded.set(name, true);
  }
}

/** Throws if a number that is about to be written to a key may be the rounded form of one that was read. */
export function checkNotRounded(key: () => string, number: number): void {
  if (rounded.size === 0 || !rounded.has(nameOf(key(), number))) return;
  throw new RangeError(
    `json() has rounded a stored number to ${number}, and writing that would lose digits; ` +
      "change the other fields with `patch`, or write the JSON as text",
  );
}

/** A huge integer is an id wherever it goes. A rounded fraction can be as common as 1, and counts only in its key. */
function nameOf(key: string, number: number): string {
  return Math.abs(number) > Number.MAX_SAFE_INTEGER ? String(number) : `${number} ${key}`;
}

function digitsOf(number: string): string {
  const digits = number.replace(/e.*|\D/gi, "");
  return /[1-9](\d*[1-9])?/.exec(digits)?.[0] ?? "";
}

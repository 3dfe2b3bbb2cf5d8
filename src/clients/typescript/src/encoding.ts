// Converts keys, values, numbers and durations to and from their forms in the API. Nothing is lost or rounded.

import { isUtf8 } from "node:buffer";
import { isDate, isMap, isSet, isUint8Array } from "node:util/types";
import { VALUE_TEXT_BYTES_MAX } from "./limits.js";
import { checkNotRounded } from "./rounding.js";

/** Any bytes. In a string, U+DC80 to U+DCFF stand for the bytes 0x80 to 0xFF where those are not UTF-8. */
export type Key = string | Uint8Array;
/** Bytes are stored as they are, a string as UTF-8, and everything else as JSON. */
export type Value = Uint8Array | string | number | bigint | boolean | null | object;
/** A number for the server's exact arithmetic. Integers beyond 2^53 must be bigints. */
export type Amount = number | bigint;

const ESCAPE_BASE = 0xdc00;
const encoder = new TextEncoder();
const decoder = new TextDecoder("utf-8", { fatal: true, ignoreBOM: true });

export function encodeText(text: string): Uint8Array {
  if (!text.isWellFormed()) throw new RangeError("the string has a lone surrogate; pass bytes instead");
  return encoder.encode(text);
}

export function decodeText(bytes: Uint8Array): string {
  return decoder.decode(bytes);
}

export function base64(bytes: Uint8Array): string {
  return bytes.toBase64({ alphabet: "base64url", omitPadding: true });
}

/** Returns a copy of the bytes of a key prefix, which may be empty. */
export function encodePrefix(key: Key): Uint8Array {
  if (isUint8Array(key)) return new Uint8Array(key);
  if (typeof key !== "string") throw new TypeError("a key must be a string or a Uint8Array");
  if (key.isWellFormed()) return encoder.encode(key);
  const bytes = [...key].flatMap((character) => {
    const escaped = character.charCodeAt(0) - ESCAPE_BASE;
    return escaped >= 0x80 && escaped <= 0xff ? [escaped] : [...encodeText(character)];
  });
  return new Uint8Array(bytes);
}

export function encodeKey(key: Key): Uint8Array {
  const bytes = encodePrefix(key);
  if (bytes.length === 0) throw new RangeError("the key, name or prefix must not be empty");
  return bytes;
}

export function decodeKey(bytes: Uint8Array): string {
  if (isUtf8(bytes)) return decodeText(bytes);
  let text = "";
  for (let at = 0; at < bytes.length; ) {
    const character = [1, 2, 3, 4].map((length) => bytes.subarray(at, at + length)).find((part) => isUtf8(part));
    text += character ? decodeText(character) : String.fromCharCode(ESCAPE_BASE + (bytes[at] ?? 0));
    at += character?.length ?? 1;
  }
  return text;
}

/** Returns the one string that names a key in maps. */
export function keyName(key: Key): string {
  return decodeKey(encodeKey(key));
}

/** Returns JSON for a key, and refuses what `JSON.stringify` would silently turn into something else. */
export function encodeJson(value: unknown, key?: Key): string {
  let name: string | undefined;
  const nameOfKey = () => (name ??= key === undefined ? "" : keyName(key));
  const text: string | undefined = JSON.stringify(value, function (this: Record<string, unknown>, field, part) {
    if (typeof part === "number") {
      if (!Number.isFinite(part)) throw new RangeError(`JSON has no ${part}`);
      checkNotRounded(nameOfKey, part);
    }
    const given = this[field];
    if (isLostInJson(given, part, this)) {
      throw new TypeError(`JSON cannot hold this ${Object.prototype.toString.call(given)}; convert it first`);
    }
    return part;
  });
  if (text === undefined) throw new TypeError(`JSON has no ${typeof value}`);
  return text;
}

/** Returns whether `JSON.stringify` would leave out what a member of `holder` has. `part` is after its `toJSON`. */
function isLostInJson(given: unknown, part: unknown, holder: object): boolean {
  if (ArrayBuffer.isView(given) || (isDate(given) && part === null)) return true;
  // In an array it would become null. In an object it says that there is no such member.
  if (part === undefined) return Array.isArray(holder);
  // The functions of an instance of a class are its methods, and no data.
  if (typeof part === "function") return Array.isArray(holder) || holder.constructor?.name === "Object";
  if (typeof part === "symbol") return true;
  if (typeof part !== "object" || part === null || Array.isArray(part)) return false;
  if (Error.isError(part) || isMap(part) || isSet(part) || Symbol.asyncIterator in part) return true;
  // Such as an iterator, a promise or a RegExp, whose content is in no property.
  const isBuiltIn = Object.prototype.toString.call(part) !== "[object Object]";
  return (isBuiltIn || Symbol.iterator in part) && Object.keys(part).length === 0;
}

/** Returns the object in a JSON text, or null if there is none. */
export function parseObject(bytes: Uint8Array): Record<string, unknown> | null {
  try {
    const parsed: unknown = JSON.parse(decodeText(bytes));
    return typeof parsed === "object" ? (parsed as Record<string, unknown> | null) : null;
  } catch {
    return null;
  }
}

/** Encodes a value. Bytes are copied, so that every try sends the same. */
export function encodeValue(value: Value, key?: Key): { bytes: Uint8Array; contentType: string } {
  if (isUint8Array(value)) return { bytes: new Uint8Array(value), contentType: "application/octet-stream" };
  if (typeof value === "string") return { bytes: encodeText(value), contentType: "text/plain; charset=utf-8" };
  const json = typeof value === "bigint" ? String(value) : encodeJson(value, key);
  return { bytes: encodeText(json), contentType: "application/json" };
}

/** Returns bytes as a field or parameter: text under the name, or base64 under the name with the suffix `64`. */
export function bytesField(name: string, bytes: Uint8Array): Record<string, string> {
  if (isUtf8(bytes)) {
    const text = decodeText(bytes);
    if (Buffer.byteLength(JSON.stringify(text)) <= VALUE_TEXT_BYTES_MAX) return { [name]: text };
  }
  return { [`${name}64`]: base64(bytes) };
}

/** Returns the bytes of whichever form of a field is present. Throws if its base64 is invalid. */
export function fieldBytes(text: string | undefined, text64: string | undefined): Uint8Array | null {
  if (typeof text === "string") return encoder.encode(text);
  return typeof text64 === "string" ? Uint8Array.fromBase64(text64, { alphabet: "base64url" }) : null;
}

/** Returns plain decimal digits, since a node takes no exponent in a string. */
export function amountText(amount: Amount): string {
  if (typeof amount === "bigint") return String(amount);
  if (typeof amount !== "number") throw new TypeError("an amount must be a number or a bigint");
  if (Number.isNaN(amount) || Math.abs(amount) > Number.MAX_SAFE_INTEGER) {
    throw new RangeError(`${amount} is not an exact amount; pass a bigint`);
  }
  const [digits = "", exponent] = String(Math.abs(amount)).split("e-");
  const plain = exponent ? `0.${"0".repeat(Number(exponent) - 1)}${digits.replace(".", "")}` : digits;
  return amount < 0 ? `-${plain}` : plain;
}

/** Checks a duration or a size. It may be `Infinity`. */
export function atLeast(min: number, name: string, value: number): number {
  if (typeof value !== "number") throw new TypeError(`${name} must be a number`);
  if (value >= min) return value;
  throw new RangeError(`${name} must be at least ${min}`);
}

export function durationText(name: string, ms: number): string {
  if (atLeast(0, name, ms) > Number.MAX_SAFE_INTEGER) throw new RangeError(`${name} is too long`);
  return `${Math.ceil(ms)}ms`;
}

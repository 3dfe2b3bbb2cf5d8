// Numbers, times, sizes and keys as text.

const WHOLE = new Intl.NumberFormat("en", { maximumFractionDigits: 0 });
const ONE_DIGIT = new Intl.NumberFormat("en", { maximumFractionDigits: 1 });

const number = (value) => (isShown(value) ? (value < 10 ? ONE_DIGIT : WHOLE).format(value) : "–");

/** Stands for a figure that a silent node or group would have to report. */
const NOT_KNOWN = "not known";

const plural = (count, one, many = `${one}s`) => `${WHOLE.format(count)} ${count === 1 ? one : many}`;

function bytes(count) {
  if (!isShown(count)) return "–";
  const units = ["B", "KiB", "MiB", "GiB", "TiB"];
  let at = 0;
  while (count >= 1024 && at < units.length - 1) (count /= 1024), (at += 1);
  return `${number(count)} ${units[at]}`;
}

function duration(ms) {
  const seconds = Math.max(0, Math.round(ms / 1000));
  if (seconds < 60) return `${seconds} s`;
  if (seconds < 3600) return `${Math.floor(seconds / 60)} min`;
  const minutes = Math.floor((seconds % 3600) / 60);
  if (seconds < 10 * 3600 && minutes > 0) return `${Math.floor(seconds / 3600)} h ${minutes} min`;
  if (seconds < 48 * 3600) return `${Math.floor(seconds / 3600)} h`;
  return plural(Math.floor(seconds / 86400), "day");
}

/** Returns a text whose parts between backquotes are commands and names. */
const withCode = (text) => text.split("`").map((part, at) => (at % 2 ? el("code", {}, part) : part));

/** Returns a text, or its first characters and an ellipsis. */
const shortened = (text, max) => (text.length > max ? `${text.slice(0, max)}…` : text);

const seconds = (value) => (isShown(value) ? `${number(value * 1000)} ms` : "–");

/** Returns a moment as an element: the time of day, or the date too if it is another day. */
function moment(ms) {
  const time = new Date(ms);
  const isToday = time.toDateString() === new Date().toDateString();
  const text = isToday ? time.toLocaleTimeString() : time.toLocaleString();
  return el("time", { datetime: time.toISOString(), title: time.toISOString() }, text);
}

// Keys can hold any bytes. The page names each by its bytes in base64url, and shows those that are
// not UTF-8 with escapes.

function toBase64(data) {
  let text = "";
  for (const byte of data) text += String.fromCharCode(byte);
  return btoa(text).replaceAll("+", "-").replaceAll("/", "_").replaceAll("=", "");
}

function fromBase64(text) {
  const plain = atob(text.replaceAll("-", "+").replaceAll("_", "/"));
  return Uint8Array.from(plain, (letter) => letter.charCodeAt(0));
}

const key64 = (text) => toBase64(new TextEncoder().encode(text));

/** Returns the key of an item in base64url. */
const idOf = (item) => item.key64 ?? key64(item.key);

/** Returns the text of bytes, or `null` if they are not UTF-8. */
function textOf(data) {
  try {
    return new TextDecoder("utf-8", { fatal: true, ignoreBOM: true }).decode(data);
  } catch {
    return null;
  }
}

/** Returns a key as people can read it. */
function keyText(id) {
  const data = fromBase64(id);
  const escaped = (byte) => (byte > 32 && byte < 127 ? String.fromCharCode(byte) : `\\x${byte.toString(16).padStart(2, "0")}`);
  return textOf(data) ?? Array.from(data, escaped).join("");
}

/** Returns the first bytes of a binary value, in hexadecimal. */
function hex(data) {
  const lines = [];
  for (let at = 0; at < Math.min(data.length, 512); at += 16) {
    const part = Array.from(data.subarray(at, at + 16));
    lines.push(`${at.toString(16).padStart(4, "0")}  ${part.map((b) => b.toString(16).padStart(2, "0")).join(" ")}`);
  }
  return lines.join("\n") + (data.length > 512 ? "\n…" : "");
}

// Paths and queries that arrive unchanged, whatever URL parsers and proxies do.

import { base64, bytesField, encodeKey, encodePrefix, type Key } from "./encoding.js";
import { PATH_NAME_BYTES_MAX } from "./limits.js";

/** Query parameters. `true` is sent as 1; `false`, null and undefined are left out. */
export type Query = Record<string, string | number | boolean | null | undefined>;

export function withQuery(path: string, query: Query = {}): string {
  for (const [name, value] of Object.entries(query)) {
    if (value === undefined || value === null || value === false) continue;
    path += `${path.includes("?") ? "&" : "?"}${name}=${encodeURIComponent(value === true ? 1 : value)}`;
  }
  return path;
}

/** Returns the parameter for a key, a bound or a prefix, if there is one. */
export function keyQuery(name: string, key: Key | undefined): Query {
  return key === undefined ? {} : bytesField(name, encodePrefix(key));
}

export function checkNamespace(name: string): string {
  if (typeof name !== "string") throw new TypeError("a namespace must be a string");
  if (isDotsOrEmpty(name) || !name.isWellFormed()) throw new RangeError(`"${name}" is not the name of a namespace`);
  return name;
}

/** Encodes a name. A slash is encoded twice, so that the node refuses it also behind a proxy that decodes paths. */
export function segment(name: string): string {
  return encodeURIComponent(name).replaceAll("%2F", "%252F");
}

export function namespacePath(namespace: string, route: string, query?: Query): string {
  return withQuery(`/v1/ns/${segment(namespace)}/${route}`, query);
}

export function keyPath(namespace: string, key: Uint8Array, query?: Query): string {
  const encoded = encodeIfSafe(key);
  return namespacePath(namespace, encoded ? `keys/${encoded}` : `key?key64=${base64(key)}`, query);
}

export function lockPath(namespace: string, name: string, query?: Query): string {
  const bytes = encodeKey(name);
  const encoded = encodeIfSafe(bytes);
  return namespacePath(namespace, encoded ? `locks/${encoded}` : `lock?name64=${base64(bytes)}`, query);
}

export function leasePath(id: string): string {
  return `/v1/leases/${segment(id)}`;
}

function isDotsOrEmpty(part: string): boolean {
  return part === "" || part === "." || part === "..";
}

/** Percent-encodes a name, unless a path with it might be normalized or refused on its way. */
function encodeIfSafe(name: Uint8Array): string | null {
  const text = Buffer.from(name).toString("latin1");
  if (name.some((byte) => byte < 0x20 || byte === 0x7f) || text.includes("\\")) return null;
  if (text.replace(/\/$/, "").split("/").some(isDotsOrEmpty)) return null;
  const encoded = text.replace(/[^A-Za-z0-9]/g, (byte) => `%${byte.charCodeAt(0).toString(16).toUpperCase()}`);
  return encoded.length <= PATH_NAME_BYTES_MAX ? encoded : null;
}

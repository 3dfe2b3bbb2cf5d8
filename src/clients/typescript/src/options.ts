// The names of all options. In JavaScript, a misspelled one would otherwise drop a condition, a TTL or a dry run.

function names<Name extends string>(...list: Name[]): Record<Name, true> {
  return Object.fromEntries(list.map((name) => [name, true])) as Record<Name, true>;
}

const PAST = ["at", "agoMs", "version"] as const;
const TTL = ["ttlMs", "keepTtl"] as const;
const VALUE = [...TTL, "lease", "contentType"] as const;
const WRITE = ["ack", "idempotencyKey", "signal"] as const;
const FILES = ["tokenFile", "caFile", "certFile", "keyFile"] as const;

export const OPTIONS = {
  connect: names("endpoints", "endpointsOnly", "namespace", "timeoutMs", "token", ...FILES),
  call: names("signal"),
  ttl: names(...TTL),
  patchOp: names(...TTL, "removeTtl"),
  value: names(...VALUE),
  get: names("read", "maxStalenessMs", ...PAST, "signal"),
  put: names(...VALUE, "ifMatch", "ifAbsent", "context", ...WRITE),
  delete: names("ifMatch", "context", ...WRITE),
  patch: names(...TTL, "ifMatch", ...WRITE),
  setTtl: names("ifMatch", "idempotencyKey", "signal"),
  set: names(...WRITE),
  scan: names("start", "end", "reverse", "limit", "snapshot", "pageSize", "read", "signal"),
  count: names("read", "signal"),
  rollback: names("key", "prefix", ...PAST, "dryRun", "signal"),
  txn: names("when", "then", "otherwise", "idempotencyKey", "signal"),
  transact: names("lock", "signal"),
  watch: names("key", "since", "initial", "previous", "read", "maxStalenessMs", "signal"),
  mirror: names("maxBytes", "wait", "read", "maxStalenessMs", "signal"),
  lease: names("ttlMs", "signal"),
  election: names("ttlMs", "owner"),
  lock: names("ttlMs", "waitMs", "owner", "signal"),
};

/** Throws a `TypeError` for an unknown option. The compiler checks that `known` has every name of the type. */
export function checkOptions<T extends object>(options: T, known: NoInfer<Record<keyof T, true>>): void {
  if (typeof options !== "object" || options === null) throw new TypeError("the options must be an object");
  const unknown = Object.keys(options).find((name) => !Object.hasOwn(known, name));
  if (unknown !== undefined) throw new TypeError(`unknown option "${unknown}"; use ${Object.keys(known).join(", ")}`);
}

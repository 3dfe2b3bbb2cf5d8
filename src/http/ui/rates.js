// The current rates and latencies: differences between two documents of the cluster's state.

const WINDOW_MS = 10_000;
/** The most namespaces whose requests a node reports. */
const REPORTED_NAMESPACES_MAX = 50;

/** @typedef {{ reads: number, writes: number, failures: number, p99: number | null, isPartial: boolean }} Rates */

/** The documents of about the last `WINDOW_MS`, and at least two. */
const samples = [];

/** Remembers what a document counts. */
function addSample(doc) {
  const byNode = (list) => new Map((list ?? []).map((node) => [node.node, node]));
  samples.push({ at: doc.wall_ms, load: byNode(doc.load), transactions: byNode(doc.transactions), ends: doc.bucket_ends ?? [] });
  while (samples.length > 2 && Math.abs(doc.wall_ms - samples[0].at) > WINDOW_MS) samples.shift();
}

/**
 * Adds up the requests of the last period: of all nodes or one, of all namespaces or one; `null` if they are not known.
 * With `isPartial`, the share of some node is not known.
 * @param {{ node?: number, namespace?: string }} [of]
 * @returns {Rates | null}
 */
function currentRequests({ node, namespace } = {}) {
  const [first, last] = [samples[0], samples.at(-1)];
  if (isOld() || !first || last.at <= first.at) return null;
  const total = { reads: 0, writes: 0, failures: 0, buckets: last.ends.map(() => 0).concat(0) };
  let isPartial = silentNodes(state.doc).some((id) => !node || id === node);
  const leavesOut = (/** @type {{ namespaces: { name: string }[] }} */ { namespaces }) =>
    namespace && namespaces.length >= REPORTED_NAMESPACES_MAX && !namespaces.some(({ name }) => name === namespace);
  for (const [id, now] of last.load) {
    if (node && id !== node) continue;
    const then = first.load.get(id);
    // A node that has restarted counts from zero again.
    if (!then || now.reads < then.reads || now.writes < then.writes || leavesOut(then) || leavesOut(now)) {
      isPartial = true;
      continue;
    }
    for (const after of now.namespaces) {
      if (namespace && after.name !== namespace) continue;
      const earlier = then.namespaces.find(({ name }) => name === after.name);
      for (const kind of ["reads", "writes", "failures"]) total[kind] += after[kind] - (earlier?.[kind] ?? 0);
      for (const kind of ["read_seconds", "write_seconds"]) {
        after[kind].buckets.forEach((count, at) => (total.buckets[at] += count - (earlier?.[kind].buckets[at] ?? 0)));
      }
    }
  }
  const scale = 1000 / (last.at - first.at);
  return {
    reads: total.reads * scale,
    writes: total.writes * scale,
    failures: total.failures * scale,
    p99: percentile(total.buckets, last.ends, 0.99),
    isPartial,
  };
}

/**
 * Returns a sum over the nodes as text. Without the share of some of them it is a lower bound, and zero says nothing.
 * @param {number | null | undefined} sum
 * @param {boolean | undefined} isPartial
 */
function sumText(sum, isPartial, unit = "") {
  if (!isPartial || !isShown(sum)) return number(sum) + unit;
  return number(sum) === "0" ? NOT_KNOWN : `≥ ${number(sum)}${unit}`;
}

const rateText = (/** @type {Rates | null} */ rates, /** @type {"reads" | "writes" | "failures"} */ kind) => sumText(rates?.[kind], rates?.isPartial);

const latencyText = (/** @type {Rates | null} */ rates) => (rates?.isPartial && rates.p99 === null ? NOT_KNOWN : seconds(rates?.p99));

/**
 * Returns how fast a count of the transactions across groups has grown in the last period, per second.
 * @param {"committed" | "conflicts"} kind
 * @returns {number | null}
 */
function transactionRate(kind) {
  const [first, last] = [samples[0], samples.at(-1)];
  if (isOld() || !first || last.at <= first.at) return null;
  let sum = 0;
  for (const [id, now] of last.transactions) sum += Math.max(0, now[kind] - (first.transactions.get(id) ?? now)[kind]);
  return (sum * 1000) / (last.at - first.at);
}

/** The longest timeout of a request, which ends the last bucket. */
const REQUEST_SECONDS_MAX = 60;

/** Returns the upper end of the bucket that holds a percentile, in seconds. */
function percentile(buckets, ends, share) {
  const all = buckets.reduce((sum, count) => sum + count, 0);
  if (all <= 0) return null;
  let seen = 0;
  for (const [at, count] of buckets.entries()) {
    seen += count;
    if (seen >= all * share) return ends[at] ?? REQUEST_SECONDS_MAX;
  }
  return null;
}

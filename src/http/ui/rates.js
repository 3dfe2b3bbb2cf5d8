// Rates and latencies: differences between two documents of the cluster's state.

const SAMPLES_MAX = 300;
const WINDOW_MS = 10_000;

const samples = [];

/** Remembers what a document counts. */
function addSample(doc) {
  const byNode = (list) => new Map((list ?? []).map((node) => [node.node, node]));
  samples.push({ at: doc.wall_ms, load: byNode(doc.load), transactions: byNode(doc.transactions), ends: doc.bucket_ends ?? [] });
  if (samples.length > SAMPLES_MAX) samples.shift();
}

/** Returns the sample that began the period of about ten seconds which ends with the sample at `index`. */
function before(index) {
  const end = samples[index]?.at;
  let from = index - 1;
  while (from > 0 && end - samples[from - 1].at <= WINDOW_MS) from -= 1;
  return samples[from];
}

/** Adds up the requests of a period: of all nodes or one, of all namespaces or one. */
function requests(index = samples.length - 1, { node, namespace } = {}) {
  const [first, last] = [before(index), samples[index]];
  if (!first || !last || last.at <= first.at) return null;
  const total = { reads: 0, writes: 0, failures: 0, buckets: last.ends.map(() => 0).concat(0) };
  for (const [id, now] of last.load) {
    const then = first.load.get(id);
    // A node that has restarted counts from zero again.
    if (!then || now.reads < then.reads || now.writes < then.writes || (node && id !== node)) continue;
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
  };
}

/**
 * Returns the requests of the last period; `null` if the page has not heard of it.
 * @param {{ node?: number, namespace?: string }} [of]
 */
const currentRequests = (of) => (isOld() ? null : requests(undefined, of));

/**
 * Returns how fast a count of the transactions across groups has grown in the last period, per second.
 * @param {"committed" | "conflicts"} kind
 * @returns {number | null}
 */
function transactionRate(kind) {
  const [first, last] = [before(samples.length - 1), samples.at(-1)];
  if (isOld() || !first || !last || last.at <= first.at) return null;
  let sum = 0;
  for (const [id, now] of last.transactions) sum += Math.max(0, now[kind] - (first.transactions.get(id) ?? now)[kind]);
  return (sum * 1000) / (last.at - first.at);
}

/** Returns the upper end of the bucket that holds a percentile, in seconds. */
function percentile(buckets, ends, share) {
  const all = buckets.reduce((sum, count) => sum + count, 0);
  if (all <= 0) return null;
  let seen = 0;
  for (const [at, count] of buckets.entries()) {
    seen += count;
    if (seen >= all * share) return ends[Math.min(at, ends.length - 1)];
  }
  return null;
}

/** Returns a chart of the reads and writes since this page was opened, for five minutes at most. */
function chart() {
  const points = samples.map((sample, index) => ({ at: sample.at, ...requests(index) })).filter((p) => isShown(p.reads));
  const now = samples.at(-1)?.at ?? 0;
  const top = Math.max(10, ...points.map((p) => Math.max(p.reads, p.writes)));
  const span = Math.min(300_000, Math.max(60_000, now - (points[0]?.at ?? now)));
  const x = (at) => 1000 - ((now - at) / span) * 1000;
  const path = (kind) => points.map((p, at) => `${at ? "L" : "M"}${x(p.at).toFixed(1)} ${(100 - (p[kind] / top) * 94).toFixed(1)}`).join("");
  const last = currentRequests() ?? { reads: null, writes: null };
  const label = `Reads: ${number(last.reads)} a second. Writes: ${number(last.writes)} a second.`;
  return el("figure", { style: "margin:0" },
    el("svg.chart", { viewBox: "0 0 1000 100", preserveAspectRatio: "none", role: "img", "aria-label": label },
      [6, 53, 100].map((y) => el("line", { x1: 0, x2: 1000, y1: y, y2: y })),
      el("path.reads", { d: path("reads") }), el("path.writes", { d: path("writes") })),
    el("figcaption.legend", { style: "justify-content:space-between" },
      el("span", {}, `${duration(span)} ago`),
      el("span", {}, el("i.key-of"), `${number(last.reads)} reads/s`),
      el("span", {}, el("i.key-of.writes"), `${number(last.writes)} writes/s`),
      el("span", {}, `top line: ${number(top)}/s`)));
}

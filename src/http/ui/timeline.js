// The events and the load graphs, which the nodes record.
// @ts-check

/**
 * @typedef {{ at_ms: number, reads_per_s: number, writes_per_s: number, failures_per_s: number, p99_seconds: number | null }} LoadPoint
 * @typedef {{ at_ms: number, kind: string, node: number | null, group: number | null, text: string, seen_by: number[] }} ClusterEvent
 * @typedef {{ from_ms: number, to_ms: number, step_ms: number, missing_nodes: number[], load: LoadPoint[], events: ClusterEvent[] }} Timeline
 */

const RANGES = { "5m": "5 minutes", "1h": "1 hour", "6h": "6 hours", "24h": "24 hours" };
/** How long a new leader is marked. */
const NEW_MS = 8000;
/** The events that depend on which side of a partition a node is. */
const OBSERVATIONS = ["node_unreachable", "node_reachable", "leader_lost"];

/** @type {{ range: string, listing: Listing<Timeline> | null }} */
const timeline = { range: "", listing: null };

function enterTimeline() {
  const named = place().query.get("range");
  const range = Object.hasOwn(RANGES, named) ? named : "5m";
  if (timeline.listing && timeline.range === range) return;
  const shown = timeline.listing?.items ?? [];
  leaveTimeline();
  timeline.range = range;
  timeline.listing = new Listing(async (_, signal) => ({ items: [await askJson(`/v1/cluster/timeline?range=${range}`, { signal })] }), { follows: true });
  // The layout stays while another range is loaded.
  timeline.listing.items = shown;
}

function leaveTimeline() {
  timeline.listing?.stop();
  timeline.listing = null;
}

/**
 * Returns whether a group has just got its leader.
 * @param {{ id: number, leader: number }} group
 * @param {number} now
 */
const hasNewLeader = ({ id, leader }, now) =>
  timeline.listing?.items[0]?.events.some((event) => event.group === id && event.node === leader && now - event.at_ms < NEW_MS);

/**
 * Returns the line through a figure of each step. It breaks where the figure is not known. While nodes are missing, zero is not known.
 * @param {Timeline} view
 * @param {keyof LoadPoint} figure
 * @param {number} max the figure at the top of the graph
 */
function curve({ from_ms, to_ms, step_ms, load, missing_nodes }, figure, max) {
  const isKnown = (/** @type {LoadPoint} */ point) => point[figure] !== null && (point[figure] > 0 || missing_nodes.length === 0);
  return load.filter(isKnown).map((point, at, known) => {
    const x = ((point.at_ms + step_ms / 2 - from_ms) / (to_ms - from_ms)) * 1000;
    const position = `${x.toFixed(1)} ${(100 - (point[figure] / max) * 100).toFixed(1)}`;
    // A line without length shows a lone step as a dot.
    return known[at - 1]?.at_ms === point.at_ms - step_ms ? `L${position}` : `M${position}h0`;
  }).join("");
}

/**
 * Shows a graph with its axes.
 * @param {Timeline} view
 * @param {{ title: string, least: number, format: (value: number) => string, lines: [string, keyof LoadPoint, string][] }} graph
 *   each line has a class, a figure and a caption
 */
function graph(view, { title, least, format, lines }) {
  const peak = Math.max(least, ...lines.flatMap(([, figure]) => view.load.map((point) => point[figure] ?? 0)));
  const unit = 10 ** Math.floor(Math.log10(peak));
  const max = Math.ceil(peak / unit) * unit;
  const span = view.to_ms - view.from_ms;
  /** @type {Intl.DateTimeFormatOptions} */
  const style = { weekday: span >= 86_400_000 ? "short" : undefined, hour: "numeric", minute: "2-digit" };
  return el("figure.graph", { key: lines[0][0] },
    el("figcaption.legend", {}, el("strong", {}, title), lines.map(([name, , text]) => el("span", {}, el(`i.key-of.${name}`), text))),
    el("div.axis.values", {}, [max, max / 2, 0].map((value) => el("span", {}, format(value)))),
    el("svg.chart", { viewBox: "0 0 1000 100", preserveAspectRatio: "none", role: "img", "aria-label": `${title} in the last ${duration(span)}, at most ${format(peak)}` },
      [0, 50, 100].map((y) => el("line", { x1: 0, x2: 1000, y1: y, y2: y })),
      lines.toReversed().map(([name, figure]) => el(`path.${name}`, { d: curve(view, figure, max) }))),
    el("div.axis.times", {}, [0, 0.5, 1].map((part) => el("span", {}, new Date(view.from_ms + part * span).toLocaleString([], style)))));
}

/** Shows the requests of clients and their latency over the chosen range. */
function loadGraphs() {
  const { items: [view] = [], failure } = timeline.listing ?? {};
  const now = currentRequests();
  const rangeButton = (/** @type {[string, string]} */ [range, text]) => {
    const onclick = () => {
      // A change of `location.hash` would scroll to the top.
      window.history.replaceState(null, "", address("", "", { range }));
      enter();
    };
    return el("button", { type: "button", "aria-pressed": String(range === timeline.range), onclick }, text);
  };
  /** @type {("reads" | "writes" | "failures")[]} */
  const kinds = view?.load.some((point) => point.failures_per_s > 0) ? ["reads", "writes", "failures"] : ["reads", "writes"];
  const caption = (/** @type {"reads" | "writes" | "failures"} */ kind) => {
    const rate = rateText(now, kind);
    return rate === NOT_KNOWN ? `${kind}/s ${rate}` : `${rate} ${kind}/s`;
  };
  const title = view?.missing_nodes.length > 0 ? "Requests per second, at least" : "Requests per second";
  return el("section.sheet", { key: "load", "aria-label": "Load" },
    el("header", {}, el("h2", {}, "Load"), el("div.ranges.small", { role: "group", "aria-label": "Time range" }, Object.entries(RANGES).map(rangeButton))),
    failure && !isOld() && el("p.message.bad", { key: "unread" }, `The graphs and events cannot be updated: ${failure.message}.`),
    view && el(failure ? "div.split.old" : "div.split", { key: "graphs" },
      graph(view, { title, least: 1, format: number, lines: kinds.map((kind) => [kind, `${kind}_per_s`, caption(kind)]) }),
      graph(view, { title: "Latency", least: 0.001, format: seconds, lines: [["latency", "p99_seconds", latencyText(now) === NOT_KNOWN ? `p99 ${NOT_KNOWN}` : `p99 below ${latencyText(now)}`]] })),
    view?.missing_nodes.length > 0 && el("p.message.warning.small", { key: "missing" },
      `No data from ${nodeNames(view.missing_nodes)}: the graphs lack the requests that clients sent there, including earlier ones.`));
}

/** Shows the events, the newest first. */
function eventList() {
  const events = timeline.listing?.items[0]?.events ?? [];
  if (events.length === 0) return null;
  const item = (/** @type {ClusterEvent} */ { at_ms, kind, text, seen_by }) =>
    el("li", { key: `${at_ms}${text}` }, moment(at_ms), ` ${text}`, OBSERVATIONS.includes(kind) && el("span.faint", {}, `, as seen by ${nodeNames(seen_by)}`));
  const same = [new Date().toDateString(), ...events.map((event) => [event.at_ms, event.seen_by])].join();
  return el("section.sheet", { key: "events" },
    el("header", {}, el("h2", {}, "Events")),
    el("ul.events.small", { "aria-label": "Events", "aria-live": "polite", "data-same": same, children: () => events.map(item) }));
}

// Lost writes of eventual namespaces, with a button that restores one; and whether the nodes agree.

/** `rows`, `totals`, `check` and `space` are `Listing`s; the last three have one item. `current` has the value of each listed key as text. */
const losses = { ns: "", search: "", rows: null, totals: null, check: null, space: null, results: new Map(), current: new Map() };

/** The most characters of a current value in the list. */
const CURRENT_SHOWN_MAX = 2000;

const eventualNames = () => state.doc.namespaces.filter(({ mode }) => mode === "eventual").map(({ name }) => name);

function enterLost() {
  const { ns: named, query } = place();
  const ns = named || firstOf(eventualNames());
  const search = query.get("q") ?? ownPrefix(ns);
  if (losses.rows && losses.ns === ns && losses.search === search) return;
  leaveLost();
  if (!ns) return;
  const read = (path, parameters, signal) => askJson(withQuery(`${spacePath(ns)}/${path}`, parameters), { signal });
  const one = (path, parameters) => new Listing(async (_, signal) => ({ items: [await read(path, parameters, signal)] }), { follows: false });
  const rows = new Listing(async (cursor, signal) => {
    const page = await read("conflicts", { prefix: search, limit: PAGE, cursor }, signal);
    readCurrent(page.conflicts.map(idOf));
    return { items: page.conflicts, next: page.next };
  }, { follows: false });
  const space = new Listing(async (_, signal) => ({ items: [await askJson(`/v1/namespaces/${encodeURIComponent(ns)}`, { signal })] }), { follows: false });
  // Each is read by itself: the comparison and the description wait for other nodes.
  Object.assign(losses, { ns, search, rows, space, totals: one("conflicts/totals", { prefix: search }), check: one("convergence", {}), results: new Map(), current: new Map() });
}

function leaveLost() {
  for (const listing of [losses.rows, losses.totals, losses.check, losses.space]) listing?.stop();
  Object.assign(losses, { ns: "", rows: null });
}

/** Returns the value of a row as text, or its concurrent values. */
function currentText(row) {
  const text = row ? (row.siblings ?? [row]).map((one) => one.value ?? "(binary)").join("\n") : "(the key does not exist)";
  return shortened(text, CURRENT_SHOWN_MAX);
}

/**
 * Reads the current values of keys while their list is shown: one by one, since a browser has few connections.
 * @param {string[]} ids
 */
async function readCurrent(ids) {
  const { ns, rows, current } = losses;
  for (const id of new Set(ids)) {
    if (!rows || losses.rows !== rows) return;
    current.set(id, await readRow(ns, id).then(currentText, (error) => `(cannot be read: ${error.message})`));
    draw();
  }
}

/** Shows what a restored write would replace: nobody could restore that value afterwards. */
async function compare(item) {
  const { ns, results } = losses;
  results.set(item.receipt, { text: "Reading the current value…" });
  draw();
  try {
    results.set(item.receipt, { present: await readRow(ns, idOf(item)) });
    readCurrent([idOf(item)]);
  } catch (error) {
    results.set(item.receipt, { text: sentence(error.message) });
  }
  draw();
}

async function restore(item, seen) {
  const { ns, results } = losses;
  const path = `${spacePath(ns)}/conflicts/${encodeURIComponent(item.receipt)}/restore?key64=${idOf(item)}`;
  results.set(item.receipt, { text: "Restoring…" });
  draw();
  try {
    const present = await readRow(ns, idOf(item));
    if (present?.etag !== seen?.etag) {
      results.set(item.receipt, { present, isNews: true });
      readCurrent([idOf(item)]);
      return draw();
    }
    // Once: a repetition could replace what was written in between.
    await ask(path, { method: "POST" });
    results.set(item.receipt, { text: "Restored." });
    readCurrent([idOf(item)]);
  } catch (error) {
    const fate = error.outcome === "unknown" ? " Look at the key before you try again." : "";
    results.set(item.receipt, { text: sentence(error.message) + fate });
  }
  draw();
}

function lost() {
  const { rows } = losses;
  if (!rows) return withoutNamespace("Lost writes", "Only eventual namespaces can lose writes, and this cluster has none that you may read.");
  const [totals] = losses.totals.items;
  return el("section.sheet", { key: "lost", "aria-label": "Lost writes" },
    el("header", {}, el("h1", {}, "Lost writes"), el("p.small.faint", {}, "A write is lost if a client that had not seen it replaced it.")),
    prefixForm("lost", eventualNames(), losses, "Key prefix"),
    rows.status(),
    rows.readAt !== null && facts("dl.facts", [
      ["Lost", number(totals?.lost)], ["Pending", number(totals?.pending)], ["Nodes", agreement()], ["Read at", moment(rows.readAt)],
      ["Topology", topologyText(losses.space.items[0] ?? {})],
    ]),
    rows.isEmpty && el("p", {}, `Node ${state.doc.answered_by} knows of no lost write.`),
    el("ul.history", { key: "rows" }, rows.items.map(loss)),
    rows.moreButton());
}

/** Says which nodes replicate from which. */
function topologyText({ topology, by_zones: byZones }) {
  if (topology?.hub) return `through node ${topology.hub}`;
  if (topology?.links) return plural(topology.links.length, "link");
  if (!byZones) return topology;
  // A site is the first part of a zone.
  const zoneOf = ({ id }) => state.doc.placement?.nodes.find((node) => node.id === id)?.zone?.split("/")[0] ?? "";
  const nodes = state.doc.placement ? members(state.doc) : [];
  const line = (zone) => el("div.small", {}, `${zone || "no zone, each its own site"}: ${nodeNames(nodes.filter((node) => zoneOf(node) === zone).map(({ id }) => id))}`);
  return ["by zones", [...new Set(nodes.map(zoneOf))].sort().map(line)];
}

/** Says whether the nodes have the same data. The node compares only those that answer. */
function agreement() {
  const { items: [check], failure } = losses.check;
  if (!check) return failure ? `not known: ${failure.message}` : "being compared…";
  if (check.state === "diverged") return "have different data: this is a bug in Tetrarch, please report it";
  const gone = new Set(state.doc.nodes.filter((node) => !node.reachable).map(({ id }) => id));
  const silent = check.members.filter(({ node, reachable }) => !reachable || gone.has(node)).map(({ node }) => node);
  const lag = check.state === "lagging" && (check.lags.length > 0 ? `${plural(check.lags.length, "connection")} behind` : "some lack writes");
  return [lag, silent.length > 0 && `not known for ${nodeNames(silent)}`].filter(Boolean).join(", ") || (isOld() ? "not known" : "all have the same data");
}

function loss(item) {
  const id = idOf(item);
  const key = keyText(id);
  const without = item.removal ? "(a delete; the concurrent write won)" : "(the value is no longer stored)";
  const value = item.value ?? (item.value64 ? hex(fromBase64(item.value64)) : without);
  const canRestore = may("write", losses.ns, key) && (isShown(item.value) || isShown(item.value64));
  return el("li", { key: item.receipt + item.field?.join() },
    el("div", {}, el("a.mono", { href: address("keys", losses.ns, { k: id }) }, key), item.field?.length > 0 && el("div.small", {}, `field ${item.field.join(".")}`), el("div.small.faint", {}, moment(Date.parse(item.written)))),
    el("div.versus", {},
      el("div", {}, el("div.small.faint", {}, "Lost value"), el("pre.value", {}, value)),
      el("div", {}, el("div.small.faint", {}, "Current value"), el("pre.value.current", {}, losses.current.get(id) ?? "Loading…"))),
    outcome(item, canRestore));
}

function outcome(item, canRestore) {
  const result = losses.results.get(item.receipt);
  if (!result) return canRestore ? el("button", { type: "button", onclick: () => compare(item) }, "Restore") : el("span");
  if (result.text) return el("span.small", { role: "status" }, result.text);
  const { present } = result;
  const values = present?.siblings ?? (present ? [present] : []);
  const cancel = () => {
    losses.results.delete(item.receipt);
    draw();
  };
  return el("div.message", { role: "status" },
    result.isNews && el("p.small", {}, "The key has changed since you looked at it."),
    el("p.small", {}, values.length > 0 ? "This replaces the current value permanently:" : "The key does not exist now."),
    values.map((one) => el("pre.value", {}, one.value ?? "(binary)")),
    el("div.row", {}, el("button.first", { type: "button", onclick: () => restore(item, present) }, values.length > 0 ? "Replace it" : "Write it again"), el("button", { type: "button", onclick: cancel }, "Cancel")));
}

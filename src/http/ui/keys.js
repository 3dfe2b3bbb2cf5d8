// The list of keys: folders, search by beginning or by part, and more pages on demand.

const FOUND_MAX = 500;

/** `rows` is the `Listing`. A search by part puts what it has found so far into `matches`. */
const list = { ns: "", search: "", isPart: false, isStale: false, hasSiblings: false, isMv: false, rows: null, matches: [], scanned: 0, message: null, age: null };

/** Returns the address of the list, with these parameters changed. */
const listAddress = (query = {}) => address("keys", list.ns, { q: list.search, part: list.isPart && "1", stale: list.isStale && "1", siblings: list.hasSiblings && "1", ...query });

/** Returns the namespace that a view shows if its address names none. */
const firstOf = (/** @type {string[]} */ names) => (names.includes("default") ? "default" : (names[0] ?? ""));

/** Returns what the state of the cluster says of a namespace. */
const summaryOf = (/** @type {string} */ ns) => state.doc?.namespaces.find(({ name }) => name === ns);

/** Returns whether a namespace is written only through etcd's API. */
const isEtcd = (/** @type {{ layout?: string } | null | undefined} */ space) => ["etcd", "home-etcd", "kubernetes"].includes(space?.layout);

function enterKeys() {
  const { ns: named, query } = place();
  const ns = named || firstOf(state.doc.namespaces.map(({ name }) => name));
  if (!ns) return leaveKeys();
  const { mode } = summaryOf(ns) ?? {};
  const wanted = {
    ns, search: query.get("q") ?? ownPrefix(ns), isPart: query.has("part"),
    isStale: query.has("stale") && mode !== "eventual", hasSiblings: query.has("siblings") && mode === "eventual",
  };
  if (Object.entries(wanted).some(([name, value]) => list[name] !== value)) {
    list.rows?.stop();
    Object.assign(list, wanted, { age: null, message: null, isMv: list.isMv && list.ns === ns });
    list.rows = new Listing(list.isPart ? findPart : findBeginning, { follows: !list.isPart && !list.hasSiblings });
    if (mode === "eventual") learnListType(ns);
  }
  if (isRollbackShown()) openRollback();
  enterChanges();
  openKey(ns, query.get("k"), query.has("new") && !list.isStale);
}

/** Finds out whether keys can have siblings. The read of the list reports a failure. */
async function learnListType(ns) {
  const vector = await askJson(`${spacePath(ns)}/vector`).catch(() => null);
  if (vector && list.ns === ns) list.isMv = vector.type === "mv";
  draw();
}

function leaveKeys() {
  list.rows?.stop();
  closeKey();
  leaveChanges();
  Object.assign(list, { ns: "", rows: null });
}

/**
 * Shows a view for which there is no namespace.
 * @param {string} title
 * @param {string} reason
 */
const withoutNamespace = (title, reason) => el("section.sheet", { key: "none" }, el("h1", {}, title),
  el("p", {}, state.doc.cluster ? reason : `Node ${state.doc.answered_by} does not know the namespaces of its cluster yet.`));

/** Returns the beginning of the keys for which the user has a right, if not for all. */
const ownPrefix = (ns, right = "read") =>
  may(right, ns) ? "" : (access.rules.find((rule) => fits(rule.namespace, ns) && rule.rights.includes(right))?.prefix ?? "");

/** @type {ReadPage<object>} */
async function findBeginning(cursor, signal) {
  const query = { fields: "key", limit: PAGE, prefix: list.search, read: list.isStale && "stale", cursor };
  Object.assign(query, list.hasSiblings ? { siblings: "1" } : { delimiter: "/" });
  const response = await ask(withQuery(`${spacePath(list.ns)}/keys`, query), { signal });
  if (!cursor) list.age = ageOf(response);
  return jsonOf(response, signal);
}

/** Returns how old the copy that a stale read has returned can be, in milliseconds; `null` if that is not known. */
function ageOf(/** @type {Response} */ response) {
  const age = /age-ms=(\d+)/.exec(response.headers.get("kv-read") ?? "");
  return age && Number(age[1]);
}

/**
 * Reads all keys, since only their order by beginning is stored, and keeps those that contain the text.
 * @type {ReadPage<object>}
 */
async function findPart(_cursor, signal) {
  const wanted = list.search.toLowerCase();
  const query = { fields: "key", prefix: ownPrefix(list.ns), read: list.isStale && "stale", siblings: list.hasSiblings && "1" };
  const items = [];
  Object.assign(list, { matches: items, scanned: 0, message: null });
  for await (const item of lines(withQuery(`${spacePath(list.ns)}/keys`, query), signal)) {
    if (item.end) return { items };
    list.scanned += 1;
    if (keyText(idOf(item)).toLowerCase().includes(wanted)) items.push(item);
    if (list.scanned % 5000 === 0) draw();
    if (items.length === FOUND_MAX) {
      list.message = `These are the first ${FOUND_MAX} keys. Narrow the search to see others.`;
      return { items };
    }
  }
  throw new Refused(0, { detail: "the node has not sent all keys" });
}

function keys() {
  if (!list.rows) return withoutNamespace("Keys", "There is no namespace that you may read.");
  const hasRollback = rollback && isRollbackShown();
  return [list.isStale && staleNotice(), el(`div.browser${entry.ns || hasRollback || changeFeed ? ".has-key" : ""}`, { key: "browser" },
    el("section.sheet.list", { "aria-label": "Keys" }, searchForm(state.doc.namespaces), found()),
    hasRollback ? rollbackPanel() : changeFeed ? changesPanel() : keyPanel())];
}

/** Tells that the keys are read from a copy, and how old that can be. */
function staleNotice() {
  const age = entry.id ? entry.age : list.age;
  return el("p.message.warning", { key: "stale" },
    `These are stale reads: they show a copy that may lack the writes of ${isShown(age) ? `the last ${duration(Math.max(age, 1000))}` : "an unknown time"}. `,
    el("a", { href: listAddress({ k: entry.id, stale: null }) }, "Read the current keys"));
}

/**
 * Offers stale reads, which need no majority, if a read has failed or is going to.
 * @param {Refused | null} failure
 * @param {boolean} isWaiting
 */
function staleOffer(failure, isWaiting) {
  const isStopped = failure ? failure.status >= 500 || failure.code === "unavailable" : isWaiting && state.doc.health === "critical";
  if (!isStopped || list.isStale || summaryOf(list.ns)?.mode === "eventual") return null;
  return el("p", { key: "offer" }, el("a", { href: listAddress({ k: entry.id, stale: "1" }) }, "Read a stale copy"), el("span.faint", {}, ", which may lack the latest writes."));
}

function searchForm(spaces) {
  const go = (event) => {
    event.preventDefault();
    const { ns, q, part, siblings } = event.currentTarget.elements;
    visit(address("keys", ns.value, { q: q.value, part: part.checked && "1", siblings: siblings?.checked && ns.value === list.ns && "1", stale: list.isStale && "1" }));
  };
  const submit = (event) => event.currentTarget.form.requestSubmit();
  const space = summaryOf(list.ns);
  const canCreate = space && !list.isStale && !isEtcd(space) && may("write", list.ns, ownWritePrefix());
  return el("form", { onsubmit: go, style: "display:grid;gap:.7rem" },
    el("label.field", {}, "Namespace", el("select", { name: "ns", onchange: submit, value: list.ns },
      spaces.map(({ name }) => el("option", { value: name, selected: name === list.ns }, name)))),
    el("label.field", {}, "Search", el("input", { id: "search", name: "q", type: "search", value: typed ?? list.search, oninput: (event) => (typed = event.target.value), autocomplete: "off", spellcheck: "false", placeholder: "users/" })),
    el("div.row", { style: "justify-content:space-between" },
      el("label.small", {}, el("input", { type: "checkbox", name: "part", checked: list.isPart }), " anywhere in the key"),
      el("div.row", {}, el("button", { type: "submit" }, "Search"),
        canCreate && el("a", { href: listAddress({ new: "1" }) }, "New key"))),
    (list.isMv || list.hasSiblings) && el("label.small", { key: `siblings${list.hasSiblings}` }, el("input", { type: "checkbox", name: "siblings", checked: list.hasSiblings, onchange: submit }), " only keys with siblings"),
    isEtcd(space) && el("p.small.faint", {}, etcdOnly(space)));
}

/** Says why the page cannot write to a namespace. */
const etcdOnly = (/** @type {{ layout: string }} */ space) =>
  withCode(`This namespace has the layout \`${space.layout}\`: its keys are written only through etcd's API, for example with \`etcdctl\`.`);

/** The text in the search field that was not searched for yet. */
let typed = null;
addEventListener("hashchange", () => (typed = null));

const ownWritePrefix = () => ownPrefix(list.ns, "write");

/** Returns whether the search names a key that does not exist, and so may have been deleted. */
function isSearchMissing() {
  const { ns, search, isPart, isStale, rows } = list;
  if (!search || search.endsWith("/") || isPart || isStale || summaryOf(ns)?.mode !== "linearizable") return false;
  return rows.readAt !== null && rows.items[0]?.key !== search;
}

function found() {
  const row = (item) => {
    if (isShown(item.prefix) || isShown(item.prefix64)) {
      const prefix = item.prefix ?? keyText(item.prefix64);
      return el("a.folder", { key: `f${prefix}`, href: listAddress({ q: prefix, part: isShown(item.prefix64) && "1" }) }, `${prefix}…`);
    }
    const id = idOf(item);
    return el("a", { key: `k${id}`, href: listAddress({ k: id }), "aria-current": id === entry.id ? "true" : null }, keyText(id));
  };
  const slash = list.search.replace(/\/$/, "").lastIndexOf("/");
  const { rows } = list;
  const isSearching = list.isPart && rows.isLoading;
  const stop = () => {
    rows.stop();
    list.message = `The search was stopped after ${plural(list.scanned, "key")}.`;
    draw();
  };
  return [
    el("div.row.small", { key: "links", style: "justify-content:space-between" },
      !list.isPart && list.search.endsWith("/") && list.search !== ownPrefix(list.ns) && el("a", { href: listAddress({ q: list.search.slice(0, slash + 1) }) }, "One folder up"),
      canWatchList() && el("a", { href: listAddress({ watch: "1" }) }, "Watch changes"),
      canRollBack() && el("a", { href: listAddress({ rollback: "1" }) }, "Roll back…"),
      isSearchMissing() && el("a", { href: listAddress({ k: key64(list.search) }) }, "History of this exact key")),
    list.message && el("p.message", { role: "alert" }, list.message),
    isSearching ? el("p.small", { role: "status" }, `${plural(list.scanned, "key")} searched `, el("button.plain", { onclick: stop }, "Stop")) : rows.status(),
    staleOffer(rows.failure, rows.isLoading),
    rows.isEmpty && el("p.faint", {}, list.hasSiblings ? "No keys with siblings found." : list.search ? "No keys found." : list.isStale ? "This replica has no keys." : "There are no keys yet."),
    el(rows.failure ? "div.found.old" : "div.found", { key: "found" }, (list.isPart ? list.matches : rows.items).map(row)),
    rows.moreButton(),
  ];
}

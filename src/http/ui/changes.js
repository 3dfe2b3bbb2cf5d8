// The latest changes of a key prefix, from a watch that runs only while its panel is shown.
//
// A unit is listed at its `commit`, never in part. Where changes may be missing, the list says so.
// @ts-check

/** The most changes and gaps that are listed. The oldest unit is dropped whole. */
const FEED_ROWS_MAX = 100;
/** The most changes that are listed of one unit. The others are counted. */
const FEED_UNIT_ROWS_MAX = 20;
/** The most characters of a value. */
const FEED_VALUE_MAX = 200;

/**
 * @typedef {KeyRow & { type: string, cursor: string, key?: string, key64?: string, siblings?: KeyRow[], reason?: string }} FeedEvent
 * @typedef {{ kind: string, id: string, text: string }} FeedChange
 * @typedef {{ serial: number, count: number, changes: FeedChange[] }} FeedUnit A gap has no changes.
 */

class ChangeFeed {
  /** @type {FeedUnit[]} The newest first. */
  units = [];
  /** @type {Refused | null} */
  failure = null;
  isLive = false;
  /** Whether the watch is in units. */
  isGrouped = true;
  /** @type {FeedUnit} The changes since the last `commit`. */
  #open = { serial: 0, count: 0, changes: [] };
  /** @type {string | null} */
  #cursor = null;
  #hasBegun = false;
  /** @type {AbortController | null} */
  #work = null;

  /**
   * @param {string} ns
   * @param {string} prefix
   */
  constructor(ns, prefix) {
    this.ns = ns;
    this.prefix = prefix;
  }

  /** Watches from the last event, until `stop` or a final refusal. */
  async start() {
    if (this.#work) return;
    const { signal } = (this.#work = new AbortController());
    for (; !signal.aborted; await pause(POLL_MS)) {
      const failure = await this.#follow(signal).catch((error) => error);
      if (signal.aborted) return;
      Object.assign(this, { failure, isLive: false });
      draw();
      const isCursorRefused = this.#cursor && ([400, 409, 410, 422].includes(failure.status) || failure.code === "session_behind");
      if (isCursorRefused) this.#cursor = null;
      else if (isFinal(failure) && ![410, 429].includes(failure.status)) return;
    }
  }

  stop() {
    this.#work?.abort();
    this.#work = null;
    this.isLive = false;
  }

  /** Opens a watch: in units, unless the namespace is eventual. A cursor fits only its own kind of watch. */
  async #connect(/** @type {AbortSignal} */ signal) {
    if (!this.#cursor) this.isGrouped = summaryOf(this.ns)?.mode !== "eventual";
    return ask(withQuery(`${spacePath(this.ns)}/watch`, { prefix: this.prefix, units: this.isGrouped && "1", since: this.#cursor }), { headers: { accept: LINES }, signal });
  }

  /** Reads one response, and returns why it has ended. */
  async #follow(/** @type {AbortSignal} */ signal) {
    const response = await this.#connect(signal);
    signal.throwIfAborted();
    if (this.#hasBegun && !this.#cursor) {
      Object.assign(this.#open, { count: 0, changes: [] });
      if (this.units[0]?.count !== 0) this.#closeUnit();
    }
    this.#hasBegun = true;
    Object.assign(this, { failure: null, isLive: true });
    draw();
    for await (const event of jsonLines(response, signal)) {
      signal.throwIfAborted();
      this.#add(event);
      if (event.type === "end") return new Refused(0, { detail: `the node has ended the watch with \`${event.reason}\`` });
    }
    return new Refused(0, { detail: "the connection was closed" });
  }

  #add(/** @type {FeedEvent} */ event) {
    const unit = this.#open;
    this.#cursor = event.cursor;
    if (isKeyChange(event)) {
      unit.count += 1;
      if (unit.count <= FEED_UNIT_ROWS_MAX) unit.changes.push({ kind: event.type, id: idOf(event), text: feedValue(event) });
    }
    if (unit.count > 0 && (event.type === "commit" || !this.isGrouped)) this.#closeUnit();
  }

  #closeUnit() {
    let rows = 0;
    this.units = [this.#open, ...this.units].filter((unit) => (rows += unit.changes.length || 1) <= FEED_ROWS_MAX);
    this.#open = { serial: this.#open.serial + 1, count: 0, changes: [] };
    draw();
  }
}

function feedValue(/** @type {FeedEvent} */ event) {
  if (event.type !== "put") return "";
  if (event.siblings?.length > 0) return `(${plural(event.siblings.length, "sibling")})`;
  if (event.value64) return "(binary)";
  // A copy, since a slice would keep the whole value in memory.
  return structuredClone(shortened(event.value ?? "(too large for a watch)", FEED_VALUE_MAX));
}

/** @type {ChangeFeed | null} */
let changeFeed = null;

const canWatchList = () => !list.isStale && !list.isPart && !list.hasSiblings && may("watch", list.ns, list.search);

/** Watches the prefix of the list if the address asks for that, and ends any other watch. */
function enterChanges() {
  const isWanted = place().query.has("watch") && canWatchList();
  if (!isWanted || changeFeed?.ns !== list.ns || changeFeed.prefix !== list.search) leaveChanges();
  if (isWanted) (changeFeed ??= new ChangeFeed(list.ns, list.search)).start();
}

/** Ends the watch. A hidden tab keeps its list and cursor, and catches up when it is shown. */
function leaveChanges() {
  changeFeed?.stop();
  if (!document.hidden) changeFeed = null;
}

function changesPanel() {
  const { ns, prefix, units, failure, isLive, isGrouped } = changeFeed;
  const manner = isGrouped ? "Each transaction is shown whole, in one block." : "This node may skip or repeat values.";
  return el("section.sheet", { key: "feed", "aria-label": "Changes" },
    el("h1.wrapped", {}, "Changes of ", prefix ? ["the keys with the prefix ", el("code", {}, prefix)] : "all keys", ` in ${ns}`),
    el("a", { href: listAddress() }, "Stop watching"),
    failure ? el("p.message.bad", { role: "alert" }, withCode(`Not watching: ${failure.message}.`))
      : el("p.small.faint", { role: "status" }, isLive ? `Watching. Up to ${FEED_ROWS_MAX} changes are listed, the newest first. ${manner}` : "Connecting…"),
    isLive && units.length === 0 && el("p.faint", {}, "No changes yet."),
    el("ul.feed.stack", { key: "units" }, units.map(feedItem)));
}

function feedItem(/** @type {FeedUnit} */ { serial, count, changes }) {
  if (count === 0) return el("li.message.warning", { key: `u${serial}` }, "The watch had to start again. Changes may be missing here.");
  const row = (/** @type {FeedChange} */ { kind, id, text }) => el("li", {}, el("span.small.faint", {}, kind),
    el("span.mono.wrapped", {}, el("a", { href: listAddress({ k: id }) }, keyText(id)), " ", text));
  return el("li.unit", { key: `u${serial}` },
    count > 1 && el("p.small", {}, `${plural(count, "change")} together`, count > changes.length && `, of which ${changes.length} are listed`),
    el("ul.changes", {}, changes.map(row)));
}

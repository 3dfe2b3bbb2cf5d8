// A list that is read from the node in pages, and read again so that it follows changes.
//
// It is read again and not watched: a watch sends every value below a folder, and takes one of the browser's six
// connections to the node. It takes no snapshots, which can pause the writes of a namespace.
// @ts-check

/** The items of a page. */
const PAGE = 200;
/** The shortest time between two reads of what the page follows. */
const POLL_MS = 2000;
/** The longest time between them. */
const POLL_MAX_MS = 30_000;
/** How many times longer than a read the pause after it is: a long list must not keep a node busy. */
const POLL_PAUSE_FACTOR = 10;
/** The most requests for the items of one page: a node may answer with few items, or with none. */
const REQUESTS_A_PAGE_MAX = 32;

/** @typedef {{ group?: number, ns?: string, zone?: string, detail: string }} MissingPart */

/**
 * @template Item
 * @typedef {(cursor: string | null, signal: AbortSignal) => Promise<{ items: Item[], next?: string | null, missing?: MissingPart[] }>} ReadPage
 */

/** @template Item */
class Listing {
  /** @type {Item[]} */
  items = [];
  /** @type {string | null} The cursor of the items that are not shown. */
  next = null;
  /** @type {MissingPart[]} What the node has left out, because it did not respond. Each page repeats that of the earlier ones. */
  missing = [];
  /** Whether the last read has failed after some pages, which are shown. */
  #isCutShort = false;
  /** @type {number | null} When the items were read; `null` before that. */
  readAt = null;
  /** @type {Refused | null} Why the last read failed. */
  failure = null;
  /** Whether the user waits for items. */
  isLoading = true;
  /** Whether a refresh has not ended yet. */
  #isOutdated = false;
  #pages = 1;
  #work = new AbortController();

  /**
   * Starts to read.
   * @param {ReadPage<Item>} readPage
   * @param {object} options
   * @param {boolean} options.follows whether it is read again after it has been read once
   * @param {number} [options.pageSize]
   */
  constructor(readPage, { follows, pageSize = PAGE }) {
    this.pageSize = pageSize;
    this.readPage = readPage;
    this.follows = follows;
    this.refresh();
  }

  /** Ends all reading. */
  stop() {
    this.#work.abort();
    this.isLoading = false;
  }

  /** Reads all pages that are shown again. */
  refresh() {
    this.#isOutdated = true;
    return this.#run([], null);
  }

  /** Adds the next page. */
  more() {
    this.#pages += 1;
    this.isLoading = true;
    if (this.#isOutdated) this.refresh();
    else this.#run(this.items, this.next);
    draw();
  }

  /** Whether the node has said that there is no item. */
  get isEmpty() {
    return this.readAt !== null && !this.failure && this.items.length === 0 && !this.next && this.missing.length === 0;
  }

  /**
   * @param {Item[]} known the items before `cursor`
   * @param {string | null} cursor
   */
  async #run(known, cursor) {
    this.#work.abort();
    const { signal } = (this.#work = new AbortController());
    for (; !signal.aborted; [known, cursor] = [[], null]) {
      const began = Date.now();
      const { pages, failure } = await this.#read(known, cursor, signal);
      if (signal.aborted) return;
      // After a failure the longer list is shown: the pages before it, or those of an earlier read.
      this.#isCutShort = failure !== null && pages?.items.length > 0 && pages.items.length >= this.items.length;
      if (!failure || this.#isCutShort) Object.assign(this, pages);
      Object.assign(this, { failure, isLoading: false });
      this.#isOutdated &&= this.failure !== null;
      draw();
      // A cursor ends with the history of its namespace (410); the first page needs none.
      if (this.failure ? isFinal(this.failure) && this.failure.status !== 410 : !this.follows) return;
      await pause(this.failure ? POLL_MS : Math.min(Math.max(POLL_MS, (Date.now() - began) * POLL_PAUSE_FACTOR), POLL_MAX_MS));
    }
  }

  /**
   * Reads pages until there are enough or one fails. `pages` is `null` if the first one fails.
   * @param {Item[]} known
   * @param {string | null} cursor
   * @param {AbortSignal} signal
   */
  async #read(known, cursor, signal) {
    const items = [...known];
    let next = cursor;
    let pages = null;
    let left = REQUESTS_A_PAGE_MAX * (cursor ? 1 : this.#pages);
    do {
      try {
        const page = await this.readPage(next, signal);
        items.push(...page.items);
        next = page.next ?? null;
        pages = { items, next, missing: page.missing ?? [], readAt: Date.now() };
      } catch (failure) {
        return { pages, failure: /** @type {Refused} */ (failure) };
      }
      left -= 1;
    } while (next && left > 0 && items.length < this.#pages * this.pageSize);
    return { pages, failure: /** @type {Refused | null} */ (null) };
  }

  /** Shows that the list is being read, that it could not be read, or what it lacks. */
  status() {
    return [this.#progress(), this.missing.length > 0 && missingNote(this.missing)];
  }

  #progress() {
    if (!this.failure) return this.isLoading && this.readAt === null && el("p.faint", { role: "status", key: "reading" }, "Loading…");
    if (this.#isCutShort) return el("p.message.bad", { role: "alert", key: "unread" }, withCode(`The rest of the list cannot be read: ${this.failure.message}.`));
    return el("p.message.bad", { role: "alert", key: "unread" }, withCode(`The list cannot be read: ${this.failure.message}.`),
      this.items.length > 0 && [" It is shown as it was at ", moment(this.readAt), "."]);
  }

  /** Shows the button for the next page, if there is one. */
  moreButton(label = "Show more") {
    return this.next && el("button", { key: "more", type: "button", "aria-busy": this.isLoading && "true", onclick: () => this.isLoading || this.more() }, this.isLoading ? "Loading…" : label);
  }
}

/** Most missing parts that are named. A region can take hundreds of homes with it. */
const MISSING_NAMED_MAX = 5;

/** Shows what a list leaves out. */
function missingNote(/** @type {MissingPart[]} */ parts) {
  const more = parts.length - MISSING_NAMED_MAX;
  return el("div.message.warning", { role: "status", key: "missing" }, el("strong", {}, "The list is incomplete."),
    parts.slice(0, MISSING_NAMED_MAX).map(({ detail }) => el("div", {}, withCode(sentence(detail)))),
    more > 0 && el("div", {}, `The same holds for ${plural(more, "more group")}.`));
}

/**
 * Returns a path with the parameters that have a value.
 * @param {string} path
 * @param {Record<string, string | number | false | null>} query
 */
function withQuery(path, query) {
  const given = Object.entries(query).filter(([, value]) => value);
  const text = new URLSearchParams(given.map(([name, value]) => [name, String(value)])).toString();
  return text ? `${path}?${text}` : path;
}

/**
 * Shows a form that chooses a namespace and the beginning of names.
 * @param {string} view
 * @param {string[]} names the namespaces
 * @param {{ ns: string, search: string }} chosen
 * @param {string} label of the field for the beginning
 */
function prefixForm(view, names, { ns, search }, label) {
  const go = (/** @type {SubmitEvent} */ event) => {
    event.preventDefault();
    const fields = new FormData(/** @type {HTMLFormElement} */ (event.currentTarget));
    visit(address(view, String(fields.get("ns")), { q: fields.get("q") }));
  };
  const submit = (/** @type {Event} */ event) => /** @type {HTMLSelectElement} */ (event.currentTarget).form.requestSubmit();
  return el("form.row", { key: "prefix", onsubmit: go, style: "align-items:end" },
    el("label.field", {}, "Namespace", el("select", { name: "ns", value: ns, onchange: submit },
      names.map((name) => el("option", { value: name, selected: name === ns }, name)))),
    el("label.field", {}, label, el("input", { key: `q${search}`, name: "q", type: "search", value: search, "data-own": true })),
    el("button", { type: "submit" }, "Show"));
}

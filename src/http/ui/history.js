// The versions of the open key, each with a diff against the current value and a button that restores it.
// @ts-check

/** The versions of a page. */
const VERSIONS_PAGE = 20;
/** The most characters of a value in the list. */
const VERSION_SHOWN_MAX = 2000;

/**
 * @typedef {{ value?: string, value64?: string, content_type?: string, etag?: string, modified?: string, lease?: string }} KeyRow
 * @typedef {{ id: number | string, type: string, time?: string, initial?: boolean, row?: KeyRow }} KeyVersion
 */

/** Returns the exact bytes of a value. */
const valueBytes = (/** @type {KeyRow} */ row) => (row.value64 ? fromBase64(row.value64) : new TextEncoder().encode(row.value));

class KeyHistory {
  /** @type {string | null} The time from which the history is complete. */
  earliest = null;
  /** @type {string | null} The ETag of the version whose diff is shown. The id of an unchanged key is not stable. */
  compared = null;

  /**
   * Starts to read.
   * @param {string} ns
   * @param {string} id
   * @param {AbortSignal} closed
   */
  constructor(ns, id, closed) {
    /** @type {ReadPage<KeyVersion>} */
    const readPage = async (cursor, signal) => {
      const page = await askJson(withQuery(`${spacePath(ns)}/history`, { key64: id, limit: VERSIONS_PAGE, cursor }), { signal });
      this.earliest = page.earliest;
      return { items: page.versions, next: page.next };
    };
    this.rows = new Listing(readPage, { follows: false, pageSize: VERSIONS_PAGE });
    this.reload = coalesced(() => this.rows.refresh(), closed);
    closed.addEventListener("abort", () => this.rows.stop());
  }
}

function historyPanel() {
  const note = (/** @type {unknown[]} */ ...text) => el("p.small.faint", {}, text);
  if (isEventual()) return note("Eventual namespaces keep no history of keys. ", el("a", { href: address("lost", entry.ns) }, "Lost writes"));
  /** @type {KeyHistory | null} */
  const past = entry.past;
  if (!past) return null;
  const { rows, earliest } = past;
  const canWatch = may("watch", entry.ns, keyText(entry.id));
  if (rows.failure?.code === "watch_off") return note("The key cannot be watched, so the web UI shows no history and does not follow changes.");
  const versions = rows.items;
  return el("div.stack", { key: "history" }, el("h2", {}, "History"),
    note(entry.space.history && !isEtcd(entry.space) && `The namespace keeps the changes of the last ${entry.space.history}. `,
      earliest && !rows.next && ["This list is complete since ", moment(Date.parse(earliest)), ". "],
      !canWatch && `User ${access.user} lacks the watch permission, so changes by others appear only after a reload.`),
    rows.status(),
    versions.length > 0 ? el("ul.history.versions", { key: "versions" }, versions.map((version) => versionItem(past, version)))
      : rows.isEmpty && el("p.faint", {}, "No changes in this period."),
    rows.moreButton("Older"));
}

/**
 * @param {KeyHistory} past
 * @param {KeyVersion} version
 */
function versionItem(past, { id, type: kind, time, initial, row }) {
  const isCurrent = row && row.etag === entry.row?.etag;
  const when = el("div.small", {}, time ? moment(Date.parse(time)) : "time unknown", (isCurrent || initial) && el("div.faint", {}, isCurrent ? "current" : "oldest known value"));
  if (!row) return el("li", { key: `v${id}` }, when, el("span.faint", {}, kind === "expire" ? "expired" : "deleted"));
  const canWrite = !isEtcd(entry.space) && may("write", entry.ns, keyText(entry.id));
  const isEditable = (/** @type {KeyRow} */ one) => isShown(one.value) && !isMixed(one.value);
  const isOpen = !isCurrent && past.compared === row.etag;
  const toggle = () => {
    past.compared = isOpen ? null : row.etag;
    draw();
  };
  return el("li", { key: `v${id}` }, when,
    el("pre", {}, row.value64 ? `(${bytes(Math.floor((row.value64.length * 3) / 4))} of binary data)` : shortened(row.value, VERSION_SHOWN_MAX)),
    !isCurrent && el("div.row.small", {},
      el("button", { type: "button", name: "diff", "aria-expanded": String(isOpen), onclick: toggle }, "Diff"),
      canWrite && isEditable(row) && (!entry.row || isEditable(entry.row)) && el("button", { type: "button", title: "Load into the editor", disabled: entry.isBusy, onclick: () => type(row.value, row) }, "Edit"),
      canWrite && el("button", { type: "button", name: "restore", disabled: entry.isBusy || entry.theirs !== null, onclick: () => restoreVersion(row) }, "Restore")),
    isOpen && el("div.diff.stack", { key: "diff", "data-same": `${row.etag}${entry.row?.etag}`, children: () => valueDiff(entry.row, row) }));
}

/** Writes a version again, on condition that the key is as the user has seen it. */
async function restoreVersion(/** @type {KeyRow} */ row) {
  if (entry.isDirty && !confirm("Discard your unsaved changes and restore this version?")) return;
  const lifetime = entry.row?.lease ? "gets the key's present TTL or lease" : "never expires";
  const question = `This version had another deadline, which may have passed. Restored here, it ${lifetime}. Only a rollback restores its own deadline. Continue?`;
  if (row.lease !== entry.row?.lease && !confirm(question)) return;
  await putValue(valueBytes(row), row.content_type, "Restored.");
  scrollTo(0, 0);
}

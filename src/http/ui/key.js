// One key: reading it, following it, and writing it without overwriting what its user has not seen.

/** The least time that a saved key keeps of its TTL. */
const TTL_LEFT_MIN_MS = 1000;

const NOTHING = {
  ns: "", id: null, name: null, space: null, row: null, siblings: [], context: null, group: null,
  text: null, type: "text/plain", isCrlf: false, ttl: "",
  isDirty: false, isBusy: false, message: null, theirs: null, past: null, work: null,
  // `isRead`: a read has succeeded. `failure`: why the last read or watch has failed. `isWatched`: a watch is open.
  isStale: false, age: null, isRead: false, failure: null, isWatched: false,
};
const entry = { ...NOTHING };

/** What the editor has for a key that does not exist. */
const NO_VALUE = { value: "", content_type: NOTHING.type };

/** What the user has typed for keys that are not shown now, with the version that the user had seen. */
const drafts = new Map();

const isEventual = () => entry.space?.mode === "eventual";

async function openKey(ns, id, isNew) {
  const { isStale } = list;
  if (entry.ns === ns && entry.id === id && entry.isStale === isStale && (id || isNew)) return;
  closeKey();
  if (!id && !isNew) return draw();
  const work = new AbortController();
  const { signal } = work;
  Object.assign(entry, { ns, id, work, isStale, text: isNew ? "" : null, name: isNew ? list.search : null });
  if (!isStale) {
    Object.assign(entry, drafts.get(`${ns}/${id}`));
    drafts.delete(`${ns}/${id}`);
  }
  draw();
  try {
    await untilAnswered(() => learnNamespace(ns, signal), signal);
    if (isNew) return;
    await readAgain(signal);
    if (signal.aborted) return;
    if (!isEventual() && !isStale) entry.past = new KeyHistory(ns, id, signal);
    if (!isStale && may("watch", ns, keyText(id))) await followKey(signal);
    // An eventual key is polled only if its watch is refused.
    if (isEventual() || isStale) await poll(signal);
  } catch (error) {
    if (!signal.aborted) tell(error);
  }
}

/**
 * Finds out how the keys of a namespace are read and written. Its description needs a majority, which eventual and
 * stale reads do not, so the page waits for the description only if the state of the cluster lacks the namespace.
 * @param {string} ns
 * @param {AbortSignal} signal
 */
async function learnNamespace(ns, signal) {
  const describe = () => askJson(`/v1/namespaces/${encodeURIComponent(ns)}`, { signal });
  const use = (/** @type {object} */ space) => {
    if (!signal.aborted) entry.space = space;
    draw();
  };
  const known = summaryOf(ns);
  if (!known) return use(await describe());
  if (known.mode === "eventual") return use({ ...known, type: (await askJson(`${spacePath(ns)}/vector`, { signal })).type });
  use(known);
  // It adds only the length of the history. The read of the key reports a failure.
  if (!entry.isStale) describe().then(use, () => {});
}

function closeKey() {
  entry.work?.abort();
  const { ns, id, name, text, type, isCrlf, ttl, row, context, isDirty } = entry;
  if (isDirty) drafts.set(`${ns}/${id}`, { name, text, type, isCrlf, ttl, row, context, isDirty });
  Object.assign(entry, NOTHING);
}

function tell(error) {
  entry.message = { text: sentence(error.message ?? error), isBad: true };
  draw();
}

/** Returns a key with its metadata, and `null` if it does not exist. */
async function readRow(ns, id, signal, isStale = false) {
  try {
    const response = await ask(keyPath(ns, id) + (isStale ? "&read=stale" : ""), { headers: { accept: ENTRY }, signal });
    return { ...(await jsonOf(response, signal)), group: response.headers.get("kv-group"), age: ageOf(response) };
  } catch (error) {
    if (error.code === "key_not_found") return null;
    throw error;
  }
}

/** Returns a map with the types of its fields, which only a scan tells; `null` if it does not exist. */
async function readMap(ns, id, signal) {
  const end64 = toBase64(new Uint8Array([...fromBase64(id), 0]));
  const page = await askJson(withQuery(`${spacePath(ns)}/keys`, { start64: id, end64, field_types: "1" }), { signal });
  return page.items[0] ?? null;
}

/**
 * Repeats a read until the node answers it, and shows meanwhile why it fails.
 * @param {() => Promise<void>} attempt
 * @param {AbortSignal} signal
 */
async function untilAnswered(attempt, signal) {
  for (; !signal.aborted; await pause(POLL_MS)) {
    const failure = await attempt().then(() => null, (error) => error);
    if (signal.aborted) return;
    entry.failure = failure;
    draw();
    if (!failure) return;
    if (isFinal(failure)) {
      entry.failure = null;
      throw failure;
    }
  }
}

/** Reads the key, again until the node answers. */
const readAgain = (signal) => untilAnswered(() => read(signal), signal);

/** The numbers of the last read that has begun and of the one that is shown. Responses can overtake each other. */
const keyReads = { begun: 0, shown: 0 };

/** Reads the key. What the user has typed stays. */
async function read(signal) {
  const number = ++keyReads.begun;
  const row = await (entry.space.type === "map" ? readMap : readRow)(entry.ns, entry.id, signal, entry.isStale);
  if (signal.aborted || number < keyReads.shown) return;
  keyReads.shown = number;
  Object.assign(entry, { isRead: true, age: row?.age ?? null, group: row?.group ?? entry.group, siblings: row?.siblings ?? [], context: row?.context ?? null });
  entry.past?.reload();
  if (!entry.isDirty) {
    Object.assign(entry, { row, theirs: null });
    edit(row ? (entry.siblings[0] ?? row) : NO_VALUE);
  } else if (row?.etag !== entry.row?.etag) {
    entry.theirs = row ?? { isDeleted: true };
  }
  draw();
}

/** Puts a version of the value into the editor, with its type and line ends, unless a text field would change it. */
function edit({ value = null, content_type: type = "" }) {
  const text = value === null || isMixed(value) ? null : value;
  Object.assign(entry, { text, type, isCrlf: text?.includes("\r\n") ?? false });
}

async function poll(signal) {
  while (!signal.aborted) {
    await pause(POLL_MS);
    if (signal.aborted || entry.isBusy) continue;
    const failure = await read(signal).then(() => null, (error) => error);
    if (signal.aborted) return;
    entry.failure = failure;
    draw();
    if ([401, 404].includes(failure?.status)) return;
  }
}

/** Reads the key again whenever it changes, until it is closed or its watch is refused. */
async function followKey(signal) {
  const { ns, id } = entry;
  const reload = coalesced(async () => {
    // The user's own write would look like a conflict.
    if (entry.isBusy) reload();
    else await readAgain(signal).catch(tell);
  }, signal);
  while (!signal.aborted) {
    try {
      for await (const event of lines(withQuery(`${spacePath(ns)}/watch`, { key64: id }), signal)) {
        if (signal.aborted) return;
        if (event.type === "end") break;
        // The key may also have changed before the watch began.
        if (isKeyChange(event) || !entry.isWatched) reload();
        entry.isWatched = true;
      }
      if (!signal.aborted) entry.isWatched = false;
    } catch (error) {
      if (signal.aborted) return;
      const isOff = ["watch_off", "forbidden"].includes(error.code) || (isEventual() && isFinal(error));
      Object.assign(entry, { isWatched: false, failure: isOff || error.code === "history_trimmed" ? null : error });
      draw();
      if (isOff || [401, 404].includes(error.status)) return;
    }
    await pause(1000);
  }
}

/** Returns whether a value has mixed line endings. A text field knows one kind only and would change the others. */
const isMixed = (value) => /\r(?!\n)/.test(value) || (value.includes("\r\n") && /(^|[^\r])\n/.test(value));

/** Returns the text with the line ends that its version had. */
function textToSend() {
  const plain = entry.text.replaceAll("\r\n", "\n");
  return entry.isCrlf ? plain.replaceAll("\n", "\r\n") : plain;
}

function save(event) {
  event?.preventDefault();
  if (![entry.text, entry.name ?? ""].every((text) => text.isWellFormed())) return tell("Not saved: the text has half of a character, which UTF-8 cannot store. Type it again.");
  if (/[^ -~]/.test(entry.type)) return tell("Not saved: a content type has only ASCII characters, as in text/plain.");
  // For a string, the browser would add a content type of its own.
  return putValue(new TextEncoder().encode(textToSend()), entry.type, "Saved.");
}

/** Writes a value, on condition that the key is as the user has seen it. The key keeps its TTL or lease. */
async function putValue(body, contentType, done) {
  if (entry.isBusy) return;
  const { row, work } = entry;
  const isNew = entry.id === null;
  const id = entry.id ?? key64(entry.name);
  let request, left;
  entry.isBusy = true;
  draw();
  try {
    // A `ttl` is a lease of this key alone, which ends with the value: the new value gets the time that is left.
    const isTtl = row?.lease && parseInt(row.lease[3], 16) & 2;
    left = isTtl && (await askJson(`/v1/leases/${row.lease}`));
    request = isEventual() ? await eventualWrite(id, isNew) : { method: "PUT", headers: row ? { "if-match": row.etag } : { "if-none-match": "*" } };
  } catch (error) {
    if (entry.work !== work) return;
    entry.isBusy = false;
    return tell(error);
  }
  if (entry.work !== work) return;
  request.headers = { ...(contentType && { "content-type": contentType }), ...request.headers };
  if (left) request.query = `&ttl=${Math.max(TTL_LEFT_MIN_MS, left.expires_in_ms ?? left.ttl_ms)}ms`;
  else if (row?.lease) request.headers["kv-lease"] = row.lease;
  request.body ??= body;
  await change(request, id, done);
}

/**
 * Returns the write of an eventual key. Such a namespace knows no conditions: the context says which versions the user
 * has seen.
 */
async function eventualWrite(id, isNew) {
  if (isNew && (await readRow(entry.ns, id))) throw "not saved: the key exists already. Search for it to change it";
  const { row, context, space } = entry;
  if (space.type === "set") return setWrite(row, entry.text);
  if (space.type === "map") return mapWrite(row, entry.text);
  return { method: "PUT", headers: context ? { "kv-context": context } : {}, query: ttlQuery() };
}

/** Returns the parameter that sets, keeps or removes the TTL of an eventual key. */
function ttlQuery() {
  const [wanted, deadline] = [entry.ttl.trim(), entry.row?.expires_at_ms];
  if (wanted) return wanted === "none" ? "" : `&ttl=${encodeURIComponent(wanted)}`;
  // With `keep` alone, a key that has just expired would become permanent.
  return deadline ? `&ttl=keep,${Math.max(TTL_LEFT_MIN_MS, deadline - nodeTime())}ms` : "";
}

/** Returns why the text is not the JSON that its media type promises; `null` if there is no such fault. */
function jsonFault() {
  // Sets and maps are never saved with such a fault.
  if (!entry.isDirty || ["set", "map"].includes(entry.space.type) || !/^[^;]*[/+]json\s*(;|$)/i.test(entry.type)) return null;
  try {
    JSON.parse(entry.text);
    return null;
  } catch (error) {
    return error.message;
  }
}

async function remove() {
  const { row, context } = entry;
  if (!confirm(`Delete the key ${keyText(entry.id)}?`)) return;
  const headers = isEventual() ? (context ? { "kv-context": context } : {}) : { "if-match": row.etag };
  await change({ method: "DELETE", headers }, entry.id, "Deleted.");
}

/** Sends a change. A key that it has created is shown then. */
async function change(request, id, done) {
  const { ns, work, text } = entry;
  const draft = `${ns}/${entry.id}`;
  Object.assign(entry, { isBusy: true, message: null });
  draw();
  try {
    await write(keyPath(ns, id) + (request.query ?? ""), request);
    if (entry.work !== work) return drafts.get(draft)?.text === text && drafts.delete(draft);
    Object.assign(entry, { isDirty: false, isBusy: false, ttl: "", theirs: null, message: { text: done } });
    if (list.isPart && request.method === "DELETE") list.matches = list.matches.filter((item) => idOf(item) !== id);
    if (!list.isPart) list.rows.refresh();
    if (entry.id) return await readAgain(work.signal).catch(tell);
    location.hash = address("keys", ns, { q: list.search, k: id });
  } catch (error) {
    if (entry.work === work) await explain(error, request.method, work.signal);
  }
}

async function explain(error, method, signal) {
  entry.isBusy = false;
  if (error.code === "precondition_failed" && entry.id) {
    await read(signal).catch(tell);
    const what = method === "DELETE" ? "Not deleted" : "Not saved";
    entry.message = { text: `${what}: another client has changed this key since you read it.`, isBad: true };
    draw();
  } else if (error.code === "precondition_failed") {
    tell("Not saved: the key exists already. Search for it to change it.");
  } else {
    const fate = error.outcome === "unknown" ? " It is not known whether the change took effect: look at the value again." : "";
    tell(sentence(error.message) + fate);
  }
}

/** Goes on with the value of the other client, or with the user's own on top of it. */
function decide(isTheirs) {
  const row = entry.theirs.isDeleted ? null : entry.theirs;
  Object.assign(entry, { row, theirs: null, message: null });
  if (!isTheirs) return save();
  Object.assign(entry, { isDirty: false, ttl: "" });
  edit(row ? (row.siblings?.[0] ?? row) : NO_VALUE);
  draw();
}

/** Takes what the user types, or another version of the value. */
function type(text, version) {
  if (version) edit(version);
  entry.text = text;
  const isOther = entry.siblings.length > 0 || entry.ttl !== "" || textToSend() !== (entry.row?.value ?? "");
  Object.assign(entry, { isDirty: isOther || entry.id === null, message: null });
  draw();
}

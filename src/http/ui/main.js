// What the page shows, from its address: `#/?range=…`, `#/keys/NAMESPACE?…`, `#/leases`, `#/locks/NAMESPACE`, `#/lost/NAMESPACE`.

/** Slots of the keyspace. */
const SLOTS = 16384;
/** How often the age of an old state is drawn. */
const TICK_MS = 1000;
/** The age up to which a state counts as live. A node collects one every second, and waits a second for silent nodes. */
const LIVE_MS = 5000;

/** `view` was entered last. `doc` is the last state of the cluster that the node has sent, and `heardAt` is when it came, by both clocks of the browser. */
const state = { view: "", doc: null, heardAt: { wall: 0, monotonic: 0 }, failure: null, group: null, cell: null, reasons: null };

/** Returns the age of the state: what the node has measured, and the time since. The monotonic clock may stop while the computer sleeps. */
function stateAge() {
  const { doc, heardAt } = state;
  return (doc.age_ms ?? 0) + Math.max(performance.now() - heardAt.monotonic, Date.now() - heardAt.wall);
}

/** Returns whether the state that the page has may have changed without its knowing. */
const isOld = () => state.doc !== null && (state.failure !== null || stateAge() > SILENCE_MS);

/** Returns the time by the clock of the node, which the browser's need not agree with. */
const nodeTime = () => state.doc.wall_ms + stateAge();

/** `enter` starts to read what the address names, unless that is being read; `leave` ends this. */
const VIEWS = {
  "": { title: "Cluster", content: overview, enter: enterTimeline, leave: leaveTimeline },
  keys: { title: "Keys", content: keys, enter: enterKeys, leave: leaveKeys },
  leases: { title: "Leases", content: leases, enter: enterLeases, leave: leaveLeases },
  locks: { title: "Locks", content: locks, enter: enterLocks, leave: leaveLocks },
  lost: { title: "Lost writes", content: lost, enter: enterLost, leave: leaveLost },
};

/** Returns the address of a view. */
const address = (view, ns = "", query = {}) => withQuery(`#/${[view, ns && encodeURIComponent(ns)].filter(Boolean).join("/")}`, query);

/** Goes to an address, and reads what is there now, also if it is the same address. */
function visit(hash) {
  if (location.hash === hash) {
    leave();
    enter();
  } else {
    location.hash = hash;
  }
}

/** Returns the view, namespace and query that the address names. */
function place() {
  const [path, query] = location.hash.replace(/^#\/?/, "").split("?");
  const [view, ns = ""] = path.split("/");
  // A name is read as the values of a query are, which takes any text.
  const name = new URLSearchParams(`ns=${ns.replaceAll("+", "%2B")}`).get("ns");
  return { view: Object.hasOwn(VIEWS, view) ? view : "", ns: name, query: new URLSearchParams(query) };
}

let isDrawn = false;

/** Draws the page at the next frame. */
function draw() {
  if (isDrawn) return;
  isDrawn = true;
  requestAnimationFrame(() => {
    isDrawn = false;
    if (signIn.isLeaving) return;
    const { view } = state;
    show(document.querySelector("#top"), top(view));
    const main = document.querySelector("#view");
    main.classList.toggle("stale", isOld());
    const connecting = !state.failure && el("p.faint", { role: "status", key: "connecting" }, "Connecting…");
    show(main, notice(), rollbackNotice(), state.doc ? VIEWS[view].content() : connecting);
    const mark = state.failure || isOld() ? "Not connected: " : state.doc?.health === "critical" ? "Critical: " : "";
    document.title = mark + [state.doc?.name, "Tetrarch"].filter(Boolean).join(" · ");
  });
}

/** Returns the colour and the text that say whether the page follows the cluster. */
function connection() {
  const { doc, failure } = state;
  if (isOld()) return [failure ? "critical" : "none", `${failure ? "not connected" : "connecting"}, ${duration(stateAge())} old`];
  if (failure) return ["critical", "not connected"];
  if (!doc) return ["none", "connecting"];
  if (stateAge() <= LIVE_MS) return [severity(doc), `node ${doc.answered_by}, live`];
  return [severity(doc) === "ok" ? "none" : severity(doc), `node ${doc.answered_by}, ${duration(stateAge())} old`];
}

const openProblem = (doc) => doc?.problems.find(({ code }) => code === "open");

/** Says that the cluster is open, with a link to the problem if the node reports one. */
function openNotice() {
  const needsNoToken = access.isKnown && access.user === null;
  if (openProblem(state.doc)) return el("a.open", { key: "open", href: "#/" }, needsNoToken ? "Open to everybody" : "No TLS");
  return needsNoToken && el("span", { key: "no-token" }, "no token required");
}

function top(view) {
  const link = ([name, { title }]) => el("a", { href: address(name), "aria-current": name === view ? "page" : null }, title);
  const [colour, text] = connection();
  return [
    el("a.brand", { href: "#/" }, "Tetrarch"),
    state.doc?.name && el("span.cluster", { key: "name", title: state.doc.name }, state.doc.name),
    el("nav", { key: "views", "aria-label": "Views" }, Object.entries(VIEWS).map(link)),
    el("div.live", { key: "live" }, el("span", {}, el(`i.dot.${colour}`), text), openNotice(),
      access.user && [el("span", {}, access.user), sessionStorage.getItem(TOKEN) && el("button.plain", { onclick: signIn.leave }, "Sign out")]),
  ];
}

let stream = null;

/** Follows the state of the cluster while the page is visible. */
async function follow() {
  stream?.abort();
  if (document.hidden) return;
  const mine = (stream = new AbortController());
  for (let tries = 0; !mine.signal.aborted; tries += 1) {
    try {
      await learnAccess(mine.signal);
      for await (const doc of lines("/v1/cluster/overview?follow=1", mine.signal)) {
        const heardAt = { wall: Date.now(), monotonic: performance.now() };
        const names = (one) => one?.namespaces.map(({ name }) => name).join();
        const hasOtherNamespaces = names(doc) !== names(state.doc);
        // A stream goes on when the cluster is opened, but no longer as that of a user.
        if (state.doc && openProblem(doc)?.title !== openProblem(state.doc)?.title) await learnAccess(mine.signal);
        Object.assign(state, { doc, heardAt, failure: null });
        tries = 0;
        addSample(doc);
        if (hasOtherNamespaces) enter();
        draw();
      }
    } catch (error) {
      if (mine.signal.aborted) return;
      const text = error instanceof Refused ? sentence(error.message) : "The connection to the node was lost.";
      const needsToken = error.status === 401;
      state.failure = { text: needsToken ? "This cluster requires a token." : text, needsToken };
      draw();
      if (error.status === 401) return;
    }
    await pause(Math.min(500 * 2 ** tries, 5000));
  }
}

const sentence = (text) => `${text.charAt(0).toUpperCase()}${text.slice(1)}${/[.!?]$/.test(text) ? "" : "."}`;

/** Starts again after a sign-in. */
function restart() {
  Object.assign(state, { doc: null, failure: null });
  leave();
  follow();
  draw();
}

/** Ends the reading for all views but one. */
function leave(kept) {
  for (const view of Object.values(VIEWS)) if (view !== kept) view.leave?.();
}

/** Loads what the address names. The namespaces are those of the cluster's state, which a node has without a majority too. */
function enter() {
  state.view = place().view;
  const view = VIEWS[state.view];
  leave(view);
  if (state.doc && !document.hidden) view.enter?.();
  draw();
}

addEventListener("hashchange", () => {
  enter();
  scrollTo(0, 0);
});
document.addEventListener("visibilitychange", () => {
  follow();
  if (document.hidden) leave();
  else enter();
});
document.querySelector("#skip").addEventListener("click", (event) => {
  event.preventDefault();
  document.querySelector("#view").focus();
});
addEventListener("beforeunload", (event) => {
  const hasUnsavedWork = entry.isDirty || drafts.size > 0 || isRollbackUnfinished();
  if (hasUnsavedWork && !signIn.isLeaving) event.preventDefault();
});
document.addEventListener("keydown", (event) => {
  const isTyping = event.target.matches("input, textarea, select");
  const search = document.querySelector("#search");
  if (event.key !== "/" || isTyping || !search) return;
  event.preventDefault();
  search.focus();
});
setInterval(() => state.doc && (isOld() || stateAge() > LIVE_MS) && draw(), TICK_MS);
follow();
enter();

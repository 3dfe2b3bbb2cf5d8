// Requests to the node that served this page.

const TOKEN = "tetrarch-token";
const ENTRY = "application/vnd.tetrarch.entry+json";
const LINES = "application/x-ndjson";

/**
 * How long the page waits for a response, and for each further part of one. A node answers a request after 5 s at the
 * latest, and sends the state of the cluster every few seconds.
 */
const SILENCE_MS = 15_000;

/** What a request failed with: the node's own description, or that it did not answer. */
class Refused extends Error {
  constructor(status, problem) {
    super(problem.detail ?? `the node, or a proxy in front of it, responded with status ${status}`);
    this.status = status;
    this.code = problem.code ?? "";
    this.outcome = problem.outcome ?? "unknown";
    this.earliest = problem.earliest;
  }
}

/** Returns whether a request would fail again in the same way. */
const isFinal = (/** @type {Refused} */ error) => error.status >= 400 && error.status < 500;

/**
 * Waits for something from the node, for `silenceMs` at most.
 * @template Result
 * @param {Promise<Result>} step
 * @param {AbortSignal} [signal] whose abort is passed on as it is; every other failure is a `Refused`
 * @returns {Promise<Result>}
 */
async function inTime(step, signal, silenceMs = SILENCE_MS) {
  let timer;
  const detail = `the node has not responded for ${duration(silenceMs)}: it hangs, or the network does`;
  const silence = new Promise((_, reject) => (timer = setTimeout(() => reject(new Refused(0, { detail })), silenceMs)));
  try {
    return await Promise.race([step, silence]);
  } catch (error) {
    if (signal?.aborted || error instanceof Refused) throw error;
    throw new Refused(0, { detail: "the node does not respond: it is down, or the network is" });
  } finally {
    clearTimeout(timer);
  }
}

/**
 * Sends a request; every response that is not a success is a `Refused`.
 * @param {string} path
 * @param {{ method?: string, headers?: Record<string, string>, body?: BodyInit, signal?: AbortSignal, silenceMs?: number }} [options]
 */
async function ask(path, { method = "GET", headers = {}, body, signal, silenceMs } = {}) {
  const token = sessionStorage.getItem(TOKEN);
  const sent = token ? { ...headers, authorization: `Bearer ${token}` } : headers;
  const late = new AbortController();
  const either = AbortSignal.any([late.signal, signal].filter(Boolean));
  // Relative to the page, which a proxy may serve under a sub-path.
  const request = fetch(`.${path}`, { method, headers: sent, body, signal: either, cache: "no-store" });
  const response = await inTime(request, signal, silenceMs).catch((error) => {
    late.abort();
    throw error;
  });
  if (response.ok || response.status === 300) return response;
  if (response.status === 401 && access.isKnown) signIn.leave();
  const problem = await jsonOf(response, signal).catch(() => null);
  if (response.status === 401 && !signIn.isTrying && !signIn.isLeaving) signIn.open();
  throw new Refused(response.status, problem ?? {});
}

/**
 * Yields the text of a response as it arrives.
 * @param {Response} response
 * @param {AbortSignal} [signal]
 * @returns {AsyncGenerator<string>}
 */
async function* parts(response, signal) {
  const reader = response.body.pipeThrough(new TextDecoderStream()).getReader();
  try {
    for (;;) {
      const { value, done } = await inTime(reader.read(), signal);
      if (done) return;
      yield value;
    }
  } finally {
    // A browser has few connections to a node.
    reader.cancel().catch(() => {});
  }
}

/**
 * Reads a whole response as JSON.
 * @param {Response} response
 * @param {AbortSignal} [signal]
 */
async function jsonOf(response, signal) {
  let text = "";
  for await (const part of parts(response, signal)) text += part;
  return JSON.parse(text);
}

const askJson = async (path, options) => jsonOf(await ask(path, options), options?.signal);

/** Sends a write. If no answer arrives it is sent again under the same name, so that it takes effect once. */
async function write(path, options) {
  const headers = { ...options.headers, "idempotency-key": crypto.getRandomValues(new Uint32Array(4)).join("-") };
  return retried(() => ask(path, { ...options, headers }));
}

/**
 * Retries a request a few times while the node is unavailable or the outcome is unknown.
 * @template Result
 * @param {() => Promise<Result>} attempt
 */
async function retried(attempt) {
  for (let tries = 1; ; tries += 1) {
    try {
      return await attempt();
    } catch (error) {
      const isOpen = error.status === 0 || error.status === 503 || error.code === "undetermined";
      if (!isOpen || tries === 4) throw error;
      await pause(400 * tries);
    }
  }
}

const pause = (ms) => new Promise((resolve) => setTimeout(resolve, ms));

/** The shortest time between two reads that changes cause. */
const RELOAD_PAUSE_MS = 500;

/**
 * Returns a function that starts a read. All calls during that read cause one more after it.
 * @param {() => Promise<void>} reload
 * @param {AbortSignal} signal
 */
function coalesced(reload, signal) {
  let [isWanted, isRunning] = [false, false];
  return async () => {
    isWanted = true;
    if (isRunning) return;
    for (isRunning = true; isWanted && !signal.aborted; await pause(RELOAD_PAUSE_MS)) {
      isWanted = false;
      await reload();
    }
    isRunning = false;
  };
}

/** Sends a request, and yields the JSON lines of its response. */
async function* lines(path, signal) {
  yield* jsonLines(await ask(path, { headers: { accept: LINES }, signal }), signal);
}

/** Yields the JSON lines of a response as they arrive. */
async function* jsonLines(response, signal) {
  let rest = "";
  for await (const part of parts(response, signal)) {
    const texts = (rest + part).split("\n");
    rest = texts.pop();
    for (const line of texts.filter(Boolean).map((text) => JSON.parse(text))) {
      if (line.error) throw new Refused(200, line.error.detail ? line.error : { detail: "the node could not continue" });
      yield line;
    }
  }
}

/** Returns whether an event of a watch is the change of a key. */
const isKeyChange = (event) => ["put", "delete", "expire"].includes(event.type);

const spacePath = (/** @type {string} */ ns) => `/v1/ns/${encodeURIComponent(ns)}`;
const keyPath = (ns, id) => `${spacePath(ns)}/key?key64=${id}`;

// What the user may do. A cluster that requires no tokens has no user: everything is allowed.

const access = { user: null, rules: [], isKnown: false };

async function learnAccess(signal) {
  const own = await askJson("/v1/auth/self", { signal });
  if (access.isKnown && own.user !== access.user) return signIn.leave();
  Object.assign(access, own, { isKnown: true });
}

function fits(pattern, name) {
  const parts = pattern.split("*").map((part) => part.replace(/[.*+?^${}()|[\]\\]/g, "\\$&"));
  return new RegExp(`^${parts.join(".*")}$`, "s").test(name);
}

/** Returns whether the user has a right for a key, or for a whole namespace if `key` is empty. */
function may(right, ns, key = "") {
  if (access.user === null) return true;
  const allows = (rule) => rule.rights.includes(right) && fits(rule.namespace, ns) && key.startsWith(rule.prefix ?? "");
  return access.rules.some(allows);
}

const signIn = {
  isTrying: false,
  isLeaving: false,
  open(reason = "This cluster requires a token. It is kept only until you close this browser tab.") {
    const dialog = document.querySelector("#sign-in");
    if (dialog.open) return;
    const enter = async (event) => {
      event.preventDefault();
      sessionStorage.setItem(TOKEN, event.target.elements.token.value.trim());
      dialog.close();
      signIn.isTrying = true;
      const failure = await learnAccess().then(() => null, (error) => error);
      signIn.isTrying = false;
      if (failure) sessionStorage.removeItem(TOKEN);
      if (failure?.status === 401) return signIn.open("The cluster does not accept this token. Enter another one.");
      restart();
    };
    const leave = () => {
      dialog.close();
    };
    show(dialog, el("form", { onsubmit: enter },
      el("h2", { id: "sign-in-title" }, "Sign in"),
      el("p", {}, reason),
      el("label.field", {}, "Token", el("input", { name: "token", type: "password", autocomplete: "off", required: true, value: "" })),
      el("div.row", {}, el("button.first", { type: "submit" }, "Sign in"), el("button", { type: "button", onclick: leave }, "Cancel"))));
    dialog.showModal();
  },
  /** Forgets the user, and all that the user has seen or typed. Only a new page is sure to have none of that. */
  leave() {
    signIn.isLeaving = true;
    sessionStorage.removeItem(TOKEN);
    // The query has the key and the search.
    window.history.replaceState(null, "", location.hash.split("?")[0]);
    document.body.replaceChildren();
    location.reload();
  },
};

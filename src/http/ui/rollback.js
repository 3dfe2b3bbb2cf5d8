// The rollback of a key prefix: a dry run, a confirmation, and the writes of exactly that plan.
//
// Writes carry the cursor of the dry run. A retry therefore makes no new plan, which would overwrite later changes.
// @ts-check

/** The most keys that a preview or a result lists. */
const ROLLBACK_KEYS_SHOWN_MAX = 200;
/** The timeout of a step: a plan may read a long history. */
const ROLLBACK_TIMEOUT_MS = 60_000;

/**
 * @typedef {{ key?: string, key64?: string, action: "create" | "update" | "delete", status: "planned" | "done" | "conflict" | "expired" | "overwritten", refused?: boolean, detail?: string }} RollbackChange
 * @typedef {{ at: string, undoes_from?: string, undo_at: string, atomic?: boolean, start: string, next?: string, changes: RollbackChange[], bytes?: number, quota_left?: number }} RollbackStep
 */

/** The changes of a dry run, or of the writes. */
class RollbackStats {
  counts = { create: 0, update: 0, delete: 0, planned: 0, done: 0, conflict: 0, refused: 0, expired: 0, overwritten: 0 };
  bytes = 0;
  /** @type {RollbackChange[]} The first keys that are not written, or are overwritten. */
  listed = [];

  /** @param {RollbackStep} step */
  add(step) {
    this.bytes += step.bytes ?? 0;
    for (const one of step.changes) {
      this.counts[one.refused ? "refused" : one.status] += 1;
      if (one.status === "overwritten") this.counts.done += 1;
      if (one.status === "planned") this.counts[one.action] += 1;
      if (one.status !== "done" && this.listed.length < ROLLBACK_KEYS_SHOWN_MAX) this.listed.push(one);
    }
  }
}

class Rollback {
  /** @type {"form" | "planning" | "planned" | "writing" | "interrupted" | "done"} */
  phase = "form";
  options = { at: "", keep_expired: false, ignore_clocks: false };
  /** @type {RollbackStep | null} The last step of the dry run. */
  plan = null;
  planned = new RollbackStats();
  written = new RollbackStats();
  /** @type {Refused | null} */
  failure = null;
  /** Whether a failed step may have written keys. */
  isUnsure = false;
  /** @type {string | null} The cursor of the next step that writes. */
  #next = null;
  #work = new AbortController();

  /**
   * @param {string} ns
   * @param {string} prefix
   */
  constructor(ns, prefix) {
    this.ns = ns;
    this.prefix = prefix;
  }

  /** Drops the plan, and changes options for the next one. */
  reset(options = {}) {
    this.#work.abort();
    this.#work = new AbortController();
    Object.assign(this.options, options);
    Object.assign(this, { phase: "form", plan: null, failure: null, isUnsure: false, planned: new RollbackStats(), written: new RollbackStats() });
    draw();
  }

  /** Makes a plan, and reads all its changes. */
  async preview(options = {}) {
    this.reset(options);
    this.phase = "planning";
    const { signal } = this.#work;
    try {
      do {
        const from = this.plan ? { cursor: this.plan.next } : { ...this.options, at: this.options.at.trim() };
        const step = await retried(() => this.#step({ ...from, dry_run: true }, signal));
        if (signal.aborted) return;
        this.plan = step;
        this.planned.add(step);
        draw();
      } while (this.plan.next);
      this.#next = this.plan.start;
      this.phase = "planned";
    } catch (failure) {
      if (!signal.aborted) Object.assign(this, { phase: "form", failure });
    }
    draw();
  }

  /** Writes the plan, or its rest. */
  async apply() {
    if (!["planned", "interrupted"].includes(this.phase)) return;
    Object.assign(this, { phase: "writing", failure: null });
    const attempt = () => this.#step({ cursor: this.#next }).catch((failure) => {
      this.isUnsure ||= failure.outcome !== "not_applied";
      throw failure;
    });
    try {
      while (this.#next) {
        draw();
        const step = await retried(attempt);
        this.written.add(step);
        this.#next = step.next;
        this.isUnsure = false;
      }
      this.phase = "done";
    } catch (failure) {
      Object.assign(this, { phase: "interrupted", failure });
    }
    if (!list.isPart) list.rows?.refresh();
    draw();
  }

  /**
   * @param {object} body
   * @param {AbortSignal} [signal]
   * @returns {Promise<RollbackStep>}
   */
  #step(body, signal) {
    const headers = { "content-type": "application/json", "kv-confirm": "prefix", "request-timeout": `${ROLLBACK_TIMEOUT_MS}ms` };
    const request = { method: "POST", headers, body: JSON.stringify(body), signal, silenceMs: ROLLBACK_TIMEOUT_MS + SILENCE_MS };
    return askJson(`${spacePath(this.ns)}/rollback?prefix64=${key64(this.prefix)}`, request);
  }
}

/** @type {Rollback | null} The last rollback. It goes on while its tab is hidden or shows another view. */
let rollback = null;

/** Returns whether the keys of the list can be rolled back. */
function canRollBack() {
  const space = summaryOf(list.ns);
  const isAllowed = ["read", "write", "delete"].every((right) => may(right, list.ns, list.search));
  return space?.mode === "linearizable" && !isEtcd(space) && !list.isStale && !list.isPart && isAllowed;
}

const isRollbackShown = () => state.view === "keys" && place().query.has("rollback") && canRollBack();
const isRollbackUnfinished = () => ["writing", "interrupted"].includes(rollback?.phase);

/** Begins a rollback of the list's prefix, unless that or an unfinished one is open. */
function openRollback() {
  if (isRollbackUnfinished() || (rollback?.ns === list.ns && rollback.prefix === list.search)) return;
  rollback?.reset();
  rollback = new Rollback(list.ns, list.search);
}

/** Tells in other views that a rollback is unfinished, or has left out keys. */
function rollbackNotice() {
  const hasConflicts = rollback?.written.counts.conflict + rollback?.written.counts.refused > 0;
  if (!(isRollbackUnfinished() || hasConflicts) || isRollbackShown()) return null;
  const text = rollback.phase === "writing" ? "A rollback is running. Keep this tab open. " : "A rollback has not written all its keys. ";
  return el("p.message.warning", { key: "rolling", role: "status" }, text, el("a", { href: address("keys", rollback.ns, { q: rollback.prefix, rollback: "1" }) }, "Show it"));
}

function rollbackPanel() {
  const job = rollback;
  const hasBegun = isRollbackUnfinished() || job.phase === "done";
  return el("section.sheet", { key: "rollback", "aria-label": "Rollback" },
    el("a.back", { href: listAddress() }, "Back to the list"),
    el("h1.wrapped", {}, "Roll back ", job.prefix ? ["the keys with the prefix ", el("code", {}, job.prefix)] : "all keys", ` in ${job.ns}`),
    !hasBegun && rollbackForm(job),
    job.failure && rollbackFailure(job),
    job.phase === "planning" && el("p", { role: "status" }, `Comparing… ${plural(job.planned.counts.planned, "change")} so far. `, el("button.plain", { onclick: () => job.reset() }, "Stop")),
    job.phase === "planned" && rollbackPreview(job),
    hasBegun && rollbackResult(job));
}

function rollbackForm(/** @type {Rollback} */ job) {
  const submit = (/** @type {Event} */ event) => {
    event.preventDefault();
    job.preview();
  };
  const take = (/** @type {{ target: HTMLInputElement }} */ { target }) => job.reset({ [target.name]: target.type === "checkbox" ? target.checked : target.value });
  const option = (/** @type {"keep_expired" | "ignore_clocks"} */ name, /** @type {string} */ text) =>
    el("label.small", { key: name }, el("input", { type: "checkbox", name, checked: job.options[name], onchange: take }), ` ${text}`);
  return el("form.stack", { key: `form${job.ns}/${job.prefix}`, onsubmit: submit },
    el("label.field", {}, "Time", el("input.mono", { name: "at", required: true, autocomplete: "off", value: job.options.at, oninput: take })),
    el("p.small.faint", {}, withCode("An age such as `10m`, or a time such as `2026-12-24T06:15:00Z`. The preview changes nothing, but can pause writes briefly.")),
    option("keep_expired", "Restore keys whose TTL or lease has expired, as permanent keys"),
    (job.options.ignore_clocks || job.failure?.message.includes("ignore_clocks")) && option("ignore_clocks", "Continue although clocks disagree"),
    el("div.row", { key: "buttons" }, el(job.phase === "planned" ? "button" : "button.first", { type: "submit" }, "Preview")));
}

function rollbackFailure(/** @type {Rollback} */ job) {
  const { message, earliest } = job.failure;
  const useEarliest = () => job.preview({ at: earliest });
  return el("p.message.bad", { key: "failure", role: "alert" }, withCode(sentence(message)), " ",
    earliest && job.phase === "form" && el("button.plain", { onclick: useEarliest }, "Preview from the start of the history"));
}

function rollbackPreview(/** @type {Rollback} */ job) {
  const { plan, planned: { counts } } = job;
  const isEarlier = Date.parse(plan.undoes_from) < Date.parse(plan.at);
  return el("div.stack", { key: "preview" },
    facts("dl.facts", [["Back to", moment(Date.parse(plan.at))], ["May undo changes since", isEarlier && moment(Date.parse(plan.undoes_from))],
      ["Create", number(counts.create)], ["Update", number(counts.update)], ["Delete", number(counts.delete)], ["Expired, left out", counts.expired > 0 && number(counts.expired)],
      ["Refused, left out", counts.refused > 0 && number(counts.refused)]]),
    job.planned.bytes > (plan.quota_left ?? Infinity) && el("p.message.warning", { role: "status" },
      `This rollback writes ${bytes(job.planned.bytes)}, and the quota or a ceiling leaves ${bytes(plan.quota_left)}. Raise it first, or keys and later writes may be refused.`),
    rollbackKeys(job),
    counts.planned === 0 ? el("p.message", { role: "status" }, "There is nothing to roll back.") : [
      el(plan.atomic ? "p.message" : "p.message.warning", { role: "status" }, plan.atomic
        ? "This rollback is atomic. If one of these keys has changed since the preview, nothing is written."
        : "This rollback is too large for one transaction, so it is not atomic: clients see a mix of both states until it ends. Keys that have changed since the preview are left out."),
      el("div.row", {}, el("button.bad", { onclick: () => job.apply() }, `Roll back ${plural(counts.planned, "key")}`))]);
}

/** Lists the keys of the preview, or those that the writes have left out. */
function rollbackKeys(/** @type {Rollback} */ job) {
  const { listed, counts } = job.phase === "planned" ? job.planned : job.written;
  const rest = counts.planned + counts.conflict + counts.refused + counts.expired + counts.overwritten - listed.length;
  const item = (/** @type {RollbackChange} */ one) => el("li", {}, el("span.small.faint", {}, one.status === "planned" ? one.action : one.refused ? "refused" : one.status),
    el("div", {}, el("a.mono.wrapped", { href: address("keys", job.ns, { q: job.prefix, k: idOf(one) }) }, keyText(idOf(one))), one.detail && el("div.small.faint", {}, one.detail)));
  return [listed.length > 0 && el("ul.changes.value", { key: "changes" }, listed.map(item)), rest > 0 && el("p.small.faint", {}, `And ${plural(rest, "more key")}.`)];
}

function rollbackResult(/** @type {Rollback} */ job) {
  const { phase, plan, failure, isUnsure, written: { counts } } = job;
  const total = job.planned.counts.planned;
  const hasWritten = counts.done > 0 || isUnsure;
  const close = () => {
    job.reset();
    openRollback();
  };
  return el("div.stack", { key: "result" },
    phase === "writing" && el("progress", { max: total, value: counts.done + counts.conflict, "aria-label": "Progress" }),
    el(phase === "interrupted" || counts.conflict + counts.refused + counts.expired + counts.overwritten > 0 ? "p.message.warning" : "p.message", { role: "status" },
      `Rolled back ${number(counts.done)} of ${plural(total, "key")}.`,
      phase === "writing" && " Keep this tab open.",
      phase === "interrupted" && (isUnsure ? " It is not known whether the last step took effect." : hasWritten ? " The rollback is incomplete." : " Nothing was changed."),
      counts.conflict > 0 && ` Left out ${plural(counts.conflict, "key")} that changed after the preview.`,
      counts.refused > 0 && ` Left out ${plural(counts.refused, "refused key")}.`,
      counts.overwritten > 0 && ` Restored ${plural(counts.overwritten, "key")} that another client had just deleted.`,
      counts.expired > 0 && ` Left out ${plural(counts.expired, "expired key")}.`),
    rollbackKeys(job),
    facts("dl.facts", [["Back to", el("code", {}, plan.at)], ["To undo, roll back to", hasWritten && el("code", {}, plan.undo_at)]]),
    phase !== "writing" && el("div.row", {},
      failure && ![410, 412].includes(failure.status) && el("button.first", { onclick: () => job.apply() }, "Continue"),
      (failure || counts.conflict > 0) && el("button", { onclick: () => job.preview({ at: plan.at }) }, "Preview again"),
      hasWritten && el("button", { onclick: () => job.preview({ at: plan.undo_at }) }, "Undo…"),
      el("button", { onclick: close }, "Dismiss")));
}

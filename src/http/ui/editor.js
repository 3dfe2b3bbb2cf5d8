// What is shown of one key: its value in an editor, a conflict, and its history.

/** The most characters of the names of a map's counters, and of its sets, that are shown. */
const FIELD_NAMES_SHOWN_MAX = 500;

function keyPanel() {
  if (!entry.ns) return el("section.sheet", { key: "none" }, el("p.faint", {}, "Choose a key to see its value and history."));
  const name = entry.id === null ? "New key" : keyText(entry.id) || "(the empty key)";
  const { row, message, failure } = entry;
  const isKnown = entry.space && (entry.id === null || entry.text !== null || row);
  return el("section.sheet", { key: `key${entry.ns}/${entry.id}`, "aria-label": "Key" },
    el("a.back", { href: listAddress() }, "Back to the list"),
    el("h1.key-name", {}, name),
    message && el(`p.message${message.isBad ? ".bad" : ""}`, { role: message.isBad ? "alert" : "status", key: "message" }, withCode(message.text)),
    failure && el("p.message.bad", { role: "alert", key: "unread" },
      withCode(`The key cannot be read: ${failure.message}.`), entry.isRead && " It may have changed since it was loaded."),
    entry.id !== null && staleOffer(failure, !entry.isRead && !message),
    entry.theirs && conflict(),
    isKnown ? editor(name) : !message && !failure && el("p.faint", { role: "status" }, "Loading…"),
    row && facts("dl.facts", [
      ["Changed", row.modified && moment(Date.parse(row.modified))], ["Type", row.content_type], ["Version", row.version],
      ["Revision", row.revision], ["ETag", row.etag], ["Group", entry.group], ["Lease", row.lease], ["Receipt", row.receipt],
      ["Expires", row.expires_at_ms && [`in ${duration(row.expires_at_ms - nodeTime())}, at `, moment(row.expires_at_ms)]],
    ]),
    entry.id !== null && entry.isRead && historyPanel());
}

function download(name, data) {
  const url = URL.createObjectURL(new Blob([data]));
  el("a", { download: name, href: url }).click();
  setTimeout(() => URL.revokeObjectURL(url), 10_000);
}

function editor(name) {
  const { row, space, siblings } = entry;
  const data = row?.value64 && fromBase64(row.value64);
  if (data) return [el("p.faint", {}, `${bytes(data.length)} of binary data. `, el("button.plain", { onclick: () => download(name, data) }, "Download")), el("pre.value", {}, hex(data))];
  if (entry.isStale || isEtcd(space)) return onlyReading();
  if (isMixed(row?.value ?? "")) return [el("p.message.warning", {}, "This value has mixed line endings, which a browser cannot keep. Change it with ", el("code", {}, "tetrarch kv put --file"), "."), el("pre.value", {}, row.value)];
  const isAllowed = may("write", entry.ns, entry.id === null ? ownWritePrefix() : name);
  const canDelete = row && may("delete", entry.ns, name);
  if (space.type === "counter") return counter(row, isAllowed, canDelete);
  const isNew = entry.id === null;
  const isMissing = !isNew && !row && entry.isRead;
  const fault = jsonFault();
  return el("form", { key: "editor", onsubmit: save, style: "display:grid;gap:.8rem" },
    isNew && nameField(),
    isMissing && el("p.message.warning", {}, "This key does not exist."),
    siblings.length > 0 && siblingValues(isAllowed),
    el("label.field", {}, siblings.length > 0 ? "One value instead of these" : "Value",
      el("textarea", { name: "value", spellcheck: "false", readonly: !isAllowed || entry.isBusy, value: entry.text ?? "", oninput: (event) => type(event.target.value) })),
    space.type === "map" && fieldTypesNote(row?.field_types ?? {}),
    isNew && !["set", "map"].includes(space.type) && el("label.field", {}, "Content type", el("input", { name: "type", value: entry.type, oninput: (event) => { entry.type = event.target.value; draw(); } })),
    isAllowed && isEventual() && ["lww", "mv"].includes(space.type) && ttlField(),
    fault && el("p.message.warning", { key: "json" }, `The content type is ${entry.type}, but the value is not JSON: ${fault}.`),
    (isAllowed || canDelete) && el("div.row", {},
      isAllowed && el("button.first", { type: "submit", disabled: entry.isBusy || entry.theirs !== null || entry.text === null || (!isNew && !entry.isDirty && siblings.length === 0) }, fault ? "Save anyway" : "Save"),
      isAllowed && entry.isDirty && !isNew && el("button", { type: "button", onclick: () => { Object.assign(entry, { isDirty: false, ttl: "" }); readAgain(entry.work.signal).catch(tell); } }, "Discard my changes"),
      canDelete && el("button.bad", { type: "button", disabled: entry.isBusy, onclick: remove }, "Delete"),
      entry.isBusy && el("span.faint", { role: "status" }, "Waiting for the node…")),
    !isAllowed && el("p.small.faint", {}, `User ${access.user} may read this key and not change it.`));
}

/** Names the counters and sets of a map, which look like plain numbers and arrays. */
function fieldTypesNote(types) {
  const listed = (label, paths) => paths.length > 0 && `${label}: ${shortened(paths.join(", "), FIELD_NAMES_SHOWN_MAX)}. `;
  return el("p.small.faint", { key: "types" },
    listed("Counters", fieldsOfType(types, "counter")), listed("Sets", fieldsOfType(types, "set")), "A field that you add here is a plain value.");
}

/** Shows a value that the page cannot change, and why. */
function onlyReading() {
  const { row, space } = entry;
  const missing = entry.isStale ? "This replica does not have the key." : "This key does not exist.";
  return [
    entry.id !== null && (row ? el("pre.value.whole", { key: "value" }, row.value) : el("p.message.warning", {}, missing)),
    el("p.small.faint", { key: "why" }, isEtcd(space) ? etcdOnly(space) : "A stale copy cannot be changed."),
  ];
}

function siblingValues(isAllowed) {
  const one = (sibling) => el("li", {}, el("p.small.faint", {}, moment(Date.parse(sibling.modified))), el("pre.value", {}, sibling.value ?? "(binary)"),
    isAllowed && isShown(sibling.value) && !isMixed(sibling.value) && el("button.plain", { type: "button", onclick: () => type(sibling.value, sibling) }, "Use this value"));
  return [el("p.message.warning", {}, `Clients wrote ${entry.siblings.length} values at the same time. All are kept until one replaces them.`), el("ul.versus", {}, entry.siblings.map(one))];
}

function counter(row, isAllowed, canDelete) {
  const add = (event) => {
    event.preventDefault();
    change(patchRequest({ add: event.currentTarget.elements.add.value }), entry.id ?? key64(entry.name), "Added.");
  };
  return [entry.id !== null && (row ? el("p.key-name", {}, row.value) : el("p.message.warning", {}, "This key does not exist.")), isAllowed && el("form.row", { onsubmit: add, style: "align-items:end" },
    entry.id === null && nameField(),
    el("label.field", {}, "Add", el("input", { name: "add", type: "number", required: true, value: "1", "data-own": true })),
    el("button.first", { type: "submit", disabled: entry.isBusy }, "Add"),
    canDelete && el("button.bad", { type: "button", disabled: entry.isBusy, onclick: remove }, "Delete"))];
}

const nameField = () => el("label.field", {}, "Key",
  el("input.mono", { name: "key", required: true, value: entry.name, oninput: (event) => Object.assign(entry, { name: event.target.value, isDirty: true }) }));

function ttlField() {
  const placeholder = entry.row?.expires_at_ms ? "unchanged; enter 30m, or none" : "none; for example 30m";
  const take = (event) => {
    entry.ttl = event.target.value;
    if (entry.text !== null) type(entry.text);
  };
  return el("label.field", { key: "ttl" }, "TTL", el("input", { name: "ttl", autocomplete: "off", placeholder, readonly: entry.isBusy, value: entry.ttl, oninput: take }));
}

function conflict() {
  const theirs = entry.theirs.isDeleted ? "(deleted)" : (entry.theirs.siblings ?? [entry.theirs]).map((one) => one.value ?? "(binary)").join("\n");
  return el("div.message.warning", { key: "conflict", role: "alert" },
    el("p", {}, el("strong", {}, "Another client has changed this key while you were editing."), entry.theirs.modified && [" Its change is from ", moment(Date.parse(entry.theirs.modified)), "."]),
    el("div.versus", {},
      el("div", {}, el("h3", {}, "Current value"), el("pre.value", {}, theirs)), el("div", {}, el("h3", {}, "Yours, not saved"), el("pre.value", {}, entry.text))),
    el("div.row", { style: "margin-top:.7rem" },
      el("button", { type: "button", onclick: () => decide(true) }, "Keep the current value"),
      el("button.bad", { type: "button", onclick: () => decide(false) }, "Replace it with mine")));
}

// The state of the cluster: what is broken, since when, what it affects, what to do, and the last backup.

function overview() {
  const { doc } = state;
  return [verdict(doc), problems(doc), regionsAndHomes(doc), groupsAndNodes(doc), moves(doc), resharding(doc), loadGraphs(), namespaces(doc), eventList(), disks(doc), transactions(doc)];
}

/** Tells that the page has no connection, or only the view of a minority, and where else to look. */
function notice() {
  const { doc, failure } = state;
  if (failure || isOld()) {
    return el("p.message.bad", { key: "notice" },
      // The age is outside the alert: a screen reader would read it out every second.
      el("span", { role: "alert" }, failure?.text ?? "The node has not sent an update yet."), " ",
      failure?.needsToken && [el("button", { onclick: () => signIn.open() }, "Sign in"), " "],
      doc && ["This page shows the state of ", moment(doc.wall_ms), `, which is ${duration(stateAge())} old. `, otherNodes(doc)]);
  }
  const nodes = doc ? members(doc) : [];
  const up = nodes.filter((node) => node.reachable).length;
  if (up === nodes.length || up * 2 > nodes.length) return null;
  return el("p.message.warning", { role: "alert", key: "minority" },
    `This is the view of node ${doc.answered_by}, which gets no response from ${nodeNames(nodes.filter((node) => !node.reachable).map(({ id }) => id))}. `,
    `If node ${doc.answered_by} is cut off, the rest of the cluster may work. `, otherNodes(doc));
}

/** Returns the nodes that the cluster counts on. */
const members = (doc) => presentNodes(doc).filter((node) => node.state !== "replaced");

/**
 * Returns those of them that have not reported their figures.
 * @param {{ load: { node: number }[] }} doc
 * @returns {number[]}
 */
const silentNodes = (doc) => members(doc).map((/** @type {{ id: number }} */ { id }) => id).filter((/** @type {number} */ id) => !doc.load.some(({ node }) => node === id));

/** Returns "node 2" or "nodes 2 and 3". */
const nodeNames = (/** @type {number[]} */ ids) => `${ids.length === 1 ? "node" : "nodes"} ${new Intl.ListFormat("en").format(ids.map(String))}`;

/** Shows links to the same view at the other nodes. */
function otherNodes(doc) {
  const others = doc.nodes.filter((node) => node.id !== doc.answered_by && node.state === "active");
  const link = (node) => el("a", { href: `${location.protocol}//${node.address}/ui${location.hash}` }, `node ${node.id}`);
  return others.length > 0 && ["Look at another node: ", others.flatMap((node, at) => [at ? ", " : "", link(node)]), "."];
}

/** Returns the groups without a leader, but for deleted homes and those that resharding has not given keys yet. */
const leaderless = (doc) => doc.groups.filter(({ id, leader, slots }) => !leader && (id === 0 || slots.length > 0) && !homeOf(doc, id)?.deleted);

/** Returns the health of the cluster. An election is no problem yet, but its group serves no request. */
const severity = (doc) => (doc.health === "ok" && leaderless(doc).length > 0 ? "warning" : doc.health);

function verdict(doc) {
  const sheet = (kind, text, ...rest) =>
    el(`section.sheet.verdict.${kind}`, { key: "verdict", "aria-label": "State of the cluster" }, el("h1", { "aria-live": "polite" }, text), rest);
  if (isOld()) return sheet("unknown", "The state of the cluster is not known.");
  const count = (wanted) => causes(doc).filter((problem) => problem.severity === wanted).length;
  const up = doc.nodes.filter((node) => node.reachable).length;
  const present = presentNodes(doc).length;
  const electing = leaderless(doc);
  const homes = doc.groups.filter(isHomeGroup).length;
  const served = electing.length > 0 ? sentence(`${countOfGroups(electing)} ${electing.length === 1 ? "has" : "have"} no leader at the moment`) : "All keys can be read and written.";
  const text = [
    count("critical") > 0 ? `${plural(count("critical"), "critical problem")}.` : served,
    count("warning") > 0 && ` ${plural(count("warning"), "warning")}.`,
  ];
  return sheet(severity(doc), text,
    present > 0 && facts("dl", [["Nodes", `${up} of ${present}`], ["Can lose now", canLose(doc)], ["Groups", number(dataGroups(doc.groups).length - homes)],
      ["Homes", homes > 0 ? number(homes) : null], ["Last backup", lastBackup(doc)]]));
}

/** Says how many nodes and which zones can fail, beside those that do not answer. */
function canLose({ fault_tolerance: tolerance, homes = [] }) {
  if (!tolerance) return null;
  const { nodes, zones, critical_zones: needed } = tolerance;
  if (nodes === null) return "nothing: no quorum";
  // Whoever can lose a region can lose each of its zones.
  const widest = zones.filter((/** @type {string} */ zone) => !zones.some((/** @type {string} */ outer) => zone.startsWith(`${outer}/`)));
  return [
    nodes > 0 ? `any ${plural(nodes, "node")}` : "0 nodes",
    zones.length > 0 && el("div.small", {}, `or zone ${widest.join(" or ")}`, homes.length > 0 && ", apart from its homes"),
    needed.length > 0 && el("div.small.faint", {}, `not zone ${needed.join(", ")}`),
  ];
}

function lastBackup({ backup, wall_ms }) {
  if (!backup) return "not known";
  if (backup.last_success_ms) return [duration(wall_ms - backup.last_success_ms), " ago"];
  return backup.scheduled ? "none yet" : "none known";
}

/** Returns the problems without those that follow from the outage of a region, which is a problem of its own. */
const causes = (/** @type {{ problems: (NamedProblem & { severity: string, region?: string })[] }} */ doc) =>
  doc.problems.filter(({ code, region }) => !region || code === "region_unreachable");

function problems(doc) {
  if (doc.problems.length === 0) return null;
  const one = (problem) =>
    el(`li.problem.${problem.severity}`, { key: [problem.code, problem.node, problem.group, problem.namespace, problem.title].join() },
      el("div", {},
        el("h2", {}, problem.title),
        problem.since_ms
          ? el("p.small", {}, `for ${duration(doc.wall_ms - problem.since_ms)}, since `, moment(problem.since_ms))
          : problem.severity !== "notice" && el("p.small.faint", {}, "start time unknown")),
      el("dl", {}, el("dt", {}, "Effect"), el("dd", {}, withCode(problem.effect))),
      el("dl", {}, el("dt", {}, "What to do"), el("dd", {}, withCode(problem.remedy), problem.command && el("code.command", {}, problem.command))));
  const explained = explainedProblems(causes(doc));
  const more = causes(doc).length - explained.length;
  return el("ul.problems", { key: "problems", "aria-label": "Problems" }, explained.map(one),
    more > 0 && el("li.faint", { key: "more" }, `The same holds for ${plural(more, "more home")}: see Regions and homes.`));
}

/** Shows what is being moved, and why. */
function moves(doc) {
  const { placement, nodes, groups } = doc;
  const changes = placement?.changes ?? [];
  const isMoving = changes.length > 0 || placement?.changes_left > 0 || placement?.leaders_left > 0 || placement?.waits_for;
  if (!isMoving) return null;
  const move = (change) => {
    const { group, add, remove, step } = change;
    const ways = [remove && `from node ${remove}`, add && `to node ${add}`].filter(Boolean).join(" ");
    // A group that a resharding has replaced is not on the page.
    const name = groups.some(({ id }) => id === group) ? el("button.plain", { onclick: () => choose(group) }, `Group ${group}`) : `The history of group ${group}`;
    return el("li", { key: `m${group}` }, name, ` ${ways}, because ${cause(change, nodes, homeOf(doc, group))}: `, el("span.faint", {}, step));
  };
  const left = [
    placement.changes_left > 0 && plural(placement.changes_left, "replica"),
    placement.bytes_left > 0 && bytes(placement.bytes_left),
    placement.leaders_left > 0 && plural(placement.leaders_left, "leader transfer"),
    placement.seconds_left && `about ${duration(placement.seconds_left * 1000)}`,
  ].filter(Boolean).join(", ");
  return el("section.sheet", { key: "moves", "aria-label": "Rebalancing" },
    el("header", {}, el("h2", {}, "Rebalancing"), left && el("span.faint.small", {}, `remaining: ${left}`)),
    el("ul", {}, changes.map(move)),
    placement.waits_for && el("p", {}, `Waiting: ${placement.waits_for}`));
}

/**
 * Shows how far the groups are split or merged, unless the cluster has the wanted ones.
 * @param {{ resharding?: { state: string, groups: number, wanted: number,
 *   copied_bytes: number, total_bytes: number, waits_for: string | null, last_abort: string | null } | null,
 *   resharding_percent?: number | null }} doc
 */
function resharding({ resharding: view, resharding_percent: percent }) {
  if (!view || view.state === "done") return null;
  /** @type {Record<string, string>} */
  const steps = {
    copying: `The current step has copied ${bytes(view.copied_bytes)} of about ${bytes(view.total_bytes)}.`,
    undoing: "Rolling back to the old groups.",
    waiting: view.waits_for ? `Waiting: ${view.waits_for}.` : "Waiting.",
  };
  return el("section.sheet", { key: "resharding", "aria-label": "Resharding" },
    el("header", {}, el("h2", {}, `Resharding to ${plural(view.wanted, "group")}`), isShown(percent) && el("span.faint.small", {}, `${percent} % done`)),
    isShown(percent) && el("progress", { max: 100, value: percent, "aria-label": "Total progress" }),
    el("p", {}, steps[view.state] ?? "The progress is not known."),
    view.last_abort && el("p.faint", {}, `The last attempt was aborted: ${view.last_abort}.`));
}

/** Returns why a replica moves. */
function cause({ add, remove }, nodes, /** @type {Home | undefined} */ home) {
  const from = nodes.find(({ id }) => id === remove);
  if (from?.state === "replaced") return `node ${from.replaced_by} replaces node ${remove}`;
  if (from?.state === "leaving") return `node ${remove} leaves the cluster`;
  if (home?.voters_outside) return `namespace ${home.namespace} moves to zone ${home.zone}`;
  if (from && !from.reachable) return `node ${remove} is unreachable`;
  if (!remove) return "the group has too few replicas";
  return add ? "replicas and load are being balanced" : "the group has too many replicas";
}

const cells = (...values) => values.map((value) => el("td.number", {}, value));
/** Returns cells that show the names of their columns on a narrow screen. */
const labelled = (/** @type {string[]} */ names, ...values) => values.map((value, at) => el("td.number", { "data-label": names[at] }, value));
const heads = (...names) => el("tr", {}, names.map((name, at) => el(at ? "th.number" : "th", { scope: "col" }, name)));

/**
 * Says whether all nodes have the writes of an eventual namespace. Its figures are those of the nodes that answer.
 * @param {{ name: string, eventual: { lag_ops: number } }} space
 */
function convergence(doc, { name, eventual }) {
  if (isOld()) return "not known";
  if (doc.problems.some(({ code, namespace }) => code === "namespace_diverged" && namespace === name)) return "diverged";
  const silent = silentNodes(doc);
  const lag = eventual.lag_ops > 0 && `${plural(eventual.lag_ops, "write")} behind`;
  return [lag, silent.length > 0 && `not known for ${nodeNames(silent)}`].filter(Boolean).join(", ") || "converged";
}

function namespaces(doc) {
  const columns = ["keys", "size", "reads/s", "writes/s", "failures/s", "p99 below"];
  const row = (space) => {
    const rate = currentRequests({ namespace: space.name });
    const limit = space.quota && el("meter", { min: 0, max: space.quota, high: space.quota * 0.9, value: space.bytes, title: `quota: ${bytes(space.quota)}` });
    const { eventual } = space;
    // The keys of eventual namespaces are not counted.
    const keys = isShown(space.keys) || space.mode === "eventual" ? number(space.keys) : NOT_KNOWN;
    const size = isShown(space.bytes) ? [bytes(space.bytes), " ", limit] : NOT_KNOWN;
    const home = doc.homes?.find((/** @type {Home} */ { namespace, deleted }) => namespace === space.name && !deleted);
    const state = eventual
      ? [`${space.mode} · `, convergence(doc, space), " · ", el("a", { href: address("lost", space.name) }, plural(eventual.lost, "lost write"))]
      : [space.mode, home && ` · home ${home.zone}`, space.mode === "eventual" && ` · ${NOT_KNOWN}`];
    return el("tr", { key: `n${space.name}` },
      el("td", {}, el("a", { href: address("keys", space.name) }, space.name)), el("td", {}, state),
      labelled(columns, keys, size, rateText(rate, "reads"), rateText(rate, "writes"), rateText(rate, "failures"), latencyText(rate)));
  };
  return el("section.sheet", { key: "namespaces", "aria-label": "Namespaces" },
    el("header", {}, el("h2", {}, "Namespaces"), el("span.faint.small", {}, "client requests, averaged over the last 10 s")),
    el("div.table.wraps", {}, el("table", {},
      el("tr", {}, el("th", { scope: "col" }, "namespace"), el("th", { scope: "col" }, "consistency"),
        columns.map((name) => el("th.number", { scope: "col" }, name))),
      doc.namespaces.map(row))));
}

/**
 * Shows what uses the disk of each node.
 * @param {{ disks?: Record<string, number>[], load: { node: number }[] }} doc
 */
function disks(doc) {
  const { disks: nodes = [] } = doc;
  if (nodes.length === 0) return null;
  const kinds = ["keys", "history", "log", "retired", "resharding", "reserved", "available"];
  const row = (/** @type {Record<string, number>} */ disk) => {
    const sizes = kinds.map((kind) => disk[`${kind}_bytes`]);
    const max = sizes.reduce((sum, size) => sum + size);
    const meter = el("meter", { min: 0, max, high: max * 0.9, value: max - disk.available_bytes, "aria-label": `Used or reserved on node ${disk.node}` });
    return el("tr", { key: `d${disk.node}` }, el("td", {}, `Node ${disk.node} `, meter), labelled(kinds, ...sizes.map((size) => bytes(size))));
  };
  const unknownRow = (/** @type {number} */ id) =>
    el("tr", { key: `d${id}` }, el("td", {}, `Node ${id}`), el("td.number.faint", { colspan: kinds.length }, NOT_KNOWN));
  return el("section.sheet", { key: "disks", "aria-label": "Disk space" },
    el("header", {}, el("h2", {}, "Disk space"), el("span.faint.small", {}, "writes take what is available; deletions, renewals and compaction also what is reserved")),
    el("div.table.wraps", {}, el("table", {}, heads("node", ...kinds), nodes.map(row), silentNodes(doc).map(unknownRow))));
}

/**
 * Shows the transactions across groups, if there have been any.
 * @param {{ transactions?: { committed: number, conflicts: number, oldest_ms: number | null }[], load: { node: number }[] }} doc
 */
function transactions(doc) {
  const { transactions: nodes = [] } = doc;
  const isPartial = silentNodes(doc).length > 0;
  const ages = nodes.flatMap((node) => node.oldest_ms ?? []);
  if (ages.length === 0 && nodes.every((node) => node.committed + node.conflicts === 0)) return null;
  const rate = (/** @type {"committed" | "conflicts"} */ kind) => sumText(transactionRate(kind), isPartial, "/s");
  const oldest = ages.length > 0 ? seconds(Math.max(1, ...ages) / 1000) : isPartial ? NOT_KNOWN : "none";
  return el("section.sheet", { key: "transactions", "aria-label": "Transactions across groups" },
    el("header", {}, el("h2", {}, "Transactions across groups"), el("span.faint.small", {}, "averaged over the last 10 s")),
    el("div.table", {}, el("table", {},
      el("tr", {}, ["committed", "conflicts", "oldest open"].map((name) => el("th.number", { scope: "col" }, name))),
      el("tr", {}, cells(rate("committed"), rate("conflicts"), oldest)))));
}

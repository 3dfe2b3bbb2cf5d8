// Groups × nodes: which node leads which group, and which replicas lag. The arrow keys move between them.

/** Entries that a replica may lag without being marked: followers of a busy group always lag a little. */
const LAG_SHOWN = 1000;
const SMALL_CELLS_ABOVE = 128;

/** Returns the groups that people count: those with keys, without the system group. */
const dataGroups = (/** @type {{ id: number, leader?: number }[]} */ groups) => groups.filter(({ id }) => id !== 0);

/** Returns "3 groups", "the system group" or "1 group and the system group". */
function countOfGroups(/** @type {{ id: number }[]} */ groups) {
  const count = dataGroups(groups).length;
  if (count === groups.length) return plural(count, "group");
  return count > 0 ? `${plural(count, "group")} and the system group` : "the system group";
}

/** Returns what a replica of a group on a node is: its class and its description. */
function replicaState(group, node, doc) {
  const replica = group.replicas.find((one) => one.node === node.id);
  if (!replica) return ["none", "no replica"];
  if (!node.reachable) return ["silent", "the node is unreachable"];
  if (group.leader === node.id) return [hasNewLeader(group, doc.wall_ms) ? "leader.new" : "leader", "leads"];
  if (replica.role === "stopped") return ["silent", "the replica has stopped"];
  if (!group.leader) return ["leaderless", "the group has no leader"];
  if (group.learners.includes(node.id)) return ["learner", "learner, has no vote"];
  if (replica.lag > LAG_SHOWN) return ["behind", `${plural(replica.lag, "entry", "entries")} behind`];
  return ["follower", "follows"];
}

const presentNodes = (doc) => doc.nodes.filter((node) => node.state !== "removed");

function groupsAndNodes(doc) {
  const nodes = presentNodes(doc);
  const isMany = doc.groups.length > SMALL_CELLS_ABOVE;
  const isThere = ({ group, node }) => doc.groups.some(({ id }) => id === group) && nodes.some(({ id }) => id === node);
  const focus = state.cell && isThere(state.cell) ? state.cell : { group: doc.groups[0]?.id, node: nodes[0]?.id };
  const cell = (node, group, [name, text]) =>
    el(`button.cell.${name}${group.id === 0 ? ".system" : ""}`, {
      key: `${node.id}/${group.id}`,
      type: "button",
      tabindex: focus.group === group.id && focus.node === node.id ? 0 : -1,
      title: `Group ${group.id} on node ${node.id}: ${text}`,
      "aria-label": `Group ${group.id} on node ${node.id}: ${text}`,
      "aria-pressed": state.group === group.id ? "true" : null,
      onclick: () => choose(group.id, node.id),
      onkeydown: (event) => step(event, group.id, node.id),
    }, name === "none" ? "·" : name === "silent" ? "×" : group.id || "system");
  const row = (node) => {
    const states = doc.groups.map((group) => replicaState(group, node, doc));
    const same = [state.group, focus.group, focus.node, ...states.flat()].join();
    return el("div.node", { key: `node${node.id}` },
      nodeText(node, doc),
      el(isMany ? "div.cells.many" : "div.cells", {
        role: "group", "aria-label": `Groups on node ${node.id}`, "data-same": same,
        children: () => doc.groups.map((group, at) => cell(node, group, states[at])),
      }),
      nodeLoad(node, doc));
  };
  return el("section.sheet", { key: "groups", "aria-label": "Groups and nodes" },
    el("header", {}, el("h2", {}, "Groups and nodes"), legend()),
    el("div.grid", {}, nodes.map(row)),
    details(doc));
}

function nodeText(node, doc) {
  const zone = doc.placement?.nodes.find(({ id }) => id === node.id);
  const isDrained = doc.drained?.some(({ node: id }) => id === node.id);
  const about = [node.address, zone?.zone, zone?.reader && "read replica", isDrained && "drained", node.state !== "active" && node.state].filter(Boolean).join(" · ");
  const how = node.reachable
    ? el("div.small", {}, `leads ${plural(dataGroups(doc.groups).filter(({ leader }) => leader === node.id).length, "group")}, up for ${duration(node.uptime_ms)}`)
    : el("div.small.gone", {}, "unreachable");
  return el("div", {}, el("strong", {}, `Node ${node.id}`), el("div.small.faint", {}, about), how);
}

/** Shows what a node does: requests of clients, and how much room it has. */
function nodeLoad(node, doc) {
  const rate = currentRequests({ node: node.id });
  const own = doc.load?.find(({ node: id }) => id === node.id);
  if (!node.reachable || !own) return el("div.small.faint", {}, `load ${NOT_KNOWN}`);
  return facts("dl.facts.load", [
    ["reads/s", rateText(rate, "reads")], ["writes/s", rateText(rate, "writes")], ["failures/s", rateText(rate, "failures")],
    ["p99 below", latencyText(rate)], ["memory", bytes(own.memory_bytes)], ["disk free", bytes(own.disk_free_bytes)],
  ]);
}

const legend = () => el("div.legend", {},
  [["leader", "leader"], ["follower", "follower"], ["learner", "learner"], ["behind", "lagging"], ["leaderless", "no leader"], ["silent", "down"]]
    .map(([name, text]) => el("span", {}, el(`i.cell.${name}`), text)));

/** Moves the focus with the arrow keys: between groups, and between nodes. */
function step(event, group, node) {
  const { groups } = state.doc;
  const nodes = presentNodes(state.doc);
  const [x, y] = { ArrowRight: [1, 0], ArrowLeft: [-1, 0], ArrowDown: [0, 1], ArrowUp: [0, -1] }[event.key] ?? [0, 0];
  const next = {
    group: groups[groups.findIndex(({ id }) => id === group) + x]?.id,
    node: nodes[nodes.findIndex(({ id }) => id === node) + y]?.id,
  };
  if ((x === 0 && y === 0) || !isShown(next.group) || !isShown(next.node)) return;
  event.preventDefault();
  state.cell = next;
  draw();
  document.querySelector(`[data-key="${next.node}/${next.group}"]`)?.focus();
}

/** Shows the details of a group, or hides them if they are shown. */
async function choose(group, node) {
  state.cell = node ? { group, node } : state.cell;
  state.group = state.group === group ? null : group;
  state.reasons = null;
  draw();
  if (state.group === null) return;
  try {
    const reasons = await askJson(`/v1/cluster/groups/${group}`);
    if (state.group === group) state.reasons = reasons;
  } catch (error) {
    state.reasons = { next: error.message, replicas: [] };
  }
  draw();
}

function details(doc) {
  const group = doc.groups.find(({ id }) => id === state.group);
  if (!group) return null;
  const slots = group.slots.reduce((sum, [first, last]) => sum + last - first + 1, 0);
  const home = homeOf(doc, group.id);
  const share = isHomeGroup(group) ? "those of one namespace" : `${number((slots / SLOTS) * 100)} %`;
  const isReported = group.replicas.some((/** @type {{ role: string }} */ { role }) => role !== "unknown");
  const reason = (node) => state.reasons?.replicas.find((replica) => replica.node === node)?.reason ?? "";
  return el("div.message", { key: "details", role: "status" },
    el("h3", {}, group.id === 0 ? "The system group (0): nodes, namespaces, users and settings" : `Group ${group.id}`, home && `: the home of ${home.namespace} in zone ${home.zone}`),
    facts("dl.facts", [
      ["Leader", leaderText(doc, group)], ["Keys", group.id === 0 ? "none" : share],
      ["Term", isReported ? group.term : NOT_KNOWN], ["Last entry", isReported ? number(group.last) : NOT_KNOWN],
    ]),
    el("div.table", {}, el("table", {}, heads("Replica", "lag"), group.replicas.map((replica) =>
      el("tr", { key: `r${replica.node}` }, el("td", {}, `Node ${replica.node}: ${replica.role}. `, el("span.faint", {}, reason(replica.node))),
        cells(isShown(replica.lag) ? number(replica.lag) : "not known"))))),
    state.reasons && el("p.small", {}, ["Leader: ", state.reasons.leadership, ". Next: ", state.reasons.next].filter(isShown)));
}

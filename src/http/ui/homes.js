// Regions and homes. A home is a namespace with a group of its own in one zone.
// @ts-check

/**
 * @typedef {{ namespace: string, zone: string, read_zones: string[], group: number, voters_outside: number, deleted: boolean, critical_zones: string[] }} Home
 * @typedef {{ id: number, leader?: number | null, voters: number[], slots: number[][] }} HomeGroup
 * @typedef {{ nodes: { id: number, reachable: boolean }[], groups: HomeGroup[], regions?: { name: string, nodes: number[] }[], homes?: Home[] }} Regions
 * @typedef {{ code: string, namespace: string | null }} NamedProblem
 */

/** Most problems of homes with one code that are explained. A region can take hundreds of homes down at once. */
const HOMES_EXPLAINED_MAX = 3;
/** Most homes that are listed while they are served and in their zone. */
const QUIET_HOMES_MAX = 20;

/** Returns whether a group is that of a home, also of one whose name the user may not know. */
const isHomeGroup = (/** @type {{ slots: number[][] }} */ { slots }) => slots.some(([first]) => first >= SLOTS);

const homeOf = (/** @type {Regions} */ doc, /** @type {number} */ id) => doc.homes?.find(({ group }) => group === id);

/**
 * Returns the problems that are explained. The list of homes shows the state of the further ones.
 * @template {NamedProblem} T
 * @param {T[]} all
 */
function explainedProblems(all) {
  /** @type {Record<string, number>} */
  const seen = {};
  return all.filter(({ code }) => {
    seen[code] = (seen[code] ?? 0) + 1;
    return !code.startsWith("home_") || seen[code] <= HOMES_EXPLAINED_MAX;
  });
}

/** Returns whether the voters that do not answer could be serving a group among themselves. */
const isSilent = (/** @type {Regions} */ doc, /** @type {HomeGroup} */ { voters }) =>
  doc.nodes.filter(({ id, reachable }) => !reachable && voters.includes(id)).length * 2 > voters.length;

function leaderText(/** @type {Regions} */ doc, /** @type {HomeGroup | undefined} */ group) {
  if (group?.leader) return `node ${group.leader}`;
  return !group || isSilent(doc, group) ? NOT_KNOWN : "none";
}

/**
 * Returns what a home does at the moment. The lower its rank, the more attention it needs.
 * @param {Regions} doc
 * @param {Home} home
 * @param {HomeGroup | undefined} group
 */
function homeState(doc, home, group) {
  if (home.deleted) return { rank: 1, style: "span.late", text: "being deleted" };
  if (!group?.leader) return { rank: 0, style: "span.gone", text: group && isSilent(doc, group) ? "unavailable from here" : "unavailable" };
  if (home.voters_outside > 0) return { rank: 2, style: "span.late", text: `moving, ${plural(home.voters_outside, "voter")} outside` };
  return { rank: 3, style: "span", text: "available" };
}

function regionsAndHomes(/** @type {Regions} */ doc) {
  const { regions = [], homes = [] } = doc;
  const hasRegions = regions.length > 1 && regions.some(({ nodes }) => nodes.length > 1);
  if (homes.length === 0 && !hasRegions) return null;
  return el("section.sheet", { key: "homes", "aria-label": "Regions and homes" },
    el("header", {}, el("h2", {}, "Regions and homes"), el("span.faint.small", {}, "a home is a namespace whose voters are all in one zone")),
    facts("dl.facts", regions.map((region) => [`Region ${region.name}`, regionText(doc, region)])),
    homes.length > 0 && homeTable(doc, homes));
}

/**
 * @param {Regions} doc
 * @param {{ name: string, nodes: number[] }} region
 */
function regionText(doc, { name, nodes }) {
  const up = doc.nodes.filter(({ id, reachable }) => reachable && nodes.includes(id)).length;
  const stopped = (doc.homes ?? []).filter((home) => !home.deleted && home.critical_zones.includes(name)).length;
  const style = up === 0 ? "span.gone" : up < nodes.length ? "span.late" : "span";
  return [el(style, {}, `${up} of ${nodes.length} reachable`), el("div.small.faint", {}, nodeNames(nodes)),
    stopped > 0 && el("div.small.faint", {}, `its loss stops ${plural(stopped, "home")}`)];
}

/**
 * @param {Regions} doc
 * @param {Home[]} homes
 */
function homeTable(doc, homes) {
  const all = homes.map((home) => {
    const group = doc.groups.find(({ id }) => id === home.group);
    return { home, group, ...homeState(doc, home, group) };
  });
  all.sort((one, other) => one.rank - other.rank);
  const shown = all.slice(0, all.filter(({ rank }) => rank < 3).length + QUIET_HOMES_MAX);
  const columns = ["zone", "read zones", "group", "leader", "voters"];
  const rows = shown.map(({ home, group, style, text }) =>
    el("tr", { key: `h${home.group}` },
      el("td", {}, home.deleted ? home.namespace : el("a", { href: address("keys", home.namespace) }, home.namespace)),
      el("td", {}, isOld() ? "not known" : el(style, {}, text)),
      labelled(columns, home.zone, home.read_zones.join(", ") || "–", home.group, leaderText(doc, group), group?.voters.toSorted((one, other) => one - other).join(", "))));
  return [
    el("div.table.wraps", {}, el("table", {},
      el("tr", {}, el("th", { scope: "col" }, "home"), el("th", { scope: "col" }, "state"), columns.map((name) => el("th.number", { scope: "col" }, name))),
      rows)),
    all.length > shown.length && el("p.small.faint", {}, `${number(all.length - shown.length)} more are available; Namespaces lists all.`),
  ];
}

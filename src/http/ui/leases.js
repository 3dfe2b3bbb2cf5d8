// The leases of the cluster, and the locks of a namespace.
// @ts-check

/** @typedef {{ id: string, ttl_ms: number, expires_in_ms: number | null, keys: number, user?: string, etcd_id?: string, etcd_ns?: string }} Lease */
/** @typedef {{ name: string, holder: { lease: string, token: number, owner: string }, waiting: number }} HeldLock */

/** @type {{ rows: Listing<Lease> | null }} */
const leaseList = { rows: null };

/** @type {{ ns: string, search: string, rows: Listing<HeldLock> | null }} */
const lockList = { ns: "", search: "", rows: null };

function enterLeases() {
  leaseList.rows ??= new Listing(async (cursor, signal) => {
    const page = await askJson(withQuery("/v1/leases", { limit: PAGE, cursor, partial: 1 }), { signal });
    return { items: page.leases, next: page.next, missing: page.missing };
  }, { follows: true });
}

function leaveLeases() {
  leaseList.rows?.stop();
  leaseList.rows = null;
}

function leases() {
  const { rows } = leaseList;
  const hasUsers = rows?.items.some((lease) => lease.user);
  // A lease outside homes can have keys in every shared group.
  const lacksKeys = rows?.missing.some(({ group, ns }) => group > 0 && !ns);
  const row = (/** @type {Lease} */ lease) => el("tr", { key: lease.id },
    el("td.mono", {}, lease.etcd_id ? `${lease.id} (etcd lease ${lease.etcd_id} in ${lease.etcd_ns})` : lease.id),
    cells(isShown(lease.expires_in_ms) ? duration(lease.expires_in_ms) : "not known", duration(lease.ttl_ms), sumText(lease.keys, lacksKeys)),
    hasUsers && el("td.number", {}, lease.user ?? "–"));
  return el("section.sheet", { key: "leases", "aria-label": "Leases" },
    el("header", {}, el("h1", {}, "Leases"), el("p.small.faint", {}, "A lease expires unless its client renews it. Its keys are then deleted and its locks released.")),
    rows?.status(),
    rows?.isEmpty && el("p", {}, access.user ? `There is no lease that user ${access.user} may see.` : "There is no lease."),
    rows?.items.length > 0 && el(rows.failure ? "div.table.old" : "div.table", { key: "rows" }, el("table", {},
      heads("lease", "expires in", "ttl", "keys", ...(hasUsers ? ["user"] : [])), rows.items.map(row))),
    rows?.moreButton(),
    el("p.small.faint", { key: "scope" }, withCode("The column `keys` counts keys and locks. The leases of single keys with `?ttl=` are not listed.")));
}

/** Returns the namespaces in which the user may see locks. */
const lockNamespaces = () => /** @type {{ name: string, mode: string, layout: string }[]} */ (state.doc.namespaces)
  .filter((space) => space.mode !== "eventual" && !isEtcd(space) && may("lock", space.name, ownPrefix(space.name, "lock")))
  .map(({ name }) => name);

function enterLocks() {
  const { ns: named, query } = place();
  const ns = named || firstOf(lockNamespaces());
  const search = query.get("q") ?? ownPrefix(ns, "lock");
  if (lockList.rows && lockList.ns === ns && lockList.search === search) return;
  leaveLocks();
  if (!ns) return;
  const rows = new Listing(async (cursor, signal) => {
    const page = await askJson(withQuery(`${spacePath(ns)}/locks`, { prefix: search, limit: PAGE, cursor, partial: 1 }), { signal });
    return { items: page.locks, next: page.next, missing: page.missing };
  }, { follows: true });
  Object.assign(lockList, { ns, search, rows });
}

function leaveLocks() {
  lockList.rows?.stop();
  Object.assign(lockList, { ns: "", rows: null });
}

function locks() {
  const { rows, search } = lockList;
  if (!rows) return withoutNamespace("Locks", "Locks are in linearizable namespaces of the native API, and this cluster has none in which you have the lock permission.");
  const row = (/** @type {HeldLock} */ { name, holder, waiting }) => el("tr", { key: `l${name}` },
    el("td.mono.name", {}, name), el("td.name", {}, holder.owner || "–"), cells(number(waiting), String(holder.token)), el("td.number.mono", {}, holder.lease));
  return el("section.sheet", { key: "locks", "aria-label": "Locks" },
    el("header", {}, el("h1", {}, "Locks"), el("p.small.faint", {}, "A lock is held until it is released or its lease expires.")),
    prefixForm("locks", lockNamespaces(), lockList, "Name prefix"),
    rows.status(),
    rows.isEmpty && el("p", {}, search ? "No such lock is held." : "No lock is held."),
    rows.items.length > 0 && el(rows.failure ? "div.table.old" : "div.table", { key: "rows" }, el("table", {},
      el("tr", {}, ["lock", "owner", "waiting", "fencing token", "lease"].map((name, at) => el(at > 1 ? "th.number" : "th", { scope: "col" }, name))),
      rows.items.map(row))),
    rows.moreButton());
}

"""The limits of what the catalog of a cluster holds."""

import subprocess
from typing import Any

from servers import Failure, expect

from .rig import Rig, Stage, StateCheck, each, until
from .sizes import DEFAULT, boundary, within
from .web import Response, encoded

# One catalog has all of these at once. The namespaces come last, since each change writes the whole catalog.
CATALOG = Stage("catalog")
HOMES = Stage("homes")
FOUNDED = Stage("founded", flags=lambda limits: [f"--groups={limits['groups_at_founding']}"])
# One step of a resharding divides a group into up to 64, and takes seconds beside a thousand groups.
RESHARDED = Stage("resharded", flags=lambda limits: [f"--groups={limits['groups'] // 64}"])


def name_of(kind: str, number: int) -> str:
    """Returns a name of the greatest length."""
    return f"{kind}-{number}-".ljust(64, "x")


async def create_all(count: int, create: Any, first: int = 0) -> None:
    for response in await each(range(first, count), create):
        response.ok()
    (await create(count)).refused(409, "refused")


@CATALOG.entry("roles", "role_rules", "users", "tokens")
async def access(rig: Rig) -> StateCheck:
    roles, rules, users, tokens = (rig.limits[name] for name in ("roles", "role_rules", "users", "tokens"))

    async def put_role(number: int, count: int = rules) -> Response:
        listed = [{"namespace": name_of("ns", n), "prefix": "p" * 256, "rights": ["read"]} for n in range(count)]
        return await rig.send("PUT", f"/v1/auth/roles/{name_of('role', number)}", {"rules": listed})

    async def put_user(number: int) -> Response:
        body = {"roles": [name_of("role", number % roles)]}
        return await rig.send("PUT", f"/v1/auth/users/{name_of('user', number)}", body)

    async def add_token(number: int) -> Response:
        body = {"user": name_of("user", number % users), "label": "l" * 128, "token": name_of("token", number)}
        return await rig.send("POST", "/v1/auth/tokens", body)

    await boundary(rules, lambda count: put_role(0, count), 409, "refused")
    # Only the last changes have to write the long rules of all roles.
    await create_all(roles, lambda number: put_role(number, 1))
    await create_all(users, put_user)
    await create_all(tokens, add_token)
    for response in await each(range(roles), put_role):
        response.ok()

    async def is_kept() -> None:
        listed = (await rig.get("/v1/auth", node=2)).ok().json()
        expect("the users and tokens", [len(listed["users"]), len(listed["tokens"])], [users, tokens])
        first, last = ({"Authorization": f"Bearer {name_of('token', number)}"} for number in (0, tokens - 1))
        administrator = {"user": name_of("user", 0), "token": name_of("token", 0)}
        (await rig.send("POST", "/v1/auth/require", administrator, first)).ok()
        identity = await rig.get("/v1/auth/self", last, node=2)
        (await rig.send("POST", "/v1/auth/open", headers=first)).ok()
        expect("the rules of the last token", len(identity.ok().json()["rules"]), rules)
        expect("the roles with all rules", sum(len(role["rules"]) == rules for role in listed["roles"]), roles)

    return is_kept


@CATALOG.entry("ceilings")
async def ceilings(rig: Rig) -> StateCheck:
    async def add(number: int) -> Response:
        return await rig.send("POST", "/v1/cluster/ceilings", {"pattern": f"team-{number}-*", "bytes": 1 << 30})

    await create_all(rig.limits["ceilings"], add)

    async def is_kept() -> None:
        listed = (await rig.get("/v1/cluster/ceilings", node=2)).ok().json()["ceilings"]
        expect("the ceilings", len(listed), rig.limits["ceilings"])

    return is_kept


@CATALOG.entry("links")
async def links(rig: Rig) -> StateCheck:
    """Three nodes have only six pairs, so the list repeats them."""
    pairs = [{"from": one, "to": other, "mode": "push"} for one in rig.ports for other in rig.ports if one != other]
    space = await rig.namespace("linked", mode="eventual", type="lww")

    async def change(count: int) -> Response:
        return await rig.send("PATCH", "/v1/namespaces/linked", {"topology": {"links": (pairs * count)[:count]}})

    await boundary(rig.limits["links"], change, 400)
    return rewriter(rig, [space])


def rewriter(rig: Rig, spaces: list[str], query: str = "") -> StateCheck:
    """Returns a check that reads the last value in each namespace at node 2, and writes a new one at node 1."""
    rounds: list[bytes] = []

    async def rewrite(space: str) -> None:
        if rounds:
            await rig.has(f"{space}/keys/k", rounds[-1])
        (await rig.send("PUT", f"{space}/keys/k{query}", b"%d" % len(rounds))).ok()

    async def check() -> None:
        await each(spaces, rewrite, 128)
        rounds.append(b"%d" % len(rounds))
        await each(spaces, lambda space: rig.has(f"{space}/keys/k", rounds[-1]))

    return check


@CATALOG.entry("namespaces", "namespaces_reserve", "log_entry_bytes")
async def namespaces(rig: Rig) -> StateCheck:
    """All are eventual, so each has a stream between each pair of nodes.

    An empty restore creates them at once. With the longest names, that is the longest log entry of the HTTP API.
    """
    eventual = {"mode": "eventual", "type": "lww"}

    async def restore(count: int) -> Response:
        sources = [{"backup": "b" * 128, "namespace": name_of("team", number), "steps": 0} for number in range(count)]
        targets = [{"namespace": {"name": source["namespace"], **eventual}, "source": source} for source in sources]
        return await rig.send("POST", "/v1/restores", {"namespaces": targets})

    count = rig.limits["namespaces"] + rig.limits["namespaces_reserve"] - await rig.usage("namespaces")
    *restored, last = [name_of("team", number) for number in range(count)]
    # The three names of each target have 256 bytes.
    (await restore(rig.limits["log_entry_bytes"] // 256)).refused(413, "too_large")
    run = (await restore(len(restored))).ok().json()["run"]
    (await rig.send("POST", f"/v1/restores/{run}/finish", {"namespaces": len(restored)})).ok()
    await rig.namespace(last, **eventual)
    (await rig.send("POST", "/v1/namespaces", {"name": "further"})).refused(409, "refused")
    return rewriter(rig, [f"/v1/ns/{name}" for name in (*restored, last)], "?ack=3")


@HOMES.entry("homes", "read_zones")
async def homes(rig: Rig) -> StateCheck:
    async def create(number: int, zones: int = rig.limits["read_zones"]) -> Response:
        body = {"name": f"home-{number}", "home": "eu", "read_zones": [f"zone-{zone}" for zone in range(zones)]}
        return await rig.send("POST", "/v1/namespaces", body)

    (await create(0, rig.limits["read_zones"] + 1)).refused(400)
    await create_all(rig.limits["homes"], create)
    return rewriter(rig, [f"/v1/ns/home-{number}" for number in range(rig.limits["homes"])])


async def key_of_each_group(rig: Rig, groups: int) -> list[str]:
    keys: dict[int, str] = {}

    async def look_up(number: int) -> None:
        route = (await rig.get(f"/v1/route?ns=default&key=k{number}")).ok().json()
        keys.setdefault(route["group"], f"k{number}")

    for first in range(0, 32 * groups, groups):
        await each(range(first, first + groups), look_up)
        if len(keys) == groups:
            return list(keys.values())
    raise Failure(f"the keys are in {len(keys)} groups, not {groups}")


async def in_all_groups(rig: Rig, groups: int) -> StateCheck:
    """Returns a check that writes to all groups, and uses the session and the cursors, which name each of them."""
    longest_keys = [letter * rig.limits["key_bytes"] for letter in "ab"]
    for key in longest_keys:
        (await rig.send("PUT", f"{DEFAULT}/keys/{key}", b"v")).ok()
    lines = [encoded({"put": key, "value": "v"}) for key in await key_of_each_group(rig, groups)]

    async def check() -> None:
        summary = (await rig.batch("default", lines))[-1]
        expect("the groups", (await rig.get("/v1/namespaces/default")).ok().json()["groups"], groups)
        # A position takes at least two bytes, in base64.
        within("the length of the session", len(summary["session"]), 2.6 * groups, rig.limits["session_bytes"])
        session = {"KV-Session": summary["session"]}
        first = (await rig.get(f"{DEFAULT}/keys?limit=1", session)).ok().json()
        second = (await rig.get(f"{DEFAULT}/keys?limit=1&cursor={first['next']}", session, node=2)).ok().json()
        expect("the keys of two pages", [page["items"][0]["key"] for page in (first, second)], longest_keys)
        cursor = (await rig.get(f"{DEFAULT}/watch?key=w", {"Prefer": "wait=1"})).ok().headers["kv-cursor"]
        (await rig.send("PUT", f"{DEFAULT}/keys/w", b"v", session)).ok()
        poll = (await rig.get(f"{DEFAULT}/watch?key=w&since={cursor}", {"Prefer": "wait=30"}, node=2)).ok()
        expect("the events after the cursor", len(poll.json()["events"]), 1)

    return check


@FOUNDED.entry("groups_at_founding", "session_bytes", "cursor_bytes")
async def founded(rig: Rig) -> StateCheck:
    """The longest sessions and cursors are those of the most groups."""
    groups = rig.limits["groups_at_founding"]
    listen = f"--listen=127.0.0.1:{rig.stage.first_port}"
    command = [rig.binary, "serve", listen, f"--data-dir={rig.directory / 'refused'}", f"--groups={groups + 1}"]
    refusal = subprocess.run(command, capture_output=True, text=True, timeout=60).stderr
    expect(f"whether a further group is refused ({refusal[-300:]})", "lower --groups" in refusal, True)
    longer = {"KV-Session": "A" * (rig.limits["session_bytes"] + 1)}
    (await rig.get(f"{DEFAULT}/keys/k", longer)).refused(400, "invalid")
    (await rig.get(f"{DEFAULT}/keys?cursor={'A' * (rig.limits['cursor_bytes'] + 1)}")).refused(400, "invalid_cursor")
    return await in_all_groups(rig, groups)


@RESHARDED.entry("groups")
async def resharded(rig: Rig) -> StateCheck:
    groups = rig.limits["groups"]
    await boundary(groups, lambda count: rig.send("PUT", "/v1/cluster/resharding", {"groups": count}), 400)

    async def is_done() -> bool:
        namespace = (await rig.get("/v1/namespaces/default")).json()
        status = (await rig.get("/v1/cluster")).json()
        return bool(namespace.get("groups") == groups and status.get("resharding_percent") is None)

    await until("the resharding", is_done, seconds=280)
    return await in_all_groups(rig, groups)

"""Learns routes and members from responses and in the background. No call waits or fails for that."""

import asyncio
import math
from collections.abc import Callable, Coroutine
from contextlib import suppress

from . import _limits as limits
from ._addresses import Addresses
from ._call import Call, Reply
from ._encoding import segment
from ._errors import TetrarchError, is_transient
from ._http import Http
from ._routes import Routes
from ._settings import Settings
from ._time import Scope, now


def authorization(token: str | None) -> dict[str, str]:
    return {"Authorization": f"Bearer {token}"} if token else {}


class Cluster:
    """The client's picture of the cluster. Its background work ends with `scope`."""

    def __init__(self, settings: Settings, http: Http, scope: Scope) -> None:
        self.addresses = Addresses(settings)
        self._settings = settings
        self._http = http
        self._scope = scope
        self._routes = Routes()
        self._tasks: dict[str, asyncio.Task[None]] = {}
        self._had_call = False
        self._leaders_follow_writers = False
        self._refresh_after = -math.inf
        self._is_unauthenticated = False

    def prepare_routes(self, name: str) -> None:
        """Starts to read missing routes, except for a program's first call, which may be its only one."""
        namespace = self._routes.namespace(name)
        is_due = namespace.is_outdated and now() >= max(self._refresh_after, namespace.refresh_after)
        if is_due and self._had_call and not self._settings.endpoints_only:
            self._start("routes", lambda: self._read_routes(name))
        self._had_call = True

    def choose(self, name: str, call: Call, avoid: str | None) -> str:
        """Prefers the leader, and then another voter of a home, since an endpoint may be in another region."""
        namespace = self._routes.namespace(name)
        # The region of the endpoints may have a copy of a home.
        may_use_copy = namespace.home is not None and (call.is_weak_read or call.is_watch)
        needs_endpoint = may_use_copy or self._leaders_follow_writers
        group = None if may_use_copy else self._routes.group(namespace, call.keys)
        leader = None if group is None else self._routes.leaders.get(group)
        if leader and group is not None and call.method == "GET" and self._routes.nearness.is_far(group, leader):
            leader = None
        if leader and not self.addresses[leader].wait() and self._may_choose(leader, avoid, needs_endpoint):
            return leader
        usual = self.addresses.choose(avoid, call.is_urgent)
        voters = [voter for voter in self._routes.voters(namespace) if self._may_choose(voter, avoid, needs_endpoint)]
        return min(voters, key=lambda voter: (self.addresses[voter].wait() > 0, voter != usual), default=usual)

    def _may_choose(self, address: str, avoid: str | None, needs_endpoint: bool) -> bool:
        if address == avoid:
            return False
        return address in self._settings.endpoints if needs_endpoint else self.may_use(address)

    def may_use(self, address: str) -> bool:
        """Whether the address is known to lead to this cluster. If not, starts a check when one is due."""
        state = self.addresses[address]
        if state.is_checked or address in self._settings.endpoints:
            return True
        pause = limits.ADDRESS_RECHECK_URGENT if self.addresses.all_endpoints_failed() else limits.ADDRESS_RECHECK
        if not self._settings.endpoints_only and now() >= state.check_failed_at + pause:
            self._start(f"check {address}", lambda: self._check(address))
        return False

    def note_reply(self, name: str, reply: Reply) -> None:
        namespace = self._routes.namespace(name)
        group = reply.number("KV-Group")
        if group is not None and (leader := reply.headers.get("KV-Leader")):
            with suppress(ValueError):
                self._routes.leaders[group] = self._settings.url(leader)
            self._leaders_follow_writers = "KV-Leader-Zone" in reply.headers
        if reply.ok and len(reply.call.keys) == 1 and reply.call.method != "POST":
            self._routes.compare(namespace, reply.call.keys[0], group)
        if reply.ok and namespace.home is not None and group is not None:
            self._routes.compare_home(namespace, group)
        if not reply.ok and (pause := reply.number("Retry-After")):
            self.addresses[reply.address].retry_after = now() + min(pause, limits.CALL_MAX)
        # To the application, a missing key is a success too.
        if reply.ok or reply.status == 404:
            self.addresses[reply.address].has_failed = False
            self._is_unauthenticated = False
            if not self._settings.endpoints_only:
                self._start("follow", self._follow_members)

    def note_failure(self, address: str, *, responded: bool) -> None:
        state = self.addresses[address]
        state.has_failed = True
        if not responded:
            state.rests_until = now() + limits.ADDRESS_REST
            state.is_checked = False
            self._routes.forget_leader(address)
        if self.addresses.all_endpoints_failed():
            for member in self.addresses.members:
                self.may_use(member)

    def skip_voter(self, name: str, address: str) -> None:
        """Only a home's own calls count: in a region that is cut off, other namespaces fail at every voter."""
        self._routes.skip_voter(self._routes.namespace(name), address)

    def need_members(self) -> None:
        if not self.addresses.members:
            self._start("members", self._read_members)

    async def stopped(self) -> None:
        await asyncio.gather(*self._tasks.values(), return_exceptions=True)

    def _start(self, name: str, work: Callable[[], Coroutine[None, None, None]]) -> None:
        """Starts the work unless it is running already."""
        if name not in self._tasks and not self._scope.closed:
            self._tasks[name] = asyncio.create_task(work(), name=f"tetrarch {name}")
            self._tasks[name].add_done_callback(lambda _: self._tasks.pop(name))

    async def _follow_members(self) -> None:
        await self._scope.sleep(limits.MEMBERS_FIRST)
        while not self._scope.closed and not self._is_unauthenticated:
            await self._read_members()
            if self.addresses.all_endpoints_failed():
                await asyncio.gather(*map(self._probe_endpoint, self._settings.endpoints))
            await self._scope.sleep(limits.MEMBERS_EVERY)

    async def _read_members(self) -> None:
        try:
            reply = await self._ask("/v1/cluster/members")
            reply.parse(self.addresses.set_members)
        except TetrarchError as error:
            self._is_unauthenticated = error.status == 401

    async def _read_routes(self, name: str) -> None:
        namespace = self._routes.namespace(name)
        try:
            # The status of a cluster is large. A further namespace uses the known one until a response contradicts it.
            if namespace.is_described or not self._routes.has_groups():
                await self._read_groups()
            (await self._ask(f"/v1/namespaces/{segment(name)}")).parse(namespace.update)
        except TetrarchError as error:
            # Other namespaces get their turn meanwhile.
            is_refused = error.status is not None and 400 <= error.status < 500
            pause = limits.ROUTES_PAUSE_REFUSED if is_refused else limits.ROUTES_PAUSE_FAILED
            namespace.refresh_after = now() + pause
        self._refresh_after = now() + limits.ROUTES_PAUSE
        for voter in self._routes.voters(namespace):
            # Starts its check, which would come too late after a failure of the leader.
            self.may_use(voter)

    async def _read_groups(self) -> None:
        cluster = await self._ask("/v1/cluster")
        cluster.parse(self.addresses.set_cluster)
        cluster.parse(lambda document: self._routes.update(document, self._settings.url, self._settings.endpoints))

    async def _check(self, address: str) -> None:
        state = self.addresses[address]
        state.is_checked = await self._is_own(address)
        if not state.is_checked:
            state.check_failed_at = now()

    async def _probe_endpoint(self, endpoint: str) -> None:
        if await self._probe(endpoint, "/readyz") and await self._is_own(endpoint):
            self.addresses[endpoint].has_failed = False

    async def _is_own(self, address: str) -> bool:
        reply = await self._probe(address, "/livez")
        return reply is not None and reply.headers.get("KV-Cluster", "") == self.addresses.cluster

    async def _probe(self, address: str, path: str) -> Reply | None:
        """Asks without the token, and returns only a success."""
        try:
            call = Call("GET", path)
            reply = await self._http.send(address, call, {}, limits.ADDRESS_CHECK, self._scope)
        except TetrarchError:
            return None
        return reply if reply.ok else None

    async def _ask(self, path: str) -> Reply:
        address = self.addresses.choose()
        headers = authorization(self._settings.token.text)
        try:
            reply = await self._http.send(address, Call("GET", path), headers, limits.ADDRESS_CHECK, self._scope)
        except TetrarchError as error:
            if is_transient(error):
                self.note_failure(address, responded=False)
            raise
        if not reply.ok:
            raise reply.error()
        return reply

"""Leases that renew themselves.

A lease counts as alive until one TTL after the start of the last successful renewal. The cluster's count begins
later, so the holder always gives up first.
"""

import asyncio
import os
from dataclasses import replace

from . import _limits as limits
from ._call import Call, Reply
from ._connection import RetryLog, View
from ._encoding import (
    Document, Duration, duration_text, header_text, optional_seconds, present, segment, to_json, with_query,
)
from ._errors import LeaseLostError, TetrarchError, closed
from ._results import Holder
from ._retry import send
from ._time import Scope, Stopwatch

_GONE = ("lease_not_found", "lock_not_held", "namespace_not_found", "mode_unsupported")
# The refusals of a `near`, after which a lease can still be of use in other namespaces.
_NOT_NEAR = ("forbidden", "namespace_not_found", "mode_unsupported", "key_too_long")


def read_holder(reply: Reply) -> Holder | None:
    reply.check_origin("holder")
    return reply.parse(_holder_of)


def _holder_of(lock: Document) -> Holder | None:
    holder = lock.get("holder")
    return Holder(holder["owner"], holder["token"], holder["lease"]) if holder else None


def _try_max(ttl: float) -> float:
    """A frozen node must not use up a short lease."""
    return max(ttl / 6, limits.RENEWAL_TRY_MIN)


async def grant_in_namespace(view: View, ttl: float) -> "Keeper":
    """Keeps the lease with the keys of the namespace, since a home takes no other.

    A random key spreads the leases of a namespace that has several groups.
    """
    started = Stopwatch()
    try:
        return await grant(view, ttl, near=os.urandom(2).hex())
    except TetrarchError as error:
        if error.code not in _NOT_NEAR:
            raise
    return await grant(view, ttl, timeout=view.timeout - started.elapsed())


async def grant(view: View, ttl: float, near: str | None = None, timeout: float | None = None) -> "Keeper":
    view = replace(view, session=None)
    body = present(ttl=duration_text(ttl), near=near and {"ns": view.namespace, "key": near})
    asked = Stopwatch()
    call = Call("POST", "/v1/leases", to_json(body), kind="write", timeout=timeout, try_max=_try_max(ttl))
    reply = await send(view, call)
    lease, ttl = reply.parse(lambda granted: (segment(granted["id"]), granted["ttl_ms"] / 1000))
    if asked.elapsed() > ttl / 2:
        # After a failover, for example, the lease would count as lost almost from the start.
        asked = Stopwatch()
        reply = await send(view, Call("POST", f"/v1/leases/{lease}/renew", try_max=_try_max(ttl), queues=False))
        reply.check_origin("ttl_ms")
    if view.connection.calls.closed:
        raise closed("applied")
    return Keeper(view, lease, ttl, asked)


class Keeper:
    """Renews a lease, verifies its lock if it has one, and notices their loss."""

    def __init__(self, view: View, lease: str, ttl: float, asked: Stopwatch) -> None:
        self.view = view
        self.id = lease
        # Closed when the lease is lost, revoked or dismissed.
        self.lifetime = Scope()
        # The path and the fencing token of the lock.
        self.lock: tuple[str, int] | None = None
        self._ttl = ttl
        self._renewed = asked
        self._log = RetryLog(view.connection, f"cannot renew the lease {lease}, will retry until it expires")
        self.loss: str | None = None
        self._was_given_up_in_time = False
        self._revocation: asyncio.Task[TetrarchError | None] | None = None
        self._renewals = asyncio.create_task(self._renew(), name="tetrarch renewals")
        self._expiry = asyncio.create_task(self._expire(), name="tetrarch expiry")
        view.connection.closers.add(self.revoke)

    def is_alive(self) -> bool:
        return self._is_kept() and not self.lifetime.closed

    def dismiss(self) -> None:
        """Shows the application a loss, but goes on renewing until `revoke`."""
        self.lifetime.close()

    def _is_kept(self) -> bool:
        """Reads the clock itself, so it is right in any thread and while the loop is blocked."""
        if self.view.connection.is_inherited:
            self.mark_lost("it belongs to the parent process")
        elif self._renewed.elapsed() >= self._ttl:
            self.mark_lost("it could not be renewed in time")
        return self.loss is None

    def mark_lost(self, reason: str) -> None:
        """Any thread may call this. Waiters wake up within `LEASE_SLEEP_MAX`."""
        self.loss = self.loss or reason

    def check(self) -> None:
        if not self.is_alive():
            raise LeaseLostError("lease_lost", f"lease {self.id} has ended: {self.loss or 'its election is closed'}")

    async def wait_lost(self, timeout: Duration | None) -> bool:
        if self.is_alive():
            await self.lifetime.sleep(optional_seconds(timeout))
        return not self.is_alive()

    async def holder(self, path: str) -> Holder | None:
        return read_holder(await self._ask("GET", path))

    async def holds(self, path: str, token: int) -> bool:
        holder = await self.holder(path)
        return holder is not None and (holder.lease, holder.token) == (self.id, token)

    async def revoke(self, quiet: bool = False) -> None:
        """Goes on if the caller is cancelled. Unless `quiet`, repeats and reports a failure until the lease expires.

        Leaving `with` is quiet: a `not_applied` from there would invite a second run of a block that has succeeded.
        """
        if self._revocation is None:
            self._was_given_up_in_time = self._is_kept()
            self.end("it was given up")
        reports = self._was_given_up_in_time and self._renewed.elapsed() < self._ttl and not quiet
        if self._revocation is None or (reports and self._revocation.done() and self._revocation.result()):
            self.view.connection.closers.add(self.revoke)
            self._revocation = asyncio.create_task(self._revoke(), name="tetrarch revocation")
        if (error := await asyncio.shield(self._revocation)) and reports:
            raise error

    def end(self, reason: str) -> None:
        self.mark_lost(reason)
        self.lifetime.close()
        self._renewals.cancel()
        self._expiry.cancel()
        if self._revocation is None:
            self.view.connection.closers.discard(self.revoke)

    async def _expire(self) -> None:
        while self._is_kept():
            await asyncio.sleep(min(self._ttl - self._renewed.elapsed(), limits.LEASE_SLEEP_MAX))
        self.end("it could not be renewed in time")

    async def _renew(self) -> None:
        while self._is_kept():
            await self._renewed.sleep_until(self._ttl / 3)
            try:
                await self._renew_once()
            except TetrarchError as error:
                if error.code in _GONE:
                    return self.end(error.detail)
                self._log.warn(error)
                await asyncio.sleep(self._ttl / 20)

    async def _renew_once(self) -> None:
        if not self._is_kept():
            return
        asked = Stopwatch()
        (await self._ask("POST", f"/v1/leases/{self.id}/renew")).parse(lambda lease: lease["ttl_ms"])
        if self.lock and not await self.holds(*self.lock):
            self.end("it no longer holds the lock")
        elif self._is_kept():
            self._renewed = asked

    async def _ask(self, method: str, path: str) -> Reply:
        return await send(self.view, Call(method, path, try_max=_try_max(self._ttl), queues=False))

    async def _revoke(self) -> TetrarchError | None:
        started = Stopwatch()
        try:
            if self.lock:
                # If this fails, the end of the lease frees the lock a moment later.
                await self._delete(with_query(self.lock[0], lease=self.id), self.view.timeout / 2)
            return await self._delete(f"/v1/leases/{self.id}", self.view.timeout - started.elapsed())
        finally:
            self.view.connection.closers.discard(self.revoke)

    async def _delete(self, path: str, timeout: float) -> TetrarchError | None:
        call = Call("DELETE", path, None, {"Prefer": "return=minimal"}, kind="write", timeout=timeout, is_cleanup=True)
        try:
            (await send(self.view, call)).check_origin("keys")
        except TetrarchError as error:
            return None if error.code in _GONE else error
        return None


class BaseLease:
    """What a blocking and an asyncio lease have in common."""

    def __init__(self, keeper: Keeper) -> None:
        self._keeper = keeper

    @property
    def id(self) -> str:
        """The lease's id."""
        return self._keeper.id

    @property
    def alive(self) -> bool:
        """Whether the lease was renewed in time and is not known to have ended. Once false, it stays so."""
        return self._keeper.is_alive()

    def check(self) -> None:
        """Raises LeaseLostError unless the lease is alive."""
        self._keeper.check()


class Lease(BaseLease):
    """A lease that renews itself until it is revoked or lost. Leaving `async with` revokes it."""

    async def wait_lost(self, timeout: Duration | None = None) -> bool:
        """Waits until the lease is lost or revoked, and returns whether it is."""
        return await self._keeper.wait_lost(timeout)

    async def revoke(self) -> None:
        """Ends the lease, which deletes its keys. After an error, you can call it again."""
        await self._keeper.revoke()

    async def __aenter__(self) -> "Lease":
        return self

    async def __aexit__(self, *_: object) -> None:
        await self._keeper.revoke(quiet=True)


def lease_id(lease: BaseLease | str | None) -> str | None:
    if isinstance(lease, BaseLease):
        return lease.id
    return None if lease is None else header_text("lease", lease)

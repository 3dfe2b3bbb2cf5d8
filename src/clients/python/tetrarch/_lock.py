"""Locks, each with a lease of its own."""

import asyncio
from collections.abc import Callable
from contextlib import suppress

from . import _limits as limits
from ._call import Call
from ._connection import RetryLog, View
from ._encoding import Duration, duration_text, lock_route, present, to_json
from ._errors import LeaseLostError, TetrarchError, closed, is_transient
from ._lease import Keeper, grant
from ._retry import send_unless
from ._time import Backoff, Scope, now


def lock_path(view: View, name: str, owner: str | None) -> str:
    if owner is not None and not isinstance(owner, str):
        raise TypeError(f"owner must be a str, not {type(owner).__name__}")
    return view.path(lock_route(name))


class BaseLock:
    """What a blocking and an asyncio lock have in common. The fencing `token` exceeds those of earlier holders."""

    def __init__(self, keeper: Keeper, name: str, token: int) -> None:
        self._keeper = keeper
        self.name = name
        self.token = token
        self.lease = keeper.id

    @property
    def held(self) -> bool:
        """Whether the lock was confirmed in time and is not known to be lost. Once false, it stays so."""
        return self._keeper.is_alive()

    def check(self) -> None:
        """Raises LeaseLostError unless the lock is held."""
        self._keeper.check()


class Lock(BaseLock):
    """A lock that renews itself. Leaving `async with` releases it; losing it does not cancel your task."""

    async def wait_lost(self, timeout: Duration | None = None) -> bool:
        """Waits until the lock is lost or released, and returns whether it is."""
        return await self._keeper.wait_lost(timeout)

    async def release(self) -> None:
        """Frees the lock and revokes its lease. After an error, you can call it again."""
        await self._keeper.revoke()

    async def __aenter__(self) -> "Lock":
        return self

    async def __aexit__(self, *_: object) -> None:
        await self._keeper.revoke(quiet=True)


class Acquisition:
    """The wait for a lock, which outlasts lost leases, and the errors that `may_retry` accepts."""

    def __init__(
        self, view: View, name: str, owner: str | None, wait: float,
        may_retry: Callable[[TetrarchError], bool] = is_transient,
    ) -> None:
        self._view = view
        self._name = name
        self._path = lock_path(view, name, owner)
        self._owner = owner
        self._end = now() + wait
        # If a node hangs for the whole wait, there is still time to ask another.
        self._deadline = self._end + view.timeout
        self._backoff = Backoff()
        self._may_retry = may_retry
        self._log = RetryLog(view.connection, f"still trying to get the lock {name!r}")

    async def run(self, ttl: float) -> Lock:
        while True:
            try:
                return await self._acquire_with(await grant(self._view, ttl, near=self._name))
            except TetrarchError as error:
                if now() >= self._end or not (self._may_retry(error) or isinstance(error, LeaseLostError)):
                    raise
                await self._pause_after(error)

    async def _pause_after(self, error: TetrarchError) -> None:
        self._log.warn(error)
        is_refused = not (is_transient(error) or isinstance(error, LeaseLostError))
        await self._view.connection.calls.sleep(self._backoff.next(after_refusal=is_refused))

    async def _acquire_with(self, keeper: Keeper) -> Lock:
        try:
            token = None
            with suppress(asyncio.TimeoutError):
                with keeper.lifetime.limit():
                    token = await self._wait_in_queue(keeper)
            if self._view.connection.calls.closed:
                raise closed()
            keeper.check()
            assert token is not None, "only the end of the lease interrupts the wait"
            keeper.lock = (self._path, token)
            return Lock(keeper, self._name, token)
        except BaseException:
            # This also gives up a place in the queue, or a lock that was granted unnoticed.
            await keeper.revoke(quiet=True)
            raise

    async def _wait_in_queue(self, keeper: Keeper) -> int:
        while now() < self._deadline:
            keeper.check()
            is_last = now() >= self._end
            try:
                token = await (self._request(keeper) if is_last else self._request_and_poll(keeper))
                if token is not None:
                    return token
            except LeaseLostError:
                raise
            except TetrarchError as error:
                if error.code == "lock_held" and now() < self._end:
                    self._backoff = Backoff()
                elif error.code == "lock_queue_full" and now() < self._end:
                    self._log.warn(error)
                    await self._view.connection.calls.sleep(min(limits.BACKOFF_MAX, self._end - now()))
                    continue
                elif not self._may_retry(error) or is_last or now() + limits.BACKOFF_MAX >= self._deadline:
                    raise
                else:
                    await self._pause_after(error)
                    continue
            await self._view.connection.calls.sleep(self._backoff.next())
        raise LeaseLostError("lock_not_held", f"the lock {self._name!r} could not be confirmed in time")

    async def _request_and_poll(self, keeper: Keeper) -> int | None:
        """A frozen node is as silent as one that waits for the lock. Only the lock's holder tells them apart."""
        polling = Scope()
        poll = asyncio.create_task(self._poll(keeper), name="tetrarch lock poll")
        poll.add_done_callback(lambda _: polling.close())
        try:
            with polling.limit():
                return await self._request(keeper)
        except asyncio.TimeoutError:
            return poll.result()
        finally:
            poll.cancel()

    async def _poll(self, keeper: Keeper) -> int | None:
        """Returns the token once the lease holds the lock, or None once nobody does."""
        while True:
            await asyncio.sleep(limits.LOCK_CHECK_EVERY)
            with suppress(TetrarchError):
                holder = await keeper.holder(self._path)
                if holder is None:
                    self._log.warn(TetrarchError("no_response", "it is free, but the request for it has not succeeded"))
                    return None
                if holder.lease == keeper.id:
                    return holder.token

    async def _request(self, keeper: Keeper) -> int | None:
        """Returns the token, or None if a retry found that the first try's place or lock is gone."""
        wait = min(max(0, self._end - now()), limits.LOCK_WAIT_MAX)
        body = present(lease=keeper.id, owner=self._owner, wait=duration_text(wait) if wait else None)
        timeout = min(self._view.timeout, self._deadline - now())
        call = Call("POST", self._path, to_json(body), kind="write", timeout=timeout, wait=wait, queues=False)
        reply = await send_unless("lock_not_held", keeper.view, call)
        if reply is None:
            return None
        token = reply.parse(lambda held: int(held["token"]))
        return token if "KV-Replayed" not in reply.headers or await keeper.holds(self._path, token) else None

"""Elections, which campaign in the background and run the application's `lead` during each term."""

import asyncio
import math
from collections.abc import Awaitable, Callable, Iterator
from contextlib import contextmanager, suppress
from typing import NoReturn

from . import _limits as limits
from ._connection import LEADING, LOG, RetryLog, View
from ._encoding import Duration, optional_seconds, positive_seconds
from ._errors import LeaseLostError, TetrarchError
from ._lock import Acquisition, Lock, lock_path
from ._time import Backoff, Scope, Stopwatch


def _new_backoff() -> Backoff:
    return Backoff(limits.CAMPAIGN_PAUSE_FIRST, limits.CAMPAIGN_PAUSE_MAX)


def raise_as_exception(error: BaseException) -> NoReturn:
    """Raises what has ended `lead` in a form that ends only its term."""
    if isinstance(error, Exception):
        raise error
    raise RuntimeError(f"`lead` has raised {error!r}") from error


def check_lead(lead: object) -> None:
    if not callable(lead):
        raise TypeError(f"lead must be a function, not {type(lead).__name__}; to lead once, call lock(name, owner=...)")


class Campaign:
    """The terms of an election. One task or thread alternates between `next_term` and `lead`, then calls `finish`."""

    def __init__(self, view: View, name: str, owner: str | None, ttl: Duration) -> None:
        lock_path(view, name, owner)
        self.error: Exception | None = None
        self.lock: Lock | None = None
        self.stopping = Scope()
        self.ended = Scope()
        self._view = view
        self._name = name
        self._owner = owner
        self._ttl = positive_seconds(ttl)
        self._backoff = _new_backoff()
        self._log = RetryLog(view.connection, f"cannot campaign in the election {name!r}, will retry")
        self._term = Stopwatch()
        self._is_leading = False

    @property
    def is_called_by_lead(self) -> bool:
        return LEADING.get() is self.stopping

    @property
    def is_closed(self) -> bool:
        return self.ended.closed or self._view.connection.calls.closed

    async def next_term(self) -> Lock | None:
        """Releases the last term's lock, and waits for the next. Returns None when the election is over."""
        connection, pause = self._view.connection, 0.0
        connection.elections.add(self)
        if self.lock:
            if self._term.elapsed() >= limits.CAMPAIGN_PAUSE_MAX:
                self._backoff = _new_backoff()
            await self.lock._keeper.revoke(quiet=True)
            pause = self._backoff.next()
        while not (self.stopping.closed or connection.is_closing):
            try:
                with suppress(asyncio.TimeoutError), self.stopping.limit():
                    await asyncio.sleep(pause)
                    self.lock = await Acquisition(self._view, self._name, self._owner, math.inf).run(self._ttl)
                    self._term = Stopwatch()
                    return None if self.stopping.closed else self.lock
            except TetrarchError as error:
                self.error = error
                self._log.warn(error)
            pause = self._backoff.next()
        return None

    @contextmanager
    def term(self, lock: Lock) -> Iterator[None]:
        """Surrounds `lead`, and logs how it ended."""
        outside, self.error, self._is_leading = LEADING.set(self.stopping), None, True
        try:
            yield
        except Exception as error:
            if lock.held or not isinstance(error, LeaseLostError):
                self.error = error
                return LOG.exception("the leader of the election %r has failed", self._name)
        finally:
            LEADING.reset(outside)
            self._is_leading = False
        if self.stopping.closed or self._view.connection.is_closing:
            return
        if lock.held:
            LOG.info("the leader of the election %r has returned; campaigning again", self._name)
        else:
            LOG.warning("no longer leading the election %r: %s; campaigning again", self._name, lock._keeper.loss)

    async def finish(self) -> None:
        try:
            if self.lock:
                await self.lock._keeper.revoke(quiet=True)
        finally:
            self._view.connection.elections.discard(self)
            self.ended.close()

    async def wait(self, timeout: Duration | None) -> None:
        """Ends with the client too, which does not wait for a `lead` for ever."""
        limit = optional_seconds(timeout)
        with suppress(asyncio.TimeoutError), self._view.connection.calls.limit():
            await self.ended.sleep(limit)

    async def stop(self) -> None:
        self.stopping.close()
        if self.lock:
            self.lock._keeper.dismiss()

    async def close(self) -> None:
        await self.stop()
        await self.ended.sleep(limits.LEAD_STOP_MAX)
        if self._is_leading:
            message = f"closed the election {self._name!r}, but `lead` still runs; make it return once its lock is lost"
            self._view.connection.warn(message)

    def abandon(self) -> None:
        """Lets the lock of a `lead` that has not stopped expire, instead of releasing it."""
        if self.lock:
            self.lock._keeper.end("the client is closed")


class BaseElection:
    """What a blocking and an asyncio election have in common."""

    def __init__(self, campaign: Campaign) -> None:
        self._campaign = campaign

    @property
    def is_leader(self) -> bool:
        """Whether this process holds the election's lock."""
        return self._campaign.lock is not None and self._campaign.lock.held

    @property
    def error(self) -> Exception | None:
        """The last refusal, such as an AuthError, or what `lead` has raised. It is None again when `lead` starts."""
        return self._campaign.error


class Election(BaseElection):
    """Runs `lead` in a task whenever this process holds the lock, and cancels it when the lock is lost."""

    def __init__(self, campaign: Campaign, lead: Callable[[Lock], Awaitable[object]]) -> None:
        super().__init__(campaign)
        task = asyncio.create_task(_serve(campaign, lead), name="tetrarch election")
        _serving.add(task)
        task.add_done_callback(_serving.remove)

    async def wait(self, timeout: Duration | None = None) -> bool:
        """Waits until the election is closed, and returns whether it is."""
        await self._campaign.wait(timeout)
        return self._campaign.is_closed

    async def close(self) -> None:
        """Stops campaigning, cancels `lead`, and releases the lock once that has ended."""
        await (self._campaign.stop() if self._campaign.is_called_by_lead else self._campaign.close())

    async def __aenter__(self) -> "Election":
        return self

    async def __aexit__(self, *_: object) -> None:
        await self.close()


# The event loop refers to its tasks only weakly.
_serving: set[asyncio.Task[None]] = set()


async def _serve(campaign: Campaign, lead: Callable[[Lock], Awaitable[object]]) -> None:
    try:
        while lock := await campaign.next_term():
            with campaign.term(lock):
                await _lead_until_lost(lead, lock)
    finally:
        await campaign.finish()


async def _lead_until_lost(lead: Callable[[Lock], Awaitable[object]], lock: Lock) -> None:
    """Gives `lead` a task of its own, so that no cancellation inside it is taken for one of the election."""
    async def run() -> None:
        await lead(lock)

    task = asyncio.create_task(run(), name="tetrarch lead")
    try:
        with suppress(asyncio.TimeoutError), lock._keeper.lifetime.limit():
            await asyncio.wait([task])
        task.cancel()
        await asyncio.wait([task])
    except asyncio.CancelledError:
        # A loop that shuts down has cancelled `lead` too. A second cancellation would interrupt its clean-up.
        if not task.cancelling():
            task.cancel()
        await asyncio.wait([task])
        raise
    try:
        task.result()
    except asyncio.CancelledError as error:
        if lock.held:
            raise RuntimeError("`lead` was cancelled, or has awaited something that was") from error
    except BaseException as error:
        raise_as_exception(error)

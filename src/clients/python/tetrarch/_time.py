"""Clocks, pauses, and waits that another task can interrupt."""

import asyncio
import random
import sys
import time
from contextlib import suppress

from . import _limits as limits

# Independent of the application's seed, and of a parent process.
RANDOM = random.SystemRandom()


def now() -> float:
    """The running loop's time, for deadlines."""
    return asyncio.get_running_loop().time()


def read_clocks() -> tuple[float, ...]:
    """Reads clocks of which at least one runs while the machine is suspended, and one never goes back."""
    if sys.platform == "linux":
        return (time.clock_gettime(time.CLOCK_BOOTTIME),)
    return (time.monotonic(), time.time())


class Stopwatch:
    """Measures the time since its creation, including suspends. Any thread may read it."""

    def __init__(self) -> None:
        self._start = read_clocks()

    def elapsed(self) -> float:
        return max(end - start for start, end in zip(self._start, read_clocks()))

    def left(self, of: float | None) -> float | None:
        """Returns what remains of a timeout, where None means no limit."""
        return None if of is None else max(0, of - self.elapsed())

    async def sleep_until(self, elapsed: float) -> None:
        while (left := elapsed - self.elapsed()) > 0:
            await asyncio.sleep(min(left, limits.LEASE_SLEEP_MAX))


class Backoff:
    """Pauses that double, with jitter."""

    def __init__(self, first: float = limits.BACKOFF_FIRST, longest: float = limits.BACKOFF_MAX) -> None:
        self._ceiling = first
        self._longest = longest

    def next(self, *, after_refusal: bool = False) -> float:
        ceiling = min(self._ceiling, limits.REFUSAL_BACKOFF_MAX if after_refusal else self._longest)
        self._ceiling = 2 * ceiling
        return RANDOM.uniform(ceiling / 2, ceiling)


def with_jitter(pause: float) -> float:
    """Lengthens a pause by up to a half, so that calls which were refused together do not return together."""
    return pause + RANDOM.uniform(0, pause / 2)


class _Timeout:
    """Like asyncio.timeout, which before Python 3.11.3 fails in the clean-up of a cancelled task."""

    def __init__(self, running: set["_Timeout"]) -> None:
        task = asyncio.current_task()
        assert task is not None
        self._running = running
        self._task = task
        self._timers: list[asyncio.TimerHandle] = []
        self._end: float | None = None
        self._has_expired = False
        self._earlier_cancellations = task.cancelling()

    def expire_in(self, seconds: float) -> None:
        self._timers.append(self._task.get_loop().call_later(seconds, self._expire))

    def postpone(self, seconds: float) -> None:
        """Moves the end of its time. That costs a new timer only if the first runs out."""
        self._end = self._task.get_loop().time() + seconds

    def interrupt(self) -> None:
        self._end = None
        self.expire_in(0)

    def __enter__(self) -> None:
        self._running.add(self)

    def __exit__(self, raised: object, *_: object) -> None:
        self._running.remove(self)
        for timer in self._timers:
            timer.cancel()
        if not self._has_expired:
            return
        if self._task.uncancel() > self._earlier_cancellations:
            return  # The task was also cancelled from outside.
        if raised is asyncio.CancelledError:
            raise asyncio.TimeoutError

    def _expire(self) -> None:
        if self._end is not None:
            seconds, self._end = self._end - now(), None
            self.expire_in(seconds)
        elif not self._has_expired:
            self._has_expired = True
            self._task.cancel()


class Scope:
    """A set of waits that `close` ends early, as if they had timed out."""

    def __init__(self) -> None:
        self.closed = False
        self._timeouts: set[_Timeout] = set()

    def limit(self, seconds: float | None = None) -> _Timeout:
        """For `with`, which raises asyncio.TimeoutError after `seconds`, or when the scope is closed."""
        if self.closed:
            raise asyncio.TimeoutError
        timeout = _Timeout(self._timeouts)
        if seconds is not None:
            timeout.expire_in(seconds)
        return timeout

    async def sleep(self, seconds: float | None) -> None:
        """Returns after `seconds`, or when the scope is closed."""
        with suppress(asyncio.TimeoutError):
            with self.limit(seconds):
                await asyncio.Future()

    def close(self) -> None:
        self.closed = True
        for running in self._timeouts:
            running.interrupt()

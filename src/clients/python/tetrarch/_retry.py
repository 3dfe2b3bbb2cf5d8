"""Tries a call until it succeeds, is refused or runs out of time, and works out its outcome."""

import asyncio

from . import _limits as limits
from ._call import Call, Reply
from ._cluster import authorization
from ._connection import View
from ._errors import (
    CertificateRefusal, TetrarchError, closed, is_fault_of_address, is_transient, settles_earlier_tries, with_outcome,
)
from ._time import Backoff, now, with_jitter


async def send(view: View, call: Call) -> Reply:
    """Returns a successful reply, or raises an error with the outcome of all tries together."""
    return await _Tries(view, call).run()


async def send_unless(code: str, view: View, call: Call) -> Reply | None:
    """Like `send`, but returns None for a certain refusal with this code."""
    try:
        return await send(view, call)
    except TetrarchError as error:
        if error.code == code and error.outcome != "unknown":
            return None
        raise


def is_time_for_try(left: float, timeout: float) -> bool:
    """A try without time for its response would turn a certain refusal into an unknown outcome."""
    return left > _last_try_min(timeout)


def _last_try_min(timeout: float) -> float:
    return min(timeout / 10, limits.LAST_TRY_MIN)


def may_be_duplicate(view: View, reply: Reply, replayed: bool) -> bool:
    """Whether another node of an eventual namespace may have executed this write too."""
    unknown_at = reply.call.unknown_at
    if not unknown_at or (replayed and len(unknown_at) == 1):
        return False
    return set(unknown_at) != {reply.address} or not view.connection.cluster.addresses.is_one_node(reply.address)


def _is_specific(error: TetrarchError) -> bool:
    """Whether the error says more than that an address has failed."""
    return bool(error.problem) or isinstance(error, CertificateRefusal)


class _Tries:
    def __init__(self, view: View, call: Call) -> None:
        view.connection.bind()
        self._view = view
        self._call = call
        self._cluster = view.connection.cluster
        self._token = view.connection.settings.token
        self._scope = view.connection.cleanup if call.is_cleanup else view.connection.calls
        self._timeout = min(view.timeout if call.timeout is None else call.timeout, limits.CALL_MAX)
        self._deadline = now() + self._timeout + call.wait
        self._is_unknown = False
        self._is_settled = False
        self._has_new_token = False
        self._cause: TetrarchError | None = None
        # The last error which said that the write took effect. No later try can change that outcome.
        self._applied: TetrarchError | None = None
        # Where a connection setup of an earlier try may still succeed.
        self._unreached: set[str] = set()

    async def run(self) -> Reply:
        if not self._call.is_watch:
            self._cluster.prepare_routes(self._view.namespace)
        backoff = Backoff()
        # Only a batch begins with earlier tries. It alternates between their first address and others.
        earlier = self._call.unknown_at
        address = self._choose(None, go_back=bool(earlier) and earlier[-1] != earlier[0])
        while True:
            address, queue = await self._wait_for_turn(address) if self._call.queues else (address, None)
            token, is_elsewhere, is_first = self._token.text, self._is_elsewhere(address), self._cause is None
            try:
                return await self._try(address, token, is_elsewhere)
            except TetrarchError as failure:
                error = failure
            finally:
                if queue:
                    queue.release()
            if error.status == 401 and self._reload_token(token):
                continue
            is_left_to_first = is_elsewhere and error.code == "undetermined"
            self._record(address, error, is_left_to_first)
            if not self._may_repeat(error, is_left_to_first):
                raise self._final(error)
            failed, address = address, self._choose(address, go_back=is_left_to_first)
            await self._pause(address, 0 if is_first and address != failed else backoff.next())
            if not is_left_to_first:
                # A check of another member may have passed meanwhile.
                address = self._choose(failed, go_back=False)

    async def _wait_for_turn(self, address: str) -> tuple[str, asyncio.Semaphore]:
        """Returns an address and its acquired queue. The wait is no part of a try, and no failure of the node."""
        addresses = self._cluster.addresses
        while (queue := self._view.connection.http.queue(address)).locked():
            try:
                with self._scope.limit(self._deadline - now() - _last_try_min(self._timeout)):
                    await queue.acquire()
            except asyncio.TimeoutError:
                late = TetrarchError("unreachable", f"timed out behind other requests to {address}")
                raise self._final(closed() if self._scope.closed else self._cause or late) from None
            # The address may have fallen silent meanwhile.
            better = self._choose(None, go_back=False) if self._cause is None and addresses[address].wait() else None
            if better is None or addresses[better].wait():
                return address, queue
            queue.release()
            address = better
        await queue.acquire()
        return address, queue

    async def _try(self, address: str, token: str | None, is_elsewhere: bool) -> Reply:
        view, call = self._view, self._call
        session_token = view.session.token if view.session else None
        headers = authorization(token)
        if call.idempotency_key:
            headers["Idempotency-Key"] = call.idempotency_key
        if is_elsewhere:
            headers["KV-Tried-Elsewhere"] = "?1"
        if session_token:
            headers["KV-Session"] = session_token
        http = view.connection.http
        reply = await http.send(address, call, headers, self._try_timeout(), self._scope, self._deadline)
        self._cluster.note_reply(view.namespace, reply)
        if view.session:
            view.session.advance(session_token, reply.headers.get("KV-Session"))
        if not reply.ok:
            error, replayed, names_group = reply.error(), "KV-Replayed" in reply.headers, "KV-Group" in reply.headers
            self._is_settled = settles_earlier_tries(error, replayed=replayed, path=call.path, names_group=names_group)
            raise error
        view.connection.budget.deposit()
        return reply

    def _try_timeout(self) -> float:
        """A node that hangs must not use up the whole timeout, since another may answer."""
        left, wait = self._deadline - now(), self._call.wait
        share = left if self._call.has_slow_body else max((left - wait) / 3, limits.TRY_SHARE_MIN) + wait
        return min(left, share, self._call.try_max)

    def _choose(self, avoid: str | None, *, go_back: bool) -> str:
        """With `go_back`, prefers the only node that can tell what became of an eventual patch."""
        call = self._call
        if go_back and call.kind == "patch" and call.unknown_at and self._cluster.may_use(call.unknown_at[0]):
            return call.unknown_at[0]
        for address in self._unreached:
            if self._view.connection.http.has_late_connection(address):
                return address
        return self._cluster.choose(self._view.namespace, call, avoid)

    def _is_elsewhere(self, address: str) -> bool:
        """Whether an eventual namespace must refuse this try, because it might apply the write a second time."""
        call = self._call
        if not call.unknown_at:
            return False
        if call.kind == "patch":
            return address != call.unknown_at[0] or not self._cluster.addresses.is_one_node(address)
        return call.kind == "delete_prefix"

    def _reload_token(self, refused: str | None) -> bool:
        if self._has_new_token:
            return False
        self._token.reload()
        self._has_new_token = self._token.text != refused
        return self._has_new_token

    def _record(self, address: str, error: TetrarchError, is_left_to_first: bool) -> None:
        responded = error.status is not None
        self._unreached.discard(address)
        if error.code == "unreachable" and address in self._view.connection.settings.endpoints:
            self._unreached.add(address)
        if is_fault_of_address(error) and not is_left_to_first:
            self._cluster.note_failure(address, responded=responded)
            self._cluster.skip_voter(self._view.namespace, address)
        if error.outcome == "unknown" and self._call.kind != "read":
            self._is_unknown = True
            if not is_left_to_first:
                self._call.unknown_at.append(address)
        if error.outcome == "applied":
            self._applied = error
        if self._call.unknown_at:
            self._cluster.need_members()
        self._call.has_slow_body |= error.status == 408
        if self._cause is None or _is_specific(error) or not _is_specific(self._cause):
            self._cause = error

    def _may_repeat(self, error: TetrarchError, is_left_to_first: bool) -> bool:
        if error.code == "unacknowledged":
            # A retry gets the result of a transaction. An eventual write has no result to wait for.
            return self._call.is_transaction
        if not is_transient(error):
            return False
        if error.code == "overloaded" and self._call.is_budgeted and not (self._is_unknown or self._applied):
            return self._view.connection.budget.withdraw()
        # An eventual namespace cannot take back a second deletion of a prefix.
        return not (self._call.kind == "delete_prefix" and is_left_to_first)

    async def _pause(self, address: str, pause: float) -> None:
        """Waits until `address` may be tried again, or gives up."""
        assert self._cause is not None, "only a failed try is followed by a pause"
        if not self._call.is_urgent and (wait := self._cluster.addresses[address].retry_after - now()) > 0:
            pause = max(pause, with_jitter(wait) if self._cause.code == "overloaded" else wait)
        if not is_time_for_try(self._deadline - now() - pause - self._call.wait, self._timeout):
            raise self._final(self._cause)
        if pause > 0:
            await self._scope.sleep(pause)

    def _final(self, error: TetrarchError) -> TetrarchError:
        call = self._call
        error = self._applied or error
        outcome = error.outcome
        # The other kinds write in steps, so a refusal says nothing about earlier tries.
        is_settled = outcome == "applied" or (call.kind in ("write", "patch") and self._is_settled)
        if call.kind == "read":
            outcome = "not_applied"
        elif self._is_unknown and not is_settled:
            outcome = "unknown"
        return with_outcome(error, outcome, call.idempotency_key)

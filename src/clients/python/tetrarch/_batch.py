"""Batches: divides operations into requests, and retries the lines that have no final result."""

import json
from collections.abc import Iterable, Iterator
from dataclasses import dataclass

from . import _limits as limits
from ._call import MALFORMED, Call, Reply, new_idempotency_key
from ._connection import View
from ._encoding import NDJSON, Document, key_text, read_bytes
from ._errors import TetrarchError, from_problem, is_transient, settles_earlier_tries, with_outcome
from ._results import BatchResult
from ._retry import is_time_for_try, may_be_duplicate, send
from ._time import Backoff, now, with_jitter
from .op import Op

_TRANSIENT_SUMMARIES = ("unavailable", "overloaded", "undetermined", "internal")


def chunks(ops: Iterable[Op]) -> Iterator[list[Op]]:
    """No chunk has a key twice, because a retry could reorder its operations."""
    chunk: dict[bytes, Op] = {}
    size = 0
    for op in ops:
        if not isinstance(op, Op):
            raise TypeError("make operations with tetrarch.op")
        is_full = len(chunk) >= limits.BATCH_OPS_MAX or size + len(op.encoded) >= limits.BATCH_BYTES_MAX
        if chunk and (is_full or op.key in chunk):
            yield list(chunk.values())
            chunk, size = {}, 0
        chunk[op.key] = op
        size += len(op.encoded) + 1
    if chunk:
        yield list(chunk.values())


def _aborted() -> TetrarchError:
    return TetrarchError("aborted", "not sent, because an earlier part of the batch failed")


class Batch:
    """Collects the results of consecutive chunks."""

    def __init__(self, view: View) -> None:
        self.results: list[BatchResult] = []
        self._view = view
        self._bytes_max = limits.BATCH_BYTES_MAX
        self._is_aborted = False

    async def send(self, chunk: list[Op]) -> None:
        if self._is_aborted:
            return self.refuse(chunk, _aborted())
        request = _Request(self._view, chunk)
        rest = request.lines
        while rest and not self._is_aborted:
            part = self._fitting(rest)
            try:
                await request.settle(part)
            except TetrarchError as error:
                is_over_proxy_limit = error.status == 413 and not error.problem
                if is_over_proxy_limit and len(part) > 1:
                    self._bytes_max = sum(len(line.op.encoded) for line in part) // 2
                    continue
                if is_over_proxy_limit:
                    part[0].fail(TetrarchError("too_large", "a proxy refuses the operation as too large", status=413))
                elif not any(line.may_be_applied for line in request.lines):
                    return self.refuse(chunk, error)
                else:
                    self._is_aborted = True
            self._is_aborted |= any(line.is_unknown for line in part)
            rest = rest[len(part):]
        for line in rest:
            line.fail(_aborted())
        self.results += [line.result for line in request.lines]

    def refuse(self, chunk: list[Op], error: TetrarchError) -> None:
        """Fails a chunk that had no effect. If it is the first, the whole batch had none, and the error is raised."""
        if not self.results:
            raise error
        self._is_aborted = True
        self.results += [BatchResult(key_text(op.key), error) for op in chunk]

    def _fitting(self, lines: list["_Line"]) -> list["_Line"]:
        size = 0
        for count, line in enumerate(lines):
            size += len(line.op.encoded)
            if count and size > self._bytes_max:
                return lines[:count]
        return lines


@dataclass
class _Line:
    """An operation with its latest result."""

    number: int
    op: Op
    result: BatchResult
    is_open: bool = True

    @property
    def is_unknown(self) -> bool:
        return self.result.error is not None and self.result.error.outcome == "unknown"

    @property
    def may_be_applied(self) -> bool:
        return self.result.error is None or self.result.error.outcome != "not_applied"

    def fail(self, error: TetrarchError, *, settles: bool = False) -> None:
        if self.is_open:
            outcome = "unknown" if self.is_unknown and not settles else error.outcome
            error = with_outcome(error, "not_applied" if self.op.kind == "get" else outcome)
            self.result = BatchResult(self.result.key, error)

    def take(self, answer: Document, may_be_duplicate: bool) -> None:
        if answer["status"] >= 400 and answer["code"] != "key_not_found":
            error = from_problem(answer, answer["status"])
            self.fail(error, settles=settles_earlier_tries(error, replayed=bool(answer.get("replayed"))))
            self.is_open = is_transient(error)
            return
        if answer.get("siblings"):
            self.fail(TetrarchError("siblings", "the key has several values; read it with `get`", problem=answer))
        else:
            twice = may_be_duplicate and self.is_unknown and bool(answer.get("receipt"))
            self.result = BatchResult(self.result.key, None, answer.get("etag"), read_bytes(answer, "value"), twice)
        self.is_open = False


class _Request:
    """Lines under one idempotency key. Nodes recognize a retried operation by its line number."""

    def __init__(self, view: View, chunk: list[Op]) -> None:
        unsent = _aborted()
        self.lines = [_Line(number, op, BatchResult(key_text(op.key), unsent)) for number, op in enumerate(chunk, 1)]
        self._view = view
        self._idempotency_key = new_idempotency_key()
        self._unknown_at: list[str] = []

    async def settle(self, part: list[_Line]) -> None:
        """Sends the open lines until all are final or the time is up. Raises if a request fails as a whole."""
        timeout = min(self._view.timeout, limits.CALL_MAX)
        deadline, backoff = now() + timeout, Backoff()
        while lines := [line for line in part if line.is_open]:
            await self._send(lines, deadline - now())
            if codes := {line.result.error.code for line in lines if line.is_open and line.result.error}:
                pause = with_jitter(limits.OVERLOAD_PAUSE) if codes == {"overloaded"} else backoff.next()
                if not is_time_for_try(deadline - now() - pause, timeout):
                    return
                await self._view.connection.calls.sleep(pause)

    async def _send(self, lines: list[_Line], timeout: float) -> None:
        encoded = {line.number: line.op.encoded for line in lines}
        kinds = {line.op.kind for line in lines}
        call = Call(
            "POST", self._view.path("batch"), b"".join(encoded.get(line.number, b"") + b"\n" for line in self.lines),
            {"Content-Type": NDJSON}, kind="patch" if "patch" in kinds else "read" if kinds == {"get"} else "write",
            idempotency_key=self._idempotency_key, response="lines", timeout=timeout, unknown_at=self._unknown_at,
        )
        unknown_tries = len(self._unknown_at)
        try:
            try:
                reply = await send(self._view, call)
            finally:
                if len(self._unknown_at) > unknown_tries:
                    _lose(lines)
            self._take(reply, lines)
        except TetrarchError as error:
            for line in lines:
                line.fail(error)
            raise

    def _take(self, reply: Reply, lines: list[_Line]) -> None:
        unanswered = {line.number: line for line in lines}
        summary = None
        is_garbled = False
        for text in reply.lines:
            try:
                answer = json.loads(text)
                if answer.get("end"):
                    summary = answer
                elif line := unanswered.get(answer.get("n")):
                    line.take(answer, may_be_duplicate(self._view, reply, bool(answer.get("replayed"))))
                    del unanswered[line.number]
            except MALFORMED:
                is_garbled = True
        # Only a summary with a code promises that the operations without a result were not executed.
        if summary is None or is_garbled or not summary.get("code"):
            _lose(unanswered.values())
        cluster = self._view.connection.cluster
        if any(line.is_open and line.is_unknown for line in lines):
            self._unknown_at.append(reply.address)
            cluster.need_members()
        if any(line.is_open for line in lines):
            cluster.note_failure(reply.address, responded=summary is not None)
        if summary:
            self._take_summary(summary, unanswered.values())

    def _take_summary(self, summary: Document, unanswered: Iterable[_Line]) -> None:
        if self._view.session:
            self._view.session.advance(None, summary.get("session"))
        if code := summary.get("code"):
            detail = summary.get("detail") or "the node ended the batch early"
            if code not in _TRANSIENT_SUMMARIES:
                raise with_outcome(TetrarchError(code, detail, problem=summary), "not_applied")
            for line in unanswered:
                line.fail(TetrarchError(code, detail, status=503, problem=summary))


def _lose(lines: Iterable[_Line]) -> None:
    for line in lines:
        line.fail(TetrarchError("no_response", "the operation's result did not arrive", "unknown"))

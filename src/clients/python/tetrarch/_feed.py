"""The stream behind watches and mirrors, which resumes at another address when it breaks or falls silent."""

import asyncio
import json
import math
from dataclasses import dataclass, field

from . import _limits as limits
from ._call import MALFORMED, Call, Reply
from ._connection import RetryLog, View
from ._encoding import NDJSON, Document, Duration, duration_text, with_query
from ._errors import TetrarchError, UnavailableError, closed, is_transient
from ._results import Event, read_entry, read_key, read_optional_entry
from ._retry import send
from ._time import Backoff, Stopwatch


def staleness_query(read: str | None, max_staleness: Duration | None) -> dict[str, str]:
    """Returns the parameters with which a watch accepts a stale view."""
    if read not in (None, "stale") or (read and max_staleness is not None):
        raise ValueError('give read="stale" or max_staleness, or neither')
    if max_staleness is not None:
        return {"read": "bounded", "max_staleness": duration_text(max_staleness)}
    return {"read": read} if read else {}


@dataclass(frozen=True)
class Report:
    """What `synced` or a bookmark says about the events before it. An unknown age is infinite."""

    is_stale: bool
    # None if the node reports no ages for this watch.
    age: float | None
    since: Stopwatch = field(default_factory=Stopwatch)


def _report(line: Document) -> Report:
    return Report(bool(line.get("stale")), line.get("age_ms", math.inf) / 1000 if "stale" in line else None)


@dataclass(frozen=True)
class Item:
    """A line of the stream, a `reset` or a `break`, with the cursor from which to resume after it."""

    type: str
    cursor: str | None
    event: Event | None = None
    report: Report | None = None


@dataclass
class Position:
    """Where to resume. There is no cursor until the initial state is complete."""

    cursor: str | None = None
    has_units: bool = False
    is_inside_unit: bool = False
    newest: dict[int, tuple[int, int]] = field(default_factory=dict)

    def take(self, line: Document) -> Item:
        kind, event = line["type"], None
        if kind in ("put", "delete", "expire"):
            event = self._change(line)
            self.is_inside_unit = self.has_units
        elif kind == "synced":
            self.cursor = line["cursor"]
            event = Event("synced", cursor=self.cursor)
        elif kind == "commit":
            self.is_inside_unit = False
        elif kind != "bookmark":
            return Item("other", self.cursor)
        if self.cursor is None:
            self.is_inside_unit = False
        elif not self.is_inside_unit:
            self.cursor = line.get("cursor") or self.cursor
        has_report = kind in ("synced", "bookmark") and self.cursor is not None
        return Item(kind, self.cursor, event, _report(line) if has_report else None)

    def _change(self, line: Document) -> Event | None:
        """Returns None for a repeat."""
        event = Event(
            line["type"], read_key(line), read_entry(line) if line["type"] == "put" else None,
            read_optional_entry(line.get("previous")), bool(line.get("initial")), line.get("cursor"),
        )
        if not event.initial and not self.has_units:
            group, place = line["group"], (line["index"], line.get("seq", 0))
            if group in self.newest and place <= self.newest[group]:
                return None
            self.newest[group] = place
        return event


def _interrupted(reply: Reply, how: str) -> TetrarchError:
    return UnavailableError("no_response", f"the stream from {reply.address} {how}")


class Feed:
    """Reads only when asked to, so a slow consumer needs no queue and is not taken for silence."""

    def __init__(
        self, view: View, path: str, subject: str, *, since: str | None = None, initial: bool, units: bool = False,
        accepts_stale: bool = False,
    ) -> None:
        self.view = view
        self.position = Position(since)
        self.last_line = Stopwatch()
        # Why the stream is interrupted, until a new one has delivered a line.
        self.error: TetrarchError | None = None
        # Whether the namespace may still have to be created.
        self.awaits_namespace = False
        # Whether the events that the consumer has taken may be behind, although the stream is connected.
        self.is_behind = accepts_stale
        self._accepts_stale = accepts_stale
        self._report: Report | None = None
        self._subject = f"{subject} in the namespace {view.namespace!r}"
        self._log = RetryLog(view.connection, f"{self._subject} is stale, will retry")
        self._path = path
        self._wants_initial = initial
        self._wants_units = units
        self._reply: Reply | None = None
        self._backoff = Backoff()

    @property
    def is_connected(self) -> bool:
        """Any thread may ask."""
        return self._reply is not None and self.error is None and not self.view.connection.is_inherited

    @property
    def age(self) -> float:
        """Any thread may ask."""
        report = self._report
        if report is None and self._accepts_stale:
            return math.inf
        return report.age + report.since.elapsed() if report and report.age is not None else self.last_line.elapsed()

    def note_taken(self, item: Item) -> None:
        """Records that the consumer has all events up to this item."""
        if item.report:
            self._report, self.is_behind = item.report, item.report.is_stale
        elif item.type in ("break", "reset"):
            self.is_behind = self._accepts_stale

    async def open(self) -> list[Item]:
        """Fixes the start and connects, within the timeout."""
        started, items = Stopwatch(), []
        if self.position.cursor is None and not self._wants_initial:
            items = await self._poll()
        items += await self._connect(self.view.timeout - started.elapsed())
        self.last_line = Stopwatch()
        return items

    async def read(self) -> list[Item]:
        """Returns what comes next, which may be nothing. Raises only errors that a retry would not fix."""
        if self._reply is None:
            return await self._reconnect()
        items: list[Item] = []
        reply = self._reply
        failure = None
        try:
            self._parse(await self._read_lines(reply), reply, items)
        except TetrarchError as error:
            failure = error
        # Until a new copy is complete, a mirror serves its old one, which keeps ageing.
        if items and self.position.cursor:
            self.last_line = Stopwatch()
        # Without a reply, the watch was closed meanwhile, which is no failure of the node.
        if self._reply and failure:
            self.disconnect()
            if self.error is None and self.position.cursor and is_transient(failure):
                self.error = failure  # Each restart of a node ends its streams. Only a second failure is logged.
            else:
                self._note_failure(failure)
            self.view.connection.cluster.note_failure(reply.address, responded=False)
            items.append(Item("break", self.position.cursor))
        elif items:
            self.error = None
            if self.position.cursor:
                self._backoff = Backoff()
        return items

    def disconnect(self) -> None:
        if self._reply and self._reply.stream:
            self._reply.stream.close()
        self._reply = None
        self.position.is_inside_unit = False

    def note_end(self, error: TetrarchError) -> None:
        if error.code != "closed":
            self.error = error
            self.view.connection.warn(f"{self._subject} has ended; correct the cause, and open a new one: {error}")

    def _note_failure(self, error: TetrarchError) -> None:
        self.error = error
        self._log.warn(error)

    async def _read_lines(self, reply: Reply) -> list[bytes]:
        assert reply.stream is not None
        try:
            with self.view.connection.calls.limit(limits.WATCH_SILENCE_MAX):
                lines = await reply.stream.read()
        except asyncio.TimeoutError:
            raise _interrupted(reply, "has fallen silent") from None
        if lines is None:
            raise _interrupted(reply, "has broken")
        return lines

    def _parse(self, lines: list[bytes], reply: Reply, items: list[Item]) -> None:
        """Adds to `items`, and raises at an `end` or a broken line."""
        try:
            for line in map(json.loads, lines):
                if line["type"] == "end":
                    raise _interrupted(reply, f"was ended by the node: {line.get('reason')}")
                if self._wants_units and not self.position.has_units and "revision" in line:
                    # Only linearizable keys have revisions: the mode was switched, and there can be transactions.
                    self.position = Position()
                    raise _interrupted(reply, "must start over after a mode switch")
                items.append(self.position.take(line))
        except MALFORMED:
            raise reply.unexpected(what="a line that is not a node's") from None

    async def _poll(self) -> list[Item]:
        """Gets a cursor for the present, which a stream would name only in its first line."""
        reply = await send(self.view, Call("GET", self._path, headers={"Prefer": "wait=0"}))
        if reply.status != 204:
            return reply.parse(self._take_poll)
        self.position.cursor = reply.headers.get("KV-Cursor")
        if not self.position.cursor:
            raise reply.unexpected(what="no cursor")
        return []

    def _take_poll(self, poll: Document) -> list[Item]:
        items = [self.position.take(line) for line in poll["events"]]
        self.position.cursor = poll["cursor"]
        events = [Item(item.type, item.event.cursor, item.event) for item in items if item.event]
        return [*events, Item("bookmark", self.position.cursor)] if events else []

    async def _reconnect(self) -> list[Item]:
        is_refused = self.error is not None and not is_transient(self.error)
        await self.view.connection.calls.sleep(self._backoff.next(after_refusal=is_refused))
        try:
            items = await self._connect(self.view.timeout)
        except TetrarchError as error:
            is_early = self.awaits_namespace and error.code == "namespace_not_found"
            if not (is_early or self.view.connection.may_recover(error)):
                raise
            self._note_failure(error)
            return []
        return [self._reset()] if self._reply and self.position.cursor is None else items

    async def _connect(self, timeout: float) -> list[Item]:
        try:
            await self._request(timeout)
        except TetrarchError as error:
            restart = error.problem.get("restart")
            if error.code != "session_behind" or not restart:
                raise
            # Only a node that is away has everything that this watch has shown.
            self.position = Position(None if self._wants_initial else restart)
            return [self._reset()] if self.position.cursor else []
        return []

    async def _request(self, timeout: float) -> None:
        if self.position.cursor is not None:
            return await self._request_stream(timeout)
        # Every load asks for units anew, since the namespace's mode may have been switched.
        self.position = Position(has_units=self._wants_units)
        try:
            await self._request_stream(timeout)
        except TetrarchError as error:
            if error.code != "mode_unsupported" or not self._wants_units:
                raise
            self.position.has_units = False
            await self._request_stream(timeout)

    async def _request_stream(self, timeout: float) -> None:
        cursor = self.position.cursor
        path = with_query(self._path, since=cursor, initial=cursor is None, units=self.position.has_units)
        call = Call("GET", path, headers={"Accept": NDJSON}, response="stream", timeout=timeout, queues=False)
        self._reply = reply = await send(self.view, call)
        if self.view.connection.calls.closed:
            self.disconnect()
            raise closed()
        if not reply.has_type(NDJSON):
            self.disconnect()
            self.view.connection.cluster.note_failure(reply.address, responded=True)
            raise reply.unexpected()

    def _reset(self) -> Item:
        return Item("reset", self.position.cursor, Event("reset", cursor=self.position.cursor))

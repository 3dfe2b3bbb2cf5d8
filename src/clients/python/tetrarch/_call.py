"""A request with the rules for retrying it, and the reply to it."""

import json
import os
import re
from collections.abc import Callable, Mapping, Sequence
from dataclasses import dataclass, field
from typing import Literal, Protocol, TypeVar

from . import _limits as limits
from ._encoding import Document, header_text
from ._errors import AppliedError, Outcome, TetrarchError, from_problem, with_outcome

T = TypeVar("T")

# What reading a document of the wrong shape raises.
MALFORMED = (ValueError, LookupError, TypeError, AttributeError, RecursionError)

# The ETag of a web server's file can have the same form. It then begins with a time of eight digits.
_NODE_ETAG = re.compile(r'"(?!\d{8}-)[1-9]\d*-\d+(-entry)?"')


@dataclass
class Call:
    """One request, which has the same bytes in every try."""

    method: str
    path: str
    body: bytes | None = None
    headers: Mapping[str, str | None] = field(default_factory=dict)
    # Decides what may follow a try with an unknown outcome.
    kind: Literal["read", "write", "patch", "delete_prefix", "rollback"] = "read"
    idempotency_key: str | None = None
    # The call goes to the leader of these keys.
    keys: Sequence[bytes] = ()
    # Whether it is a read that any replica may answer.
    is_weak_read: bool = False
    response: Literal["body", "lines", "stream"] = "body"
    # Replaces the view's timeout.
    timeout: float | None = None
    try_max: float = limits.CALL_MAX
    # How long the node may hold the request, on top of the timeout.
    wait: float = 0
    # Whether it counts towards the limit on requests per address.
    queues: bool = True
    # Whether it may run while the client is being closed.
    is_cleanup: bool = False
    # Whether a try ran out of time within the body of the request or the response.
    has_slow_body: bool = False
    # The address of each try with an unknown outcome, in order.
    unknown_at: list[str] = field(default_factory=list)

    def __post_init__(self) -> None:
        for name, value in self.headers.items():
            if value is not None:
                header_text(name, value)
        if (key := self.idempotency_key) is not None:
            if " " in header_text("idempotency_key", key) or len(key) > limits.IDEMPOTENCY_KEY_CHARS_MAX:
                raise ValueError(f"idempotency_key has up to {limits.IDEMPOTENCY_KEY_CHARS_MAX} characters, no spaces")
        if self.kind in ("read", "rollback"):
            self.idempotency_key = None
        elif key is None:
            self.idempotency_key = new_idempotency_key()

    @property
    def _route(self) -> str | None:
        """The part of the path that follows the namespace, such as `keys`."""
        return self.path.partition("?")[0].split("/")[4] if self.path.startswith("/v1/ns/") else None

    @property
    def is_budgeted(self) -> bool:
        """Whether a retry after `overloaded` needs a token of the retry budget."""
        return self._route not in (None, "lock", "locks", "watch", "batch")

    @property
    def is_of_one_key(self) -> bool:
        """Whether the call reads or writes a single key, so that no body shows who has answered."""
        return bool(self.keys) and self._route in ("keys", "key")

    @property
    def is_watch(self) -> bool:
        return self._route == "watch"

    @property
    def is_transaction(self) -> bool:
        return self._route == "txn"

    @property
    def is_urgent(self) -> bool:
        """Whether the call renews, checks or ends a lease or a lock, and so waits for no Retry-After."""
        return self.path.startswith("/v1/leases/") or (self.method != "POST" and self._route in ("lock", "locks"))


def new_idempotency_key() -> str:
    return os.urandom(16).hex()


class Stream(Protocol):
    """A body that arrives line by line."""

    async def read(self) -> list[bytes] | None:
        """Waits for bytes and returns the lines that they complete; None once the body has ended or broken."""

    def close(self) -> None:
        """Closes the connection."""


@dataclass
class Reply:
    """A response. `call.response` says which of `body`, `lines` and `stream` a success has."""

    call: Call
    address: str
    status: int
    headers: Mapping[str, str]
    body: bytes = b""
    lines: list[bytes] = field(default_factory=list)
    stream: Stream | None = None

    @property
    def ok(self) -> bool:
        """Whether this can be a node's success. A proxy may answer with such a status and forward nothing."""
        if not self._has_success_status:
            return False
        if self._has_node_header:
            return True
        if self.call.is_of_one_key:
            return _NODE_ETAG.fullmatch(self.etag or "") is not None
        # Reading the body shows the rest.
        return not self.has_type("text/html")

    @property
    def _has_success_status(self) -> bool:
        return 200 <= self.status < 300 or (self.status == 300 and self.call.method == "GET")

    @property
    def _has_node_header(self) -> bool:
        return "Request-Id" in self.headers or any(name.lower().startswith("kv-") for name in self.headers)

    @property
    def _is_proxy_success(self) -> bool:
        """Whether a success that cannot be used may be a proxy's own."""
        return self._has_success_status and not self._has_node_header

    @property
    def etag(self) -> str | None:
        return self.headers.get("ETag", "").removeprefix("W/") or None

    def has_type(self, content_type: str) -> bool:
        return self.headers.get("Content-Type", "").startswith(content_type)

    def number(self, header: str) -> int | None:
        try:
            return int(self.headers.get(header, ""))
        except ValueError:
            return None

    def parse(self, read: Callable[[Document], T]) -> T:
        """Applies `read` to the JSON body."""
        try:
            return read(json.loads(self.body))
        except MALFORMED as cause:
            raise self.unexpected() from cause

    def check_origin(self, member: str) -> None:
        """For a call that would accept any JSON: without a node's headers, the body must have this member."""
        if not self._has_node_header:
            self.parse(lambda document: document[member])

    def error(self) -> TetrarchError:
        if self._is_proxy_success:
            return self.unexpected()
        try:
            return from_problem(json.loads(self.body), self.status)
        except MALFORMED:
            return self.unexpected()

    def unexpected(self, code: str = "bad_response", what: str = "a body that is not a node's") -> TetrarchError:
        """The error for a response of which only the status can be used."""
        is_of_proxy = self._is_proxy_success and code == "bad_response"
        outcome: Outcome = "applied" if self.ok and not self._is_proxy_success else "unknown"
        if self.call.kind == "read" or 400 <= self.status < 500:
            outcome = "not_applied"
        if is_of_proxy:
            what = (
                "none of a node's headers, so a proxy may have sent it; check the endpoint: "
                "a proxy must pass on Request-Id and KV-*, and a mock must send a Request-Id"
            )
        detail = f"{self.address} answered HTTP {self.status} with {what}"
        kind = AppliedError if outcome == "applied" else TetrarchError
        error = kind(code, detail, outcome, self.status, idempotency_key=self.call.idempotency_key)
        error._is_proxy_success = is_of_proxy
        return with_outcome(error, outcome, error.idempotency_key) if self._is_proxy_success else error

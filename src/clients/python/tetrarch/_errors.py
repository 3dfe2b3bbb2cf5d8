"""The errors, and the rules that choose among them."""

import re
from collections.abc import Mapping
from typing import Any, Literal

Outcome = Literal["not_applied", "unknown", "applied"]

# The refusals that a group stores with the idempotency key. After any other, an earlier try may have got further.
_STORED_REFUSALS = frozenset({
    "key_not_found", "lease_exists", "lease_keys_exceeded", "lease_not_found", "leases_exceeded", "lock_held",
    "lock_not_held", "lock_queue_full", "namespace_exists", "patch_conflict", "patch_invalid",
    "precondition_failed", "refused", "result_not_kept", "result_too_large",
})


class TetrarchError(Exception):
    """A failed call. `outcome` says whether it took effect; `problem` is the node's error document, or empty."""

    # Whether the response had the status of a success, but none of a node's headers.
    _is_proxy_success = False

    def __init__(
        self, code: str, detail: str, outcome: Outcome = "not_applied", status: int | None = None,
        problem: Mapping[str, Any] | None = None, idempotency_key: str | None = None,
    ) -> None:
        super().__init__(code, detail, outcome)
        self.code = code
        self.detail = detail
        self.outcome: Outcome = outcome
        self.status = status
        self.problem: Mapping[str, Any] = problem or {}
        self.request_id: str | None = self.problem.get("request_id")
        self.idempotency_key = idempotency_key

    def __str__(self) -> str:
        return f"{self.detail} ({self.code}, outcome: {self.outcome})"


class UnknownOutcomeError(TetrarchError):
    """The write may have taken effect, or may still do so. `code` is that of the cause."""


class AppliedError(TetrarchError):
    """The write took effect, but its result or its confirmation is missing. Do not send it as a new write."""


class AuthError(TetrarchError):
    """The token is missing or invalid, or lacks a permission."""


class ConflictError(TetrarchError):
    """A condition did not hold, or `transact` met conflicts until its timeout."""


class LockHeldError(TetrarchError):
    """Another client held the lock until the wait ended."""


class LeaseLostError(TetrarchError):
    """The lease or lock has ended, or could not be renewed in time."""


class HistoryGoneError(TetrarchError):
    """The namespace no longer keeps the changes that the call needs."""


class SiblingsError(TetrarchError):
    """The key has several values. Read `siblings`, or call `resolve`."""


class UnavailableError(TetrarchError):
    """No node could serve the call in time, and it had no effect."""


class InvalidRequestError(TetrarchError):
    """The request is the caller's mistake, such as a key that is too long. No retry can succeed."""


class CertificateRefusal(TetrarchError):
    """One try whose TLS connection the server has ended because of the client's certificate."""


_CLASS_OF_STATUS: dict[int | None, type[TetrarchError]] = {401: AuthError, 403: AuthError, 410: HistoryGoneError}
_CLASS_OF_CODE: dict[str, type[TetrarchError]] = {
    "precondition_failed": ConflictError,
    "patch_conflict": ConflictError,
    "lock_held": LockHeldError,
    "lease_not_found": LeaseLostError,
    "lock_not_held": LeaseLostError,
    "lease_lost": LeaseLostError,
    "siblings": SiblingsError,
}


def with_outcome(error: TetrarchError, outcome: Outcome, idempotency_key: str | None = None) -> TetrarchError:
    """Returns a copy with this outcome, of the class that fits it."""
    kind = _CLASS_OF_STATUS.get(error.status) or _CLASS_OF_CODE.get(error.code)
    if outcome == "unknown":
        kind = UnknownOutcomeError
    elif outcome == "applied":
        kind = AppliedError
    elif kind is None:
        kind = UnavailableError if is_transient(error) else InvalidRequestError if _is_invalid(error) else TetrarchError
    result = kind(error.code, error.detail, outcome, error.status, error.problem, idempotency_key)
    result._is_proxy_success = error._is_proxy_success
    return result


def _is_invalid(error: TetrarchError) -> bool:
    # These codes depend on the state or the setup of the cluster, and not on the arguments of a call.
    if error.outcome != "not_applied" or error.code in ("invalid_cursor", "refused", "tls_required"):
        return False
    if error.problem.get("end"):  # The summary of a batch has no status of its own.
        return error.code in ("invalid", "too_large")
    # Unless it is about a size, a proxy's refusal means that the endpoint is wrong.
    return error.status in ((400, 405, 406, 413, 414, 415, 422, 428, 431) if error.problem else (413, 414, 431))


def from_problem(problem: Mapping[str, Any], status: int) -> TetrarchError:
    """Reads a node's error document, or a failed line of a batch. Only `code` and `outcome` show that it is one."""
    if not all(isinstance(problem[name], str) for name in ("code", "outcome")):
        raise TypeError("the code and the outcome of a node's error are strings")
    outcome: Outcome = problem["outcome"] if problem["outcome"] in ("applied", "not_applied") else "unknown"
    return TetrarchError(problem["code"], str(problem.get("detail", "")), outcome, status, problem)


def closed(outcome: Outcome = "not_applied") -> TetrarchError:
    kind = AppliedError if outcome == "applied" else TetrarchError
    return kind("closed", "the client is closed", outcome)


def is_transient(error: TetrarchError) -> bool:
    """Whether another try may succeed."""
    if error.outcome == "applied":
        return False
    if error._is_proxy_success:
        return True
    if error.status is None:
        return error.code in ("unreachable", "no_response")
    return error.status in (408, 429) or (error.status >= 500 and error.status not in (501, 507))


def is_fault_of_address(error: TetrarchError) -> bool:
    """Whether later tries should prefer another address."""
    return is_transient(error) or (error.code == "bad_response" and not _is_invalid(error))


def settles_earlier_tries(error: TetrarchError, *, replayed: bool, path: str = "", names_group: bool = False) -> bool:
    """Whether the error's outcome is also that of all earlier tries with the same idempotency key."""
    if error.outcome == "applied":
        return True
    if error.code == "lease_not_found":
        # The lease of a write is checked first, if it belongs to another group.
        return replayed or re.match(r"/v1/(leases|ns/[^/]+/lock)", path) is not None
    if error.code in ("patch_conflict", "patch_invalid", "refused"):
        # Eventual namespaces and the checks before the log name no group.
        return replayed or names_group
    return bool(error.problem) and error.code in _STORED_REFUSALS

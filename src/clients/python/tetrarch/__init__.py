"""A client for the Tetrarch key-value store: `Client` blocks, and `tetrarch.asyncio.Client` is its asyncio twin."""

from . import asyncio as asyncio  # noqa: F401 (not in __all__, where it would hide the standard module)
from . import check, op
from ._blocking import Client
from ._encoding import Duration, Key, Number, Value
from ._errors import (
    AppliedError, AuthError, ConflictError, HistoryGoneError, InvalidRequestError, LeaseLostError, LockHeldError,
    Outcome, SiblingsError, TetrarchError, UnavailableError, UnknownOutcomeError,
)
from ._handles import Election, Lease, Lock, Mirror, Watch
from ._results import (
    BatchResult, Entry, Event, Holder, OpResult, Patched, Rollback, RollbackChange, Sibling, TxnResult, Version,
    Written,
)
from ._transaction import Transaction
from .check import Condition
from .op import Op

__all__ = [
    "AppliedError", "AuthError", "BatchResult", "Client", "Condition", "ConflictError", "Duration", "Election", "Entry",
    "Event", "HistoryGoneError", "Holder", "InvalidRequestError", "Key", "Lease", "LeaseLostError", "Lock",
    "LockHeldError", "Mirror", "Number", "Op", "OpResult", "Outcome", "Patched", "Rollback", "RollbackChange",
    "Sibling", "SiblingsError", "TetrarchError", "Transaction", "TxnResult", "UnavailableError", "UnknownOutcomeError",
    "Value", "Version", "Watch", "Written", "check", "op",
]

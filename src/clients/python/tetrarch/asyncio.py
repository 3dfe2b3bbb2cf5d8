"""The asyncio client. Results, errors, `op` and `check` are those of `tetrarch`."""

from ._client import Client
from ._election import Election
from ._lease import Lease
from ._lock import Lock
from ._mirror import Mirror
from ._watch import Watch

__all__ = ["Client", "Election", "Lease", "Lock", "Mirror", "Watch"]

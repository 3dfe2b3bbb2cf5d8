"""A rate limiter with a fixed window: `rate_limiter.py USER` allows two runs a minute."""

import sys

from tetrarch import Client


def allow(kv: Client, user: str, limit: int, window: float) -> bool:
    """Counts a request. The first one starts a window of so many seconds."""
    return kv.add(f"rate/{user}", ttl=window, keep_ttl=True).number <= limit


if __name__ == "__main__":
    match sys.argv[1:]:
        case [user]:
            print("allowed" if allow(Client(), user, limit=2, window=60) else "rejected")
        case _:
            sys.exit(__doc__)

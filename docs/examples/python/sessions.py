"""Login sessions with a sliding expiry. `sessions.py` logs a user in and out."""

import secrets
from datetime import timedelta

from tetrarch import Client, ConflictError

IDLE = timedelta(minutes=30)


def log_in(kv: Client, user: str) -> str:
    session = secrets.token_urlsafe()
    kv.put(f"sessions/{session}", {"user": user}, ttl=IDLE)
    return session


def user_of(kv: Client, session: str) -> str | None:
    """Returns the user and restarts the TTL, or returns None if the session has ended."""
    try:
        return str(kv.patch(f"sessions/{session}", merge={}, if_match="*", ttl=IDLE).json()["user"])
    except ConflictError:
        return None


def log_out(kv: Client, session: str) -> None:
    kv.delete(f"sessions/{session}")


if __name__ == "__main__":
    with Client() as kv:
        session = log_in(kv, "ada")
        print(user_of(kv, session))
        log_out(kv, session)
        print(user_of(kv, session))

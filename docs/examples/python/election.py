"""A leader election with fencing: `election.py elect NAME`. The leader numbers jobs."""

import sys

from tetrarch import Client, Lock, check, op


def lead(kv: Client, lock: Lock) -> None:
    """Works until the lock is lost. `kv.campaign` calls it each time that this process gets the lock."""
    print(f"leading with token {lock.token}", flush=True)
    while not lock.wait_lost(timeout=0.2):
        # The lock may be lost by now, so the write itself checks the token.
        fenced = kv.txn(
            when=[check.value("{jobs}token", "gt", lock.token)],
            otherwise=[op.add("{jobs}count"), op.put("{jobs}token", lock.token)],
        )
        if fenced.succeeded:
            break
        if count := fenced.results[0].entry:
            print(f"job {count.number} with token {lock.token}", flush=True)


if __name__ == "__main__":
    match sys.argv[1:]:
        case ["elect", name]:
            with Client() as kv:
                kv.campaign("{jobs}leader", lambda lock: lead(kv, lock), owner=name).wait()
        case _:
            sys.exit(__doc__)

"""A leader election with fencing: `election.py elect NAME`. The leader numbers jobs."""

import sys
import time

from tetrarch import Client, TetrarchError, check, op


def lead(kv: Client, name: str) -> None:
    """Waits for the lock, and works until it is lost."""
    with kv.campaign("{jobs}leader", name) as lock:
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
            kv = Client()
            while True:
                try:
                    lead(kv, name)
                except TetrarchError as error:
                    print(error, file=sys.stderr)
                    time.sleep(1)
        case _:
            sys.exit(__doc__)

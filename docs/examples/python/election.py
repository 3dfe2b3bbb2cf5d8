"""A leader election with fencing: `election.py elect NAME`. The leader numbers jobs."""

import sys
import time

from tetrarch import Client, Error

LOCK = "/v1/ns/default/locks/{jobs}leader"


def lead(client: Client, name: str) -> None:
    """Waits for the lock, and works until it is lost."""
    held = client.write("POST", LOCK, {"ttl": "10s", "owner": name, "wait": "5s"}, wait=5)
    lease, token = held["lease"], held["token"]
    print(f"leading with token {token}", flush=True)
    while True:
        client.renew(lease)
        holder = client.read(LOCK)["holder"]
        if not holder or holder["lease"] != lease:
            break
        # The lock may be lost by now, so the write itself checks the token.
        fenced = client.txn({
            "if": [{"key": "{jobs}token", "op": "gt", "value": token}],
            "else": [{"patch": "{jobs}count", "add": 1}, {"put": "{jobs}token", "value": str(token)}],
        })
        if fenced["succeeded"]:
            break
        print(f"job {fenced['results'][0]['row']['value']} with token {token}", flush=True)
        time.sleep(0.2)
    client.write("DELETE", f"/v1/leases/{lease}")


if __name__ == "__main__":
    match sys.argv[1:]:
        case ["elect", name]:
            client = Client()
            while True:
                try:
                    lead(client, name)
                except Error as error:
                    if error.code != "lock_held":
                        print(error, file=sys.stderr)
                        time.sleep(1)
        case _:
            sys.exit(__doc__)

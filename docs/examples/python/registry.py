"""A service registry: `registry.py register SERVICE ADDRESS`, `registry.py lookup SERVICE`."""

import sys
import time
from urllib.parse import urlencode

from tetrarch import Client, Error


def register(client: Client, service: str, address: str) -> None:
    """Keeps an address in the registry until a call fails, for example because the lease has ended."""
    prefix = f"services/{{{service}}}/"
    grant = {"ttl": "10s", "near": {"ns": "default", "key": prefix}}
    lease = client.write("POST", "/v1/leases", grant)["id"]
    client.txn({"then": [{"put": prefix + lease, "value": address, "lease": lease}]})
    print(f"registered with lease {lease}", flush=True)
    while True:
        time.sleep(3)
        client.renew(lease)


def lookup(client: Client, service: str) -> set[str]:
    query = {"prefix": f"services/{{{service}}}/"}
    addresses: set[str] = set()
    while True:
        page = client.read("/v1/ns/default/keys?" + urlencode(query))
        addresses.update(item["value"] for item in page["items"])
        if "next" not in page:
            return addresses
        query["cursor"] = page["next"]


if __name__ == "__main__":
    match sys.argv[1:]:
        case ["register", service, address]:
            client = Client()
            while True:
                try:
                    register(client, service, address)
                except Error as error:
                    print(error, file=sys.stderr)
                    time.sleep(1)
        case ["lookup", service]:
            try:
                for address in sorted(lookup(Client(), service)):
                    print(address)
            except Error as error:
                sys.exit(str(error))
        case _:
            sys.exit(__doc__)

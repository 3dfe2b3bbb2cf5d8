"""A service registry: `registry.py register SERVICE ADDRESS`, `registry.py lookup SERVICE`."""

import sys
import time

from tetrarch import Client, TetrarchError


def register(kv: Client, service: str, address: str) -> None:
    """Keeps an address in the registry until a call fails or the lease is lost."""
    with kv.lease(ttl=10) as lease:
        kv.put(f"services/{{{service}}}/{lease.id}", address, lease=lease)
        print(f"registered with lease {lease.id}", flush=True)
        lease.wait_lost()


def lookup(kv: Client, service: str) -> set[str]:
    return {entry.text for entry in kv.scan(f"services/{{{service}}}/")}


if __name__ == "__main__":
    match sys.argv[1:]:
        case ["register", service, address]:
            kv = Client()
            while True:
                try:
                    register(kv, service, address)
                except TetrarchError as error:
                    print(error, file=sys.stderr)
                    time.sleep(1)
        case ["lookup", service]:
            try:
                for address in sorted(lookup(Client(), service)):
                    print(address)
            except TetrarchError as error:
                sys.exit(str(error))
        case _:
            sys.exit(__doc__)

"""A client that writes new keys to a production cluster all the time, and knows which writes were acknowledged."""

import http.client
import json
import ssl
import threading
from itertools import count

from guests import LIMIT_SECONDS, Machine, Workstation
from servers import NETWORK_ERRORS, Failure, wait_for

PREFIX = "shop/order-"
PAUSE_SECONDS = 0.5
REQUEST_LIMIT_SECONDS = 10
# The number of further writes that shows that the cluster serves them.
WRITES_OF_PROGRESS = 6


class Writer:
    """Writes with the token of the guide's application, to each node in turn, until `stop`."""

    def __init__(self, workstation: Workstation, machines: list[Machine]) -> None:
        self.workstation = workstation
        self.acknowledged: dict[str, str] = {}
        self.failures: list[str] = []
        token = (workstation.home / "shop.token").read_text().strip()
        self.headers = {"Authorization": f"Bearer {token}", "Content-Type": "text/plain"}
        tls = ssl.create_default_context(cafile=workstation.home / "cluster/ca/ca.pem")
        self.connections = [
            http.client.HTTPSConnection(machine.address, 7101, context=tls, timeout=REQUEST_LIMIT_SECONDS)
            for machine in machines
        ]
        self.is_stopped = threading.Event()
        self.thread = threading.Thread(target=self.write_until_stopped, daemon=True)
        self.thread.start()

    def write_until_stopped(self) -> None:
        for number in count():
            if self.is_stopped.wait(PAUSE_SECONDS):
                return
            self.write(self.connections[number % len(self.connections)], f"{PREFIX}{number}", f"value {number}")

    def write(self, connection: http.client.HTTPSConnection, key: str, value: str) -> None:
        try:
            connection.request("PUT", f"/v1/ns/default/keys/{key}", value, self.headers)
            response = connection.getresponse()
            body = response.read()
        except NETWORK_ERRORS as error:
            connection.close()
            self.failures.append(f"{connection.host}: {error!r}")
            return
        if response.status == http.client.CREATED:
            self.acknowledged[key] = value
        else:
            self.failures.append(f"{connection.host}: {response.status} {body!r}")

    def wait_for_progress(self) -> None:
        wanted = len(self.acknowledged) + WRITES_OF_PROGRESS
        try:
            wait_for("acknowledged writes", lambda: len(self.acknowledged) >= wanted, LIMIT_SECONDS)
        except Failure as failure:
            raise Failure(f"{failure}; the last failure: {self.failures[-1:]}") from None

    def stop(self) -> None:
        self.is_stopped.set()
        self.thread.join()

    def expect_stored(self, writes: dict[str, str], options: str) -> None:
        """Fails unless `kv export` with these options has all of these writes."""
        self.workstation.run(f"tetrarch kv export --prefix {PREFIX} {options} > exported.jsonl")
        lines = (self.workstation.home / "exported.jsonl").read_text().splitlines()
        stored = {record["key"]: record["value"] for record in map(json.loads, lines)}
        lost = [key for key, value in writes.items() if stored.get(key) != value]
        if lost or not writes:
            raise Failure(f"{len(lost)} of {len(writes)} acknowledged writes are lost with {options}: {lost[:10]}")
